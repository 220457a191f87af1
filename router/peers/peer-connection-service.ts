/**
 * Keeps this router connected to its peers. It runs the mesh on real sockets, resolves and dials
 * the initial peers, starts LAN discovery, and reacts to changes in the host's network, hostname
 * and clock.
 */

import type { MembershipStore } from '../../features/membership/index.js';
import type { HostContext } from '../../host/context.js';
import { type HostNetwork, isWorkloadInterface } from '../../host/index.js';
import type { Env } from '../../lib/core/env.js';
import { errorText, WeaveError } from '../../lib/core/errors.js';
import { openOptionalListener } from '../../lib/core/io/optional-listeners.js';
import { cidrContains, formatCidr, parseEndpointIp } from '../../lib/core/ip.js';
import { formatPeerName, type PeerName, parsePeerName } from '../../lib/core/peer-name.js';
import { parseTargetPort } from '../../lib/core/peer-target-address.js';
import { randomIntBelow } from '../../lib/core/random.js';
import type { Scope } from '../../lib/core/scope.js';
import type { StoredState } from '../../lib/core/stored-state.js';
import { toSafeNickname } from '../../lib/core/untrusted-text.js';
import { listAdvertisedAddresses } from '../../mesh/io/advertised-addresses.js';
import { MeshRunner } from '../../mesh/io/mesh-runner.js';
import { TcpTransport } from '../../mesh/io/tcp-transport.js';
import { isLanDiscoveredTarget } from '../../mesh/lan/multicast-discovery.js';
import { computeHostKeyId } from '../../mesh/members/trust-record.js';
import { Mesh } from '../../mesh/mesh.js';
import {
  IPV4_RANGE_FEATURE_KEY,
  IPV6_RANGE_FEATURE_KEY,
} from '../../mesh/peer/handshake-features.js';
import type { KnownPeer } from '../../mesh/peer/known-neighbours.js';
import type { DataPlaneFeature } from '../data-plane/index.js';
import type { RouterConfig } from '../options/router-config.js';
import type { PeersState } from '../state/peers-state.js';
import type { Linger } from '../upgrade/lingering-router.js';
import type { IdentityChange } from './change-identity.js';
import { chooseInitialPeers, shouldReuseStoredPeers } from './choose-initial-peers.js';
import { MACHINE_POLL_INTERVAL_MS, MachineBinding } from './host-key-machine-binding.js';
import { chooseMinProtocolVersion } from './min-protocol-version.js';
import { NatPmpPortMapper } from './nat-pmp-port-mapper.js';
import { HostNetworkChangeWatcher } from './network-change-watcher.js';
import { PeerHostnameResolver } from './peer-hostname-resolver.js';
import { isPoweringOff } from './power-off.js';
import { currentHostName, readMachineFingerprint } from './system-ids.js';
import { VmCloneDetector } from './vm-clone-detector.js';
import { waitForInitialConnections } from './wait-for-initial-connections.js';

/** The number of possible short peer IDs. A short ID is 12 bits long. */
const SHORT_IDS = 4096;
/**
 * Time limits for the initial sync at startup. The router waits up to FIRST_CONNECTION_WAIT_MS for
 * its first peer connection, and then up to RECORDS_WAIT_MS for peers to send their state.
 */
const FIRST_CONNECTION_WAIT_MS = 10_000;
const RECORDS_WAIT_MS = 2000;

/** Returns the local settings that are advertised to every peer in the handshake. */
export function buildHandshakeFeatures({
  ipam,
}: Pick<RouterConfig, 'ipam'>): Readonly<Record<string, string>> {
  const ipv6Range = ipam?.ipv6Range ?? null;
  return {
    ...(ipam === null ? {} : { [IPV4_RANGE_FEATURE_KEY]: formatCidr(ipam.universe) }),
    ...(ipv6Range === null ? {} : { [IPV6_RANGE_FEATURE_KEY]: formatCidr(ipv6Range) }),
  };
}

