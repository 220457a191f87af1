/**
 * Keeps this router connected to its peers. It runs the mesh on real sockets, resolves and dials
 * the initial peers, starts LAN discovery, and reacts to changes in the host's network, hostname
 * and clock.
 */

import { hostname } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import type { HostContext } from '../../host/context.ts';
import { isWorkloadInterface } from '../../host/index.ts';
import { WeaveError } from '../../lib/core/errors.ts';
import { OwnedFact } from '../../lib/core/facts.ts';
import { hasPassed } from '../../lib/core/io/deadlines.ts';
import { cidrContains, parseEndpointIp } from '../../lib/core/ip.ts';
import { formatPeerName, parsePeerName } from '../../lib/core/peer-name.ts';
import { parseTargetPort } from '../../lib/core/peer-target-address.ts';
import { randomIntBelow } from '../../lib/core/random.ts';
import { toSafeNickname } from '../../lib/core/untrusted-text.ts';
import { listAdvertisedAddresses } from '../../mesh/io/advertised-addresses.ts';
import { MeshRunner } from '../../mesh/io/mesh-runner.ts';
import { TcpTransport } from '../../mesh/io/tcp-transport.ts';
import { isLanDiscoveredTarget } from '../../mesh/lan/multicast-discovery.ts';
import { computeHostKeyId } from '../../mesh/members/trust-record.ts';
import { Mesh } from '../../mesh/mesh.ts';
import type { MeshStatus } from '../../mesh/status/mesh-status-types.ts';
import type { RouterContext } from '../context.ts';
import type { DataPlaneFeature } from '../data-plane/index.ts';
import type { IdentityChange } from './change-identity.ts';
import { MACHINE_POLL_INTERVAL_MS, MachineBinding, VmCloneDetector } from './clone-detection.ts';
import {
  buildHandshakeFeatures,
  chooseInitialPeers,
  chooseMinProtocolVersion,
  formatHandshakeSettings,
  shouldReuseStoredPeers,
} from './mesh-settings.ts';
import { startPortMapping } from './nat-pmp-port-mapper.ts';
import { HostNetworkChangeWatcher } from './network-change-watcher.ts';
import { PeerHostnameResolver } from './peer-hostname-resolver.ts';
import { persistRecords } from './persist-records.ts';
import { isPoweringOff } from './power-off.ts';
import { readMachineFingerprint } from './system-ids.ts';

/** The number of possible short peer IDs. A short ID is 12 bits long. */
const SHORT_IDS = 4096;
/**
 * The router waits up to FIRST_CONNECTION_WAIT_MS for its first peer connection. It then waits at
 * least RECORDS_WAIT_MS, for further peers to connect and for Weave Net 2 to send its state.
 */
const FIRST_CONNECTION_WAIT_MS = 10_000;
const RECORDS_WAIT_MS = 2000;
/** The maximum time for which an unresponsive peer can delay startup. */
const MAX_STARTUP_DELAY_MS = 500;
const POLL_MS = 10;
const IN_PROGRESS = new Set(['waiting', 'connecting', 'pending']);

