/**
 * Keeps this router connected with its peers: the mesh on its sockets, the peers to call at the
 * start, names that have to be looked up, discovery on the local network, and what happens to this
 * host that connections have to follow.
 */

import type { Env } from '../../core/env.js';
import { offer } from '../../core/io/optional-listeners.js';
import { cidrContains, formatCidr, ipOf } from '../../core/ip.js';
import { formatPeerName, type PeerName, parsePeerName } from '../../core/peer-name.js';
import { randomBelow } from '../../core/random.js';
import type { Shutdown } from '../../core/shutdown.js';
import type { StoredState } from '../../core/stored-state.js';
import { portOf } from '../../core/target-address.js';
import type { Host, HostNetwork } from '../../host/index.js';
import { MeshRunner } from '../../mesh/io/runner.js';
import { Tcp } from '../../mesh/io/tcp.js';
import { isLanTarget } from '../../mesh/lan/multicast-discovery.js';
import { Mesh } from '../../mesh/mesh.js';
import type { NameHolder } from '../../mesh/peer/duplicate-peer-name.js';
import { IPV4_RANGE_FEATURE, IPV6_RANGE_FEATURE } from '../../mesh/peer/features.js';
import type { KnownPeer } from '../../mesh/peer/known-neighbours.js';
import type { DataPlane } from '../data-plane/index.js';
import type { RouterConfig } from '../options/router-config.js';
import { chooseStartTargets, continuesLastRun } from './choose-start-targets.js';
import { firstConnections } from './first-connections.js';
import type { MembersStore } from './members-store.js';
import { NetworkWatch } from './network-watch.js';
import { PortMapping } from './port-mapping.js';
import { SnapshotWatch } from './snapshot-watch.js';
import type { PeersState } from './state.js';
import { currentHostName } from './system-ids.js';
import { UnresolvedTargets } from './unresolved-targets.js';

/** Short ids have 12 bits. */
const SHORT_IDS = 4096;
/** For the first connection, and for the pages that follow it. */
const CALLING_MS = 10_000;
const PAGES_MS = 2000;

/** What we tell every peer about our settings. */
export function sharedFeatures({
  ipam,
}: Pick<RouterConfig, 'ipam'>): Readonly<Record<string, string>> {
  const ipv6Range = ipam?.ipv6Range ?? null;
  return {
    ...(ipam === null ? {} : { [IPV4_RANGE_FEATURE]: formatCidr(ipam.universe) }),
    ...(ipv6Range === null ? {} : { [IPV6_RANGE_FEATURE]: formatCidr(ipv6Range) }),
  };
}

/** The part of the run context that this directory uses. */
export interface PeersContext {
  readonly config: RouterConfig;
  readonly version: string;
  readonly env: Env;
  readonly store: StoredState<PeersState>;
  readonly members: MembersStore;
  /** Each part registers itself here as it starts, because the parts start at different times. */
  readonly shutdown: Shutdown;
}

export interface PeeringDeps {
  readonly name: PeerName;
  readonly host: HostNetwork;
  readonly hostModules: Pick<Host['hostModules'], 'twins'>;
  readonly dataPlane: Pick<DataPlane, 'overlay' | 'lanes' | 'kernel'>;
  /** Another host keeps our peer name. The mesh has stopped. */
  readonly onNameLost: (holder: NameHolder) => void;
}

export class Peering {
  readonly mesh: Mesh;
  readonly runner: MeshRunner;
  readonly unresolved: UnresolvedTargets;
  /** Peers to call at the start, as users write them. */
  readonly targets: readonly string[];
  /** The names of the first peers have been looked up. */
  connected: Promise<void> = Promise.resolve();
  readonly #context: PeersContext;
  readonly #deps: PeeringDeps;
  #isConnecting = false;
  #heardAtMs = Infinity;