/** The parts of the router's configuration and shared services that peer management uses. */
export interface PeerManagementContext {
  readonly config: RouterConfig;
  readonly version: string;
  readonly env: Env;
  readonly store: StoredState<PeersState>;
  readonly membershipStore: MembershipStore;
  /**
   * Collects the cleanup functions to run on shutdown. Each component registers its own function
   * when it starts.
   */
  readonly scope: Scope;
  readonly linger: Linger;
}

export interface PeerConnectionServiceDeps {
  readonly localPeer: PeerName;
  readonly host: HostNetwork;
  readonly hostDeps: Pick<HostContext['hostDeps'], 'ipv6Mapping'>;
  readonly dataPlane: Pick<DataPlaneFeature, 'sleeve' | 'lanes' | 'kernelForwarding'>;
  /** Called when the router must restart with another peer name or host key. */
  readonly onIdentityChange: (change: IdentityChange) => void;
}

export class PeerConnectionService {
  readonly mesh: Mesh;
  readonly runner: MeshRunner;
  readonly hostnameResolver: PeerHostnameResolver;
  /** The peers to dial at startup, each as `host[:port]`. */
  readonly initialTargets: readonly string[];
  /** Whether the state that was loaded at startup names other hosts of this network. */
  readonly hasStoredPeers: boolean;
  /**
   * A promise that resolves once the hostnames of the initial peers have been looked up and the
   * connection attempts have started.
   */
  initialDialsStarted: Promise<void> = Promise.resolve();
  readonly #context: PeerManagementContext;
  readonly #deps: PeerConnectionServiceDeps;
  /** The evidence that this host is a clone. A network without a password needs none. */
  readonly #machineBinding: MachineBinding | undefined;
  /** Whether this host has joined but met no member yet. It may have no peer to dial. */
  readonly #isNewMember: boolean;
  #isConnecting = false;
  #syncDoneAtMs = Infinity;

  constructor(context: PeerManagementContext, deps: PeerConnectionServiceDeps) {
    this.#context = context;
    this.#deps = deps;
    const { targets, neighbours } = this.#chooseTargets();
    this.initialTargets = targets;
    const members = context.membershipStore.members?.list() ?? [];
    this.#isNewMember = members.length === 1 && members[0]?.admittedBy !== deps.localPeer;
    this.hasStoredPeers =
      this.#isNewMember ||
      neighbours.some(({ hasLeft }) => !hasLeft) ||
      members.some(({ name }) => name !== deps.localPeer);
    this.#machineBinding = this.#bindToMachine();
    this.mesh = this.#makeMesh();
    this.mesh.rememberNeighbours(neighbours);
    try {
      this.mesh.restoreDepartures(context.store.state.departures);
    } catch (error) {
      context.env.log.warn(
        'the saved list of hosts that have left is damaged; they may be reported as missing',
        { error: errorText(error) },
      );
    }
    this.runner = this.#makeRunner();
    this.hostnameResolver = new PeerHostnameResolver({
      log: context.env.log,
      onResolved: (item) => this.runner.connect([item], false),
    });
    context.scope.add('target resolver', () => this.hostnameResolver.stop());
  }