export type PeersContext = RouterContext &
  HostContext & {
    readonly dataPlane: DataPlaneFeature;
    /** Restarts the router with another peer name or host key. */
    readonly changeIdentity: (change: IdentityChange) => void;
  };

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
  readonly #context: PeersContext;
  /** The evidence that this host is a clone. A network without a password needs none. */
  readonly #machineBinding: MachineBinding | undefined;
  /** Whether this host has joined but met no member yet. It may have no peer to dial. */
  readonly #isNewMember: boolean;
  /** Whether the saved state shows that the network has no other host. Lost state shows nothing. */
  readonly #isOnlyHost: boolean;
  readonly #isConnecting = new OwnedFact(false);
  readonly #hasWaited = new OwnedFact(false);

  constructor(context: PeersContext) {
    this.#context = context;
    const { targets, neighbours } = this.#chooseTargets();
    this.initialTargets = targets;
    const members = context.membershipStore.members?.list() ?? [];
    this.#isNewMember = members.length === 1 && members[0]?.admittedBy !== context.localPeer;
    this.hasStoredPeers =
      this.#isNewMember ||
      neighbours.some(({ hasLeft }) => !hasLeft) ||
      members.some(({ name }) => name !== context.localPeer);
    this.#isOnlyHost =
      context.store.state.peerName !== null && !this.hasStoredPeers && targets.length === 0;
    this.#machineBinding = this.#bindToMachine();
    this.mesh = this.#makeMesh();
    this.mesh.rememberNeighbours(neighbours);
    persistRecords(context, this.mesh);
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
    if (!this.#isConnecting.value) return this.initialTargets.length;
    return this.mesh.targetCount() + this.hostnameResolver.texts.length;
  }

  /** See `MeshContext.isSynced`. */
  isSynced(): boolean {
    return this.hasWaitedForPeers() && (this.#isOnlyHost || this.mesh.catchUp.isComplete);
  }

  /** See `MeshContext.hasWaitedForPeers`. */
  hasWaitedForPeers(): boolean {
    return this.#hasWaited.value;
  }

  #waitForPeers(): void {
    const { env, store } = this.#context;
    let endMs = Infinity;
    const follower = env.scheduler.follow('the wait for peers', () => {
      if (this.#hasWaited.value) return;
      const isAlone = this.mesh.topology.peers.size === 1;
      const isExpecting =
        this.#isNewMember || this.targetCount() + store.state.neighbours.length > 0;
      const waitMs = isAlone ? (isExpecting ? FIRST_CONNECTION_WAIT_MS : 0) : RECORDS_WAIT_MS;
      endMs = Math.min(endMs, env.clock.nowMs() + waitMs);
      this.#hasWaited.value = hasPassed(env.clock, endMs) && !this.mesh.catchUp.isPending;
    });
    follower.catchUp();
  }

  /** Returns the status of the mesh, including the peers whose hostnames do not resolve yet. */
  status(): MeshStatus {
    const status = this.runner.status();
    return {
      ...status,
      targets: [...status.targets, ...this.hostnameResolver.texts],
      connections: [...status.connections, ...this.hostnameResolver.unresolvedConnections()],
    };
  }

  async start(): Promise<void> {
    const { config, scope } = this.#context;
    await this.runner.start();
    scope.add('mesh', () => this.#stop());
    if (!config.lanDiscovery) return;
    const { startLanDiscovery } = await import('./lan-discovery.ts');
    await startLanDiscovery(this.#context, this);
  }

  async #stop(): Promise<void> {
    const { linger, membershipStore } = this.#context;
    if (membershipStore.members?.isEphemeral === true && (await isPoweringOff()))
      this.runner.leave();
    if (!linger.isEnabled) return await this.runner.stop();
    // Freeze the data plane first, because stopping the mesh would remove its links and routes.
    this.#context.dataPlane.sleeve.freeze();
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
    const { config, store, membershipStore } = this.#context;
    store.update({
      handshakeSettings: formatHandshakeSettings(config, membershipStore.isEncrypted),
      peerName: formatPeerName(this.#context.localPeer),
      configuredTargets: [...config.peers],
      // Once the mesh has the targets, it saves them itself, and may already have dropped some.
      ...(!this.#isConnecting.value && { targets: [...this.initialTargets] }),
    });
  }

  async #dialInitialTargets(): Promise<void> {
    const resolved = await this.hostnameResolver.add(this.initialTargets);
    this.#isConnecting.value = true;
    this.runner.connect(resolved, false);
    this.#waitForPeers();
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
      // As at startup, an empty list keeps the neighbours, which may be the only way back.
      this.runner.forget(removed, peers.length === 0);
    }
    if (added.length > 0) this.runner.connect(await this.hostnameResolver.add(added), false);
    store.update({ configuredTargets: [...peers] });
  }

  /** Starts watching the host's network, so that peers are redialled as soon as it changes. */
  watchNetworkChanges(): void {
    const { env, host, hostDeps } = this.#context;
    const watch = new HostNetworkChangeWatcher(hostDeps.monitor);
    const poll = (): void => {
      const lost = watch.poll();
      if (lost === null) return;
      // Check the host's routes before reconnecting, so that the new connections and probes use
      // the correct path.
      host.routes.check();
      this.runner.handleNetworkChange(lost);
      this.hostnameResolver.retryNow();
    };
    // Record the host's current routes. If the user later replaces a route, for example with a
    // route through the overlay, the router can still use the original route to reach its peers.
    host.routes.check();
    watch.poll();
    env.scheduler.everyWhile(() => watch.needsPolling, 1000, 'host addresses and routes', poll);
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
    // Without a password, any host on the internet could join through a mapped port.
    const { config, membershipStore } = this.#context;
    if (membershipStore.members !== null && config.mapsPorts)
      startPortMapping(this.#context, this.mesh);
  }

  /** Updates the nickname whenever the hostname changes, unless a nickname is configured. */
  #watchHostname(): void {
    const { config, env } = this.#context;
    if (!config.followsHostName) return;
    let last = config.nickname;
    env.scheduler.every(2000, 'the hostname', () => {
      const now = toSafeNickname(hostname());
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
    const { env } = this.#context;
    const binding = this.#machineBinding;
    if (binding !== undefined) {
      env.scheduler.every(MACHINE_POLL_INTERVAL_MS, 'the machine identifiers', () => {
        const links = [...this.mesh.topology.self.connections.values()];
        binding.poll(links.some(({ established }) => established));
      });
    }
    new VmCloneDetector(this.#context).start((event) => {
      if (event === 'fork') binding?.handleVmFork();
      this.runner.handleCloned();
      binding?.poll(false);
    });
  }

  #chooseTargets() {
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
              ({
                name,
                address,
                endpoints = [],
                hasLeft = false,
                hasMoved = false,
                isPunched = false,
                keyId,
              }) => ({
                name: parsePeerName(name),
                address,
                endpoints,
                hasLeft,
                hasMoved,
                isPunched,
                keyId,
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
    const { config, env, localPeer, hostDeps, dataPlane } = this.#context;
    const { random } = env;
    const { members } = this.#context.membershipStore;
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
        mayOverlapUnderlay: config.ipam?.allowOverlap ?? false,
        listLocalIps: (sessionIps) =>
          config.host.length > 0
            ? config.host
            : listAdvertisedAddresses(sessionIps, (name) => isWorkloadInterface(name, config)),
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
    const { config, membershipStore, store, env, host, changeIdentity } = this.#context;
    return new MeshRunner({
      mesh: this.mesh,
      tcp: new TcpTransport(
        {
          localAddresses: config.host,
          listenPort: config.port,
          beforeDial: (remote) => {
            // Check every attempt, because the host may be exposed after a peer has been added.
            if (host.routes.overlayNetworkOf(remote.ip, remote.port) !== null) {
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
      onMembersChanged: () => membershipStore.handleMembershipChanged(),
      onNameLost: (nameOwner) => changeIdentity({ type: 'name-lost', nameOwner }),
      onKeyRevoked: () => changeIdentity({ type: 'key-revoked' }),
      onTargetsChanged: (texts, neighbours) => {
        const ips = neighbours
          .filter(({ hasLeft, hasMoved }) => !hasLeft && !hasMoved)
          .map(({ address }) => parseEndpointIp(address))
          .filter((ip) => ip !== null);
        host.facts.neighbours.value = [...new Set(ips)].sort();
        const dialled = [
          ...texts,
          ...neighbours.flatMap((peer) => (peer.isPunched ? [] : peer.address)),
        ];
        host.routes.setPeerPorts(dialled.flatMap((text) => parseTargetPort(text) ?? []));
        // The mesh learns a target only once dialling has started and its hostname has resolved.
        const pending = this.#isConnecting.value ? [] : this.initialTargets;
        const targets = new Set([...texts, ...pending, ...this.hostnameResolver.texts]);
        store.update({
          targets: [...targets].filter((text) => !isLanDiscoveredTarget(text)),
          neighbours: neighbours
            .filter(({ isForgotten }) => !isForgotten)
            .map(({ name, address, endpoints, hasLeft, hasMoved, isPunched, keyId }) => ({
              name: formatPeerName(name),
              address,
              ...(endpoints && { endpoints: [...endpoints] }),
              ...(hasLeft && { hasLeft }),
              ...(hasMoved && { hasMoved }),
              ...(isPunched && { isPunched }),
              ...(keyId && { keyId }),
            })),
        });
      },
    });
  }
}

/**
 * Waits until the initial connection attempts have succeeded or failed, but no longer than
 * MAX_STARTUP_DELAY_MS.
 * @param dialled A promise that resolves once the connection attempts have started.
 */
export async function waitForInitialConnections(
  dialled: Promise<void>,
  mesh: { status(): Pick<MeshStatus, 'connections'> },
): Promise<void> {
  const late = sleep(MAX_STARTUP_DELAY_MS, true);
  const isLate = async (): Promise<boolean> => await Promise.race([late, sleep(POLL_MS, false)]);
  if (await Promise.race([dialled.then(() => false), late])) return;
  while (mesh.status().connections.some(({ state }) => IN_PROGRESS.has(state))) {
    if (await isLate()) return;
  }
}