  constructor(context: PeersContext, deps: PeeringDeps) {
    this.#context = context;
    this.#deps = deps;
    const { targets, neighbours } = this.#chooseTargets();
    this.targets = targets;
    this.mesh = this.#makeMesh();
    this.mesh.rememberNeighbours(neighbours);
    this.runner = this.#makeRunner();
    this.unresolved = new UnresolvedTargets({
      log: context.env.log,
      onResolved: (item) => this.runner.connect([item], false),
    });
    context.shutdown.add('lookup of targets', () => this.unresolved.stop());
  }

  /** Peers that the user has named, apart from this host itself. */
  targetCount(): number {
    if (!this.#isConnecting) return this.targets.length;
    return this.mesh.targetCount() + this.unresolved.texts.length;
  }

  /** Since the start, the pages of other hosts have had time to arrive, or none are expected. */
  hasHeardOthers(): boolean {
    const nowMs = this.#context.env.clock.nowMs();
    if (!this.#isConnecting) return false;
    const isAlone = this.mesh.topology.peers.size === 1;
    const isExpecting = this.targetCount() + this.#context.store.state.neighbours.length > 0;
    const waitMs = isAlone ? (isExpecting ? CALLING_MS : 0) : PAGES_MS;
    this.#heardAtMs = Math.min(this.#heardAtMs, nowMs + waitMs);
    return nowMs >= this.#heardAtMs;
  }

  async start(): Promise<void> {
    const { config, members, shutdown, env } = this.#context;
    const { port, bridge, dockerBridges, lanDiscovery } = config;
    const { runner } = this;
    await runner.start();
    shutdown.add('mesh', () => runner.stop());
    if (!lanDiscovery) return;
    const { LanDiscovery } = await import('./discovery-runner.js');
    const { name } = this.#deps;
    const discovery = new LanDiscovery(
      { name, port, bridge, dockerBridges, door: members.members?.door ?? null },
      { mesh: runner, env },
    );
    runner.addCounters(() => discovery.counters);
    await offer('discovery', () => discovery.start(), env);
    shutdown.add('discovery on the local network', () => discovery.stop());
  }

  /**
   * Calls the first peers. Resolves once the reachable ones are connected, or after a short limit.
   */
  async connect(): Promise<void> {
    this.connected = this.#callFirst();
    await firstConnections(this.connected, this.runner);
  }

  /** Stores the peer name and the targets of this run, once the start has succeeded. */
  storeRun(): void {
    const { config, store } = this.#context;
    store.update({
      peerName: formatPeerName(this.#deps.name),
      givenTargets: [...config.peers],
      targets: [...this.targets],
    });
  }

  async #callFirst(): Promise<void> {
    const resolved = await this.unresolved.add(this.targets);
    this.runner.connect(resolved, false);
    this.#isConnecting = true;
  }

  /** Those that the configuration gives now. Peers that were added by `weave connect` stay. */
  async setPeers(peers: readonly string[]): Promise<void> {
    const { store } = this.#context;
    const before = store.state.givenTargets;
    const removed = before.filter((peer) => !peers.includes(peer));
    const added = peers.filter((peer) => !before.includes(peer));
    if (removed.length > 0) {
      this.unresolved.forget(removed);
      this.runner.forget(removed);
    }
    if (added.length > 0) this.runner.connect(await this.unresolved.add(added), false);
    store.update({ givenTargets: [...peers] });
  }

  /** Peers are called again as soon as this host's network has changed. */
  watchNetwork(): void {
    const { shutdown, env } = this.#context;
    const watch = new NetworkWatch({
      onChange: (lost) => {
        // Peers are called and tested on the way that is right afterwards.
        this.#deps.host.routes.check();
        this.runner.handleNetworkChange(lost);
        this.unresolved.retryNow();
      },
    });
    // Routes that are replaced later have to be known.
    this.#deps.host.routes.check();
    env.scheduler.every(1000, 'addresses and routes of this host', () => watch.look(), true);
    shutdown.add('watch of the network', () => watch.close());
  }

  /** Starts the background checks that can wait until the router is serving. */
  watchHost(): void {
    // Reading the hardware clock takes some milliseconds.
    this.#watchCopies();
    this.#watchName();
    this.#mapPorts();
  }

  /** What others call this host is what it is called now. */
  #watchName(): void {
    const { config, env } = this.#context;
    if (!config.followsHostName) return;
    let last = config.nickname;
    env.scheduler.every(2000, 'name of this host', () => {
      const now = currentHostName();
      if (now !== last) this.runner.rename(now);
      last = now;
    });
  }

  /** Connections of a copied machine are those of the original. */
  #watchCopies(): void {
    const { shutdown, env } = this.#context;
    const onCopied = (): void => this.runner.handleCopied();
    const watch = new SnapshotWatch({ env, onCopied });
    watch.start();
    env.scheduler.every(500, 'clocks of this machine', () => watch.look());
    shutdown.add('watch for copies of this machine', () => watch.stop());
  }