  /**
   * Returns the number of peers that the user told this router to connect to. Entries that turned
   * out to be this host itself are not counted.
   */
  targetCount(): number {
    if (!this.#isConnecting) return this.initialTargets.length;
    return this.mesh.targetCount() + this.hostnameResolver.texts.length;
  }

  /**
   * Returns whether the router has waited long enough after startup to have received the network's
   * current state from its peers. The result depends only on elapsed time, not on which state has
   * actually arrived. If the router has no peers to connect to, there is no wait.
   */
  isInitialSyncDone(): boolean {
    const nowMs = this.#context.env.clock.nowMs();
    if (!this.#isConnecting) return false;
    const isAlone = this.mesh.topology.peers.size === 1;
    const isExpecting =
      this.#isNewMember || this.targetCount() + this.#context.store.state.neighbours.length > 0;
    const waitMs = isAlone ? (isExpecting ? FIRST_CONNECTION_WAIT_MS : 0) : RECORDS_WAIT_MS;
    this.#syncDoneAtMs = Math.min(this.#syncDoneAtMs, nowMs + waitMs);
    return nowMs >= this.#syncDoneAtMs;
  }

  async start(): Promise<void> {
    const { config, membershipStore: members, scope, env } = this.#context;
    const { port, bridge: bridgeName, dockerBridges, lanDiscovery } = config;
    const { runner } = this;
    await runner.start();
    scope.add('mesh', () => this.#stop());
    if (!lanDiscovery) return;
    const { LanDiscovery } = await import('./lan-discovery.js');
    const { localPeer } = this.#deps;
    const discovery = new LanDiscovery(
      { localPeer, port, bridgeName, dockerBridges, psk: members.members?.psk ?? null },
      { mesh: runner, env },
    );
    runner.addCounters(() => discovery.counters);
    await openOptionalListener('discovery', () => discovery.start(), env);
    scope.add('LAN discovery', () => discovery.stop());
  }

  async #stop(): Promise<void> {
    const { linger, membershipStore: members } = this.#context;
    if (members.members?.isEphemeral === true && (await isPoweringOff())) this.runner.leave();
    if (!linger.isEnabled) return await this.runner.stop();
    // Freeze the data plane first, because stopping the mesh would remove its links and routes.
    this.#deps.dataPlane.sleeve.freeze();
    this.runner.suspend();
    // The successor only needs the listener to be closed, so do not make it wait for slow peers.
    linger.postpone(() => void this.runner.stop());
  }

  /**
   * Starts connecting to the initial peers. The returned promise resolves once the reachable peers
   * are connected, or after a short timeout.
   */
  async connect(): Promise<void> {
    this.initialDialsStarted = this.#dialInitialTargets();
    await waitForInitialConnections(this.initialDialsStarted, this.runner);
  }

  /**
   * Saves the peer name and the list of peers to connect to, for use at the next start. Call this
   * once the router has started successfully.
   */
  saveNameAndTargets(): void {
    const { config, store } = this.#context;
    store.update({
      peerName: formatPeerName(this.#deps.localPeer),
      configuredTargets: [...config.peers],
      // Once the mesh has the targets, it saves them itself, and may already have dropped some.
      ...(!this.#isConnecting && { targets: [...this.initialTargets] }),
    });
  }

  async #dialInitialTargets(): Promise<void> {
    const resolved = await this.hostnameResolver.add(this.initialTargets);
    this.#isConnecting = true;
    this.runner.connect(resolved, false);
  }

  /**
   * Updates the connection targets after the configured peer list has changed. Peers that were
   * added with `weave connect` are kept.
   */
  async setPeers(peers: readonly string[]): Promise<void> {
    const { store } = this.#context;
    const before = store.state.configuredTargets;
    const removed = before.filter((peer) => !peers.includes(peer));
    const added = peers.filter((peer) => !before.includes(peer));
    if (removed.length > 0) {
      this.hostnameResolver.forget(removed);
      this.runner.forget(removed);
    }
    if (added.length > 0) this.runner.connect(await this.hostnameResolver.add(added), false);
    store.update({ configuredTargets: [...peers] });
  }

  /** Starts watching the host's network, so that peers are redialled as soon as it changes. */
  watchNetworkChanges(): void {
    const { scope, env } = this.#context;
    const watch = new HostNetworkChangeWatcher({
      onChange: (lost) => {
        // Check the host's routes before reconnecting, so that the new connections and probes use
        // the correct path.
        this.#deps.host.routes.check();
        this.runner.handleNetworkChange(lost);
        this.hostnameResolver.retryNow();
      },
    });
    // Record the host's current routes. If the user later replaces a route, for example with a
    // route through the overlay, the router can still use the original route to reach its peers.
    this.#deps.host.routes.check();
    env.scheduler.every(1000, 'host addresses and routes', () => watch.poll(), true);
    scope.add('network watcher', () => watch.close());
  }

  /**
   * Starts the background checks that are not needed during startup: VM clone detection, hostname
   * tracking and NAT-PMP.
   */
  startHostChecks(): void {
    // VM clone detection reads the hardware clock, which takes a few milliseconds. It is started
    // only now so that it does not delay the first traffic.
    this.#watchForCloning();
    this.#watchHostname();
    this.#startNatPmp();
  }

  /** Updates the nickname whenever the hostname changes, unless a nickname is configured. */
  #watchHostname(): void {
    const { config, env } = this.#context;
    if (!config.followsHostName) return;
    let last = config.nickname;
    env.scheduler.every(2000, 'the hostname', () => {
      const now = toSafeNickname(currentHostName());
      if (now !== last) this.runner.rename(now);
      last = now;
    });
  }

  /**
   * Starts checking whether this VM has been cloned while running. A clone must drop its
   * connections, because it would otherwise use the same encryption keys and nonces as the original
   * VM.
   */
  #watchForCloning(): void {
    const { scope, env } = this.#context;
    const onCloned = (isFork: boolean): void => {
      if (isFork) this.#machineBinding?.handleVmFork();
      this.runner.handleCloned();
      this.#machineBinding?.poll(false);
    };
    env.scheduler.every(MACHINE_POLL_INTERVAL_MS, 'the machine identifiers', () => {
      const links = [...this.mesh.topology.self.connections.values()];
      this.#machineBinding?.poll(links.some(({ established }) => established));
    });
    const watch = new VmCloneDetector({ env, onCloned });
    watch.start();
    env.scheduler.every(500, 'VM clone detection', () => watch.poll());
    scope.add('VM clone detector', () => watch.stop());
  }

  /**
   * Starts asking the NAT gateway to forward the router's port (NAT-PMP). This is skipped if the
   * network has no password, because any host on the internet could then join through that port.
   */
  #startNatPmp(): void {
    const { config, env } = this.#context;
    if (this.#context.membershipStore.members === null || !config.mapsPorts) return;
    const mapping = new NatPmpPortMapper(config.port, {
      isBehindNat: () => this.mesh.isBehindNat(),
      env,
    });
    env.scheduler.every(5000, 'port mapping', () => mapping.refresh());
  }

  #chooseTargets(): {
    readonly targets: readonly string[];
    readonly neighbours: readonly KnownPeer[];
  } {
    const { config, store } = this.#context;
    const { configuredTargets, targets, neighbours } = store.state;
    const input = {
      given: config.peers,
      shouldResume: config.resume,
      stored: { given: configuredTargets, targets },
    };
    return {
      targets: chooseInitialPeers(input),
      // An empty list names no other network, and no peer could redial a host behind NAT.
      neighbours:
        config.peers.length === 0 || shouldReuseStoredPeers(input)
          ? neighbours.map(
              ({ name, address, endpoints = [], hasLeft = false, hasMoved = false }) => ({
                name: parsePeerName(name),
                address,
                endpoints,
                hasLeft,
                hasMoved,
              }),
            )
          : [],
    };
  }