  /** Not without a password: strangers may call us then. */
  #mapPorts(): void {
    const { config, env } = this.#context;
    if (this.#context.members.members === null || !config.mapsPorts) return;
    const mapping = new PortMapping(config.port, {
      isTranslated: () => this.mesh.isTranslated(),
      env,
    });
    env.scheduler.every(5000, 'port mapping', () => mapping.look());
  }

  #chooseTargets(): {
    readonly targets: readonly string[];
    readonly neighbours: readonly KnownPeer[];
  } {
    const { config, store } = this.#context;
    const { givenTargets, targets, neighbours } = store.state;
    const input = {
      given: config.peers,
      resume: config.resume,
      stored: { given: givenTargets, targets },
    };
    return {
      targets: chooseStartTargets(input),
      neighbours: continuesLastRun(input)
        ? neighbours.map(({ name, address }) => ({ name: parsePeerName(name), address }))
        : [],
    };
  }

  #makeMesh(): Mesh {
    const { config, env } = this.#context;
    const { random } = env;
    const { members } = this.#context.members;
    const { name, hostModules, dataPlane } = this.#deps;
    const { overlay: sleeve, lanes } = dataPlane;
    const fastdp = dataPlane.kernel.overlay;
    const ipv6Range = hostModules.twins.range;
    const overlay = [config.ipam?.universe ?? null, ipv6Range].filter((one) => one !== null);
    return new Mesh(
      {
        name,
        nickname: config.nickname,
        uid: random.uint64() || 1n,
        // The kernel may have gone on sending frames with the one of the last run.
        shortId: fastdp?.inheritedShortId ?? randomBelow(random, SHORT_IDS),
        port: config.port,
        members,
        minVersion: config.minProtocolVersion,
        maxVersion: config.maxProtocolVersion,
        discovery: config.discovery,
        connLimit: config.connLimit,
        eager: config.eager,
        trustedSubnets: config.trustedSubnets,
        isOwn: (ip) => overlay.some((network) => cidrContains(network, ip)),
        ciphers: config.ciphers,
        extraFeatures: sharedFeatures(config),
      },
      { ...env, overlays: [...(fastdp === null ? [] : [fastdp]), sleeve, ...lanes] },
    );
  }

  #makeRunner(): MeshRunner {
    const { config, members, store, env } = this.#context;
    const { host, onNameLost } = this.#deps;
    return new MeshRunner({
      mesh: this.mesh,
      tcp: new Tcp({ addresses: config.host, port: config.port }, env),
      ...env,
      onMembersChanged: () => members.update(),
      onNameLost,
      onTargetsChanged: (texts, neighbours) => {
        const ips = neighbours.map(({ address }) => ipOf(address)).filter((ip) => ip !== null);
        host.setNeighbours(ips);
        const called = [...texts, ...neighbours.map(({ address }) => address)];
        host.routes.setPeerPorts(called.flatMap((text) => portOf(text) ?? []));
        store.update({
          targets: texts.filter((text) => !isLanTarget(text)),
          neighbours: neighbours.map(({ name, address }) => ({
            name: formatPeerName(name),
            address,
          })),
        });
      },
    });
  }
}