  #bindToMachine(): MachineBinding | undefined {
    const { config, store } = this.#context;
    const { members } = this.#context.membershipStore;
    if (members === null) return undefined;
    const readFingerprint = () => readMachineFingerprint(config.hostRoot);
    return new MachineBinding(computeHostKeyId(members.hostKey.publicKey), {
      store,
      readFingerprint,
    });
  }

  #makeMesh(): Mesh {
    const { config, env } = this.#context;
    const { random } = env;
    const { members } = this.#context.membershipStore;
    const { localPeer, hostDeps, dataPlane } = this.#deps;
    const { sleeve, lanes } = dataPlane;
    const fastdp = dataPlane.kernelForwarding.transport;
    const ipv6Range = hostDeps.ipv6Mapping.range;
    const overlay = [config.ipam?.universe ?? null, ipv6Range].filter((range) => range !== null);
    return new Mesh(
      {
        name: localPeer,
        nickname: config.nickname,
        uid: random.uint64() || 1n,
        // Keep the 12-bit short peer ID of the previous router process, if there was one. The
        // kernel continues to forward frames during a restart, and tags them with that ID.
        shortId: fastdp?.inheritedShortId ?? randomIntBelow(random, SHORT_IDS),
        port: config.port,
        members,
        minVersion: chooseMinProtocolVersion(config, members?.psk ?? null),
        maxVersion: config.maxProtocolVersion,
        discovery: config.discovery,
        connLimit: config.connLimit,
        fullMeshLimit: config.eager,
        trustedSubnets: config.trustedSubnets,
        forceTcp: config.forceTcp,
        isOverlayAddress: (ip) => overlay.some((network) => cidrContains(network, ip)),
        listLocalIps: (sessionIps) =>
          config.host.length > 0
            ? config.host
            : listAdvertisedAddresses(sessionIps, (name) =>
                isWorkloadInterface(name, config.bridge, config.dockerBridges),
              ),
        ciphers: config.ciphers,
        extraFeatures: buildHandshakeFeatures(config),
      },
      {
        ...env,
        identityProvenance: this.#machineBinding,
        transports: [...(fastdp === null ? [] : [fastdp]), sleeve, ...lanes],
      },
    );
  }

  #makeRunner(): MeshRunner {
    const { config, membershipStore: members, store, env } = this.#context;
    const { host, onIdentityChange } = this.#deps;
    return new MeshRunner({
      mesh: this.mesh,
      tcp: new TcpTransport(
        {
          localAddresses: config.host,
          listenPort: config.port,
          beforeDial: (remote) => {
            // Check every attempt, because the host may be exposed after a peer has been added.
            if (host.routes.overlayNetworkOf(remote.ip) !== null) {
              throw new WeaveError(
                'overlay-address',
                "the address is routed to the overlay; use the peer's underlay address instead",
              );
            }
            host.routes.handleDial(remote);
            void this.hostnameResolver.handleDial(remote.ip, env.clock.nowMs());
          },
        },
        env,
      ),
      ...env,
      onMembersChanged: () => members.handleMembershipChanged(),
      onNameLost: (nameOwner) => onIdentityChange({ type: 'name-lost', nameOwner }),
      onKeyRevoked: () => onIdentityChange({ type: 'key-revoked' }),
      onTargetsChanged: (texts, neighbours) => {
        const ips = neighbours
          .filter(({ hasLeft, hasMoved }) => !hasLeft && !hasMoved)
          .map(({ address }) => parseEndpointIp(address))
          .filter((ip) => ip !== null);
        host.setNeighbours(ips);
        const dialled = [...texts, ...neighbours.map(({ address }) => address)];
        host.routes.setPeerPorts(dialled.flatMap((text) => parseTargetPort(text) ?? []));
        // The mesh learns a target only once dialling has started and its hostname has resolved.
        const pending = this.#isConnecting ? [] : this.initialTargets;
        const targets = new Set([...texts, ...pending, ...this.hostnameResolver.texts]);
        store.update({
          targets: [...targets].filter((text) => !isLanDiscoveredTarget(text)),
          neighbours: neighbours
            .filter(({ isForgotten }) => !isForgotten)
            .map(({ name, address, endpoints, hasLeft, hasMoved }) => ({
              name: formatPeerName(name),
              address,
              ...(endpoints && { endpoints: [...endpoints] }),
              ...(hasLeft && { hasLeft }),
              ...(hasMoved && { hasMoved }),
            })),
        });
      },
    });
  }
}
