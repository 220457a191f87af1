/**
 * Manages the VXLAN paths that the kernel fast path uses to reach neighbours. Each unencrypted
 * connection has one path. The path is installed in the eBPF maps for as long as it is working.
 * Encrypted connections have no path.
 *
 * A path stays installed ("lingers") after its connection closes, because the remote kernel keeps
 * forwarding even when the remote router process is down. This keeps traffic flowing while either
 * router restarts. Paths inherited from the previous local router linger in the same way. A
 * lingering path is removed when:
 * - a new connection to the neighbour has its own path, or is encrypted;
 * - frames go unanswered while user space has a route to the neighbour;
 * - a new connection or a relayed route has existed for a few seconds; or
 * - five minutes have passed, which is long enough to upgrade a slow host.
 *
 * In a network with a password, a path is removed as soon as its connection closes, because the
 * neighbour may have been removed from the network. This also applies to connections between
 * trusted subnets. A path does not linger after `weave forget` either.
 */
import { type Ip, isIpv6, isLinkLocal, parseIp, parseIpOrNull } from '../../lib/core/ip.ts';
import { ETHERNET_HEADER_BYTES } from '../../lib/core/limits.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type {
  ForwardingTables,
  TransportConnectionParams,
  TransportEvent,
} from '../../mesh/transport/overlay-transport.ts';
import { subtractTraffic } from '../counters.ts';
import {
  ANY_VNI,
  getDestinationPeerIdFromVni,
  getSourcePeerIdFromVni,
  makeVni,
} from './bpf-map-layout.ts';
import { COUNTER_POLL_INTERVAL_MS } from './fast-path-liveness-monitor.ts';
import { parseHeartbeatFields, vxlanOverheadBytes } from './heartbeat-frame.ts';
import { type VxlanTunnelAction, VxlanTunnelStateMachine } from './vxlan-tunnel-state-machine.ts';

export const STALE_VXLAN_ROUTE_TIMEOUT_MS = 5 * 60_000;
/**
 * A VXLAN path stays in the kernel after its connection closes. It is removed once a new connection
 * or route to the same peer has existed for this long.
 */
export const VXLAN_ROUTE_REPLACEMENT_DELAY_MS = 5_000;
/**
 * A lingering path is removed sooner if its frames get no reply for this long while there is
 * another route. The routes to a router that has stopped disappear well within this time.
 */
const UNANSWERED_MS = 600;
/**
 * How long to keep accepting VXLAN frames from a sender after its path is removed or its short peer
 * ID changes. The delay is needed because the sender may not know about the change yet.
 */
const RETIRE_MS = 10_000;
/** Interval for polling the heartbeat map while a new path is being probed. */
const FAST_POLL_MS = 50;
const LINGER_CHECK_MS = 1_000;
/** Maximum frame size of the VXLAN device, including the Ethernet header. See VXLAN_MTU. */
const MAX_FRAME_BYTES = 65_450 + 14;

/** The VXLAN route to a peer. */
export interface VxlanPeerRoute {
  readonly remoteIp: Ip;
  /** Tunnel source address. Kernels older than Linux 6.0 ignore it and choose their own. */
  readonly localIp: Ip;
  readonly vni: number;
  /** Maximum frame size, including the Ethernet header. */
  readonly maxFrameBytes: number;
  /**
   * Whether the eBPF program passes TCP SYN packets to user space for MSS clamping. This is needed
   * when the workload MTU exceeds the path MTU.
   */
  readonly needsMssClamping?: boolean;
}

/**
 * An allowed VXLAN sender: an IP address and a VNI. If the peer may relay frames from other peers,
 * the VNI is the wildcard ANY_VNI.
 */
export interface VxlanSender {
  readonly remoteIp: Ip;
  readonly vni: number;
}

/** The heartbeat state that the eBPF program recorded for one connection. */
export interface RecordedHeartbeats {
  readonly count: number;
  readonly remoteIp: Ip;
  /** Bytes 22 to 29 of the most recent heartbeat, which contain its length and version marker. */
  readonly lengthAndVersion: Uint8Array;
}

/** Cumulative traffic counters for a peer. A GSO frame counts as the number of its segments. */
export interface FrameCounts {
  readonly framesSent: number;
  readonly framesReceived: number;
  readonly bytesSent: number;
  readonly bytesReceived: number;
}

/** The eBPF map operations that VxlanTunnelManager needs. See io/bpf-maps.ts. */
export interface FastPathMapOperations {
  setRoute(shortId: number, route: VxlanPeerRoute): void;
  deleteRoute(shortId: number): void;
  allowSender(pair: VxlanSender, shortId: number): void;
  removeSender(pair: VxlanSender): void;
  expectHeartbeats(uid: bigint): void;
  ignoreHeartbeats(uid: bigint): void;
  heartbeats(uid: bigint): RecordedHeartbeats | null;
  traffic(shortId: number): FrameCounts;
}

export interface VxlanTunnelManagerOptions {
  readonly localPeer: PeerName;
  /** The TCP port for peer connections. VXLAN uses UDP port `port + 1`. */
  readonly meshPort: number;
  /** MTU of workload interfaces. */
  readonly workloadMtu: number;
}

export interface VxlanTunnelManagerDeps {
  readonly maps: FastPathMapOperations;
  readonly sendHeartbeat: (
    way: VxlanSender & { readonly localIp: Ip },
    uid: bigint,
    frameBytes: number,
  ) => void;
  /** Returns the kernel's path MTU for an underlay address. */
  readonly underlayMtu: (remoteIp: Ip, localIp: Ip) => number;
}

interface VxlanPath {
  readonly connId: number;
  readonly peer: PeerName;
  readonly connectionUid: bigint;
  readonly stateMachine: VxlanTunnelStateMachine;
  /**
   * Local address of the TCP connection, used as the tunnel source. With multipath routing the
   * kernel could otherwise choose a different source per flow, and the neighbour would drop those
   * frames.
   */
  readonly localIp: Ip;
  /** Size of the VXLAN encapsulation headers. */
  readonly overheadBytes: number;
  /** Whether frames may be sent only to the remote address of the TCP connection. */
  readonly isRemoteIpPinned: boolean;
  /** The number of heartbeats that had been received when the eBPF maps were last polled. */
  heartbeatCount: number;
  frameCounts: FrameCounts | null;
  confirmedMs: number | null;
  /**
   * The IP address from which this host accepts the neighbour's VXLAN frames, or null if it does
   * not accept them yet. `relays` is true if the neighbour may also relay frames from other peers.
   */
  allowedSender: { readonly remoteIp: Ip; readonly relays: boolean } | null;
  /** The route for outgoing frames, or null if the path is not in use. */
  activeRoute: Omit<VxlanPeerRoute, 'vni'> | null;
  /**
   * Whether the most recent event for this path was `established`. This prevents duplicate events.
   */
  isReportedInUse: boolean;
}

/** A path that remains in use after its connection has closed. */
interface LingeringPath extends Omit<VxlanPeerRoute, 'vni'> {
  /** The remote peer, or null if the path was inherited from the previous router. */
  readonly peer: PeerName | null;
  readonly localShortId: number;
  readonly sinceMs: number;
  /** The traffic counters at the last poll. */
  frameCounts?: FrameCounts;
  /** The time of the first unanswered frame that could have taken another route. */
  unansweredSinceMs?: number | null;
}

/** The VXLAN route and allowed senders that the eBPF maps hold for one peer. */
interface PeerMapEntries {
  readonly route: VxlanPeerRoute | null;
  readonly allowedSenders: readonly VxlanSender[];
}

const NO_ENTRY: PeerMapEntries = { route: null, allowedSenders: [] };

export class VxlanTunnelManager {
  readonly #options: VxlanTunnelManagerOptions;
  readonly #deps: VxlanTunnelManagerDeps;
  /** The VXLAN path of each unencrypted connection, keyed by connection ID. */
  readonly #paths = new Map<number, VxlanPath>();
  /** VXLAN paths that are still in use after their connection closed, keyed by short peer ID. */
  readonly #lingeringPaths = new Map<number, LingeringPath>();
  readonly #mapEntries = new Map<number, PeerMapEntries>();
  /**
   * VXLAN senders whose path has been removed. Their frames are still accepted for a grace period
   * of RETIRE_MS.
   */
  #retiredSenders: { readonly pair: VxlanSender; readonly untilMs: number }[] = [];
  #shortIds: ReadonlyMap<PeerName, number> = new Map();
  #nextHops: ReadonlyMap<PeerName, PeerName> = new Map();
  /** Peers that get no kernel route, so that user space can send their frames through a relay. */
  #avoidedPeers: ReadonlySet<PeerName> = new Set();
  /**
   * Events waiting to be returned by `pollEvent`. The caller empties the queue after every method
   * call.
   */
  readonly #events: TransportEvent[] = [];
  #pollAtMs: number | null = null;
  /** The reason the fast path was permanently disabled, or null while it is available. */
  #abandonReason: string | null = null;

  constructor(options: VxlanTunnelManagerOptions, deps: VxlanTunnelManagerDeps) {
    this.#options = options;
    this.#deps = deps;
  }

  /**
   * Takes over the routes and allowed senders that the previous router process left in the eBPF
   * maps. Any allowed sender without a matching route is removed. Call this before any other
   * method.
   */
  inheritRoutes(
    routes: ReadonlyMap<number, VxlanPeerRoute>,
    allowedSenders: readonly VxlanSender[],
    nowMs: number,
  ): void {
    for (const pair of allowedSenders) {
      const route = routes.get(getSourcePeerIdFromVni(pair.vni));
      const isWanted = route !== undefined && isSamePair(pair, returnSender(route));
      if (!isWanted) this.#deps.maps.removeSender(pair);
    }
    for (const [shortId, { remoteIp, localIp, vni, maxFrameBytes }] of routes) {
      const localShortId = getSourcePeerIdFromVni(vni);
      const path = { peer: null, localShortId, remoteIp, localIp, maxFrameBytes, sinceMs: nowMs };
      this.#lingeringPaths.set(shortId, path);
    }
    this.#syncMaps(nowMs);
  }

  /**
   * Creates the path for a connection. Emits a `failed` event if the connection cannot use the fast
   * path.
   */
  prepare(peering: TransportConnectionParams, nowMs: number): void {
    const { connId, remotePeer, connectionUid } = peering;
    if (this.#paths.has(connId)) return;
    const refusal = this.#findRefusalReason(peering);
    if (refusal !== null) {
      // Remove any plaintext paths left over from earlier connections to this peer, because the new
      // connection may be encrypted.
      this.#endLingering((path, shortId) => {
        const samePeer = this.#isPeer(remotePeer, path, shortId);
        return samePeer || path.remoteIp === peering.remoteIp;
      }, nowMs);
      this.#removeRetiredSenders(({ remoteIp }) => remoteIp === peering.remoteIp);
      this.#events.push({ type: 'failed', connId, ...refusal });
      return;
    }
    const remoteIp = parseIp(peering.remoteIp);
    const localIp = parseIp(peering.localIp);
    const overheadBytes = vxlanOverheadBytes(remoteIp);
    const maxFrameBytes = longestFrame(this.#deps.underlayMtu(remoteIp, localIp), overheadBytes);
    this.#paths.set(connId, {
      connId,
      peer: remotePeer,
      connectionUid,
      isRemoteIpPinned: peering.isPinned === true,
      stateMachine: new VxlanTunnelStateMachine({ remoteIp, maxFrameBytes }),
      localIp,
      overheadBytes,
      heartbeatCount: 0,
      frameCounts: null,
      confirmedMs: null,
      allowedSender: null,
      activeRoute: null,
      isReportedInUse: false,
    });
  }

  /**
   * Starts heartbeats on a path. Call this once its connection has been added to the mesh topology.
   */
  confirm(connId: number, nowMs: number): void {
    const path = this.#paths.get(connId);
    if (path === undefined || path.confirmedMs !== null) return;
    path.confirmedMs = nowMs;
    this.#deps.maps.expectHeartbeats(path.connectionUid);
    this.#startHeartbeats(path, nowMs);
  }

  /** Handles a fastdp control message from the neighbour. The payload is untrusted. */
  handleControl(connId: number, subTag: number, data: Uint8Array, nowMs: number): void {
    const path = this.#paths.get(connId);
    if (path === undefined) return;
    // Check the eBPF map for new heartbeats before handling the message. Establishing the path
    // requires both a heartbeat and an acknowledgement, and the heartbeat may already have arrived.
    this.#pollPath(path, nowMs);
    path.stateMachine.handleControl(subTag, data, nowMs);
    this.#performActions(path, nowMs);
  }

  suspend(connId: number, durationMs: number, nowMs: number): void {
    const path = this.#paths.get(connId);
    if (path === undefined) return;
    path.stateMachine.suspend(durationMs, nowMs);
    this.#performActions(path, nowMs);
  }

  /**
   * Acknowledges a rekey immediately. The fast path has no keys, but the session waits for an
   * acknowledgement from every transport.
   */
  renewKey(connId: number, epoch: number): void {
    this.#events.push({ type: 'key-ready', connId, epoch });
  }

  /**
   * Updates a connection's maximum frame size from the underlay path MTU. The MTU is discovered by
   * sleeve, the user-space transport.
   */
  setPathMtu(connId: number, pathMtu: number, nowMs: number): void {
    const path = this.#paths.get(connId);
    if (path === undefined) return;
    path.stateMachine.setMaxFrameBytes(longestFrame(pathMtu, path.overheadBytes), nowMs);
    this.#performActions(path, nowMs);
  }

  /**
   * Handles a closed connection. Its path may stay in use for up to STALE_VXLAN_ROUTE_TIMEOUT_MS,
   * unless `isFinal` says that no reconnection is expected. Unknown connection IDs are ignored.
   */
  stop(connId: number, nowMs: number, isFinal = false): void {
    const path = this.#paths.get(connId);
    if (path === undefined) return;
    this.#paths.delete(connId);
    if (path.confirmedMs !== null) this.#deps.maps.ignoreHeartbeats(path.connectionUid);
    const { peer, activeRoute } = path;
    const shortId = this.#shortIds.get(peer);
    const localShortId = this.#shortIds.get(this.#options.localPeer);
    const isLast = this.#paths.values().every((other) => other.peer !== peer);
    const isKnown = shortId !== undefined && localShortId !== undefined;
    const mayLinger = !path.isRemoteIpPinned && !isFinal;
    if (activeRoute !== null && isLast && isKnown && mayLinger && !this.#avoidedPeers.has(peer)) {
      this.#lingeringPaths.set(shortId, { peer, localShortId, ...activeRoute, sinceMs: nowMs });
    }
    this.#syncMaps(nowMs);
    if (mayLinger) return;
    this.#endLingering((earlier, id) => this.#isPeer(peer, earlier, id), nowMs);
    this.#removeRetiredSenders(({ remoteIp }) => remoteIp === path.stateMachine.remoteIp);
  }

  setForwarding({ shortIds, unicast, avoided }: ForwardingTables, nowMs: number): void {
    this.#avoidedPeers = avoided ?? new Set();
    this.#shortIds = shortIds ?? new Map();
    const before = this.#nextHops;
    this.#nextHops = unicast;
    for (const path of this.#paths.values()) {
      const { peer, stateMachine } = path;
      this.#startHeartbeats(path, nowMs);
      if (this.#avoidedPeers.has(peer)) continue;
      if (before.get(peer) !== peer || (unicast.get(peer) ?? peer) === peer) continue;
      stateMachine.giveUp('the route to the peer has moved to a relay', nowMs);
      this.#performActions(path, nowMs);
    }
    this.#syncMaps(nowMs);
    // A lingering path is polled more often once it has an alternative.
    if (this.#lingeringPaths.size > 0) this.#pollAtMs = nowMs;
  }

  /** Marks all VXLAN paths as failed, and permanently disables the kernel fast path. */
  abandon(reason: string): void {
    this.#abandonReason = reason;
    for (const connId of this.#paths.keys()) {
      this.#events.push({ type: 'failed', connId, code: 'kernel-path-lost', reason });
    }
    this.#paths.clear();
    this.#lingeringPaths.clear();
    this.#pollAtMs = null;
  }

  nextTimeoutMs(): number {
    let next = this.#pollAtMs ?? Infinity;
    for (const { stateMachine } of this.#paths.values()) {
      next = Math.min(next, stateMachine.nextTimeoutMs());
    }
    return next;
  }

  handleTimeout(nowMs: number): void {
    for (const path of [...this.#paths.values()]) {
      this.#pollPath(path, nowMs);
      if (path.stateMachine.nextTimeoutMs() <= nowMs) path.stateMachine.handleTimeout(nowMs);
      this.#performActions(path, nowMs);
    }
    for (const [shortId, path] of this.#lingeringPaths) this.#pollLingering(path, shortId, nowMs);
    this.#endLingering((path, shortId) => this.#isReplaced(path, shortId, nowMs), nowMs);
    this.#schedulePoll(nowMs);
  }

  pollEvent(): TransportEvent | null {
    return this.#events.shift() ?? null;
  }

  /** Returns the short IDs of the neighbours that may use the fast path. */
  neighbourShortIds(): Map<PeerName, number> {
    const found = new Map<PeerName, number>();
    for (const { peer, confirmedMs } of this.#paths.values()) {
      const shortId = this.#shortIds.get(peer);
      if (confirmedMs !== null && shortId !== undefined) found.set(peer, shortId);
    }
    return found;
  }

  #findRefusalReason(peering: TransportConnectionParams): { code: string; reason: string } | null {
    const { cipher, remoteIp, remotePort } = peering;
    if (this.#abandonReason !== null)
      return { code: 'kernel-path-lost', reason: this.#abandonReason };
    if (cipher !== 'none') return { code: 'encrypted', reason: 'the connection is encrypted' };
    const ip = parseIpOrNull(remoteIp);
    if (ip === null || (isIpv6(ip) && isLinkLocal({ address: ip }))) {
      // A link-local address needs an outgoing interface, and `bpf_tunnel_key` cannot specify one.
      return { code: 'address-link-local', reason: `${remoteIp} is a link-local address` };
    }
    if (remotePort !== null && remotePort !== this.#options.meshPort) {
      return {
        code: 'port-differs',
        reason: `both peers must use the same port for VXLAN to work, but the remote peer uses port ${remotePort}`,
      };
    }
    return null;
  }

  /**
   * Starts sending heartbeats on a path. Does nothing until the connection is confirmed and the
   * short IDs of both peers are known, because the VNI is built from those IDs.
   */
  #startHeartbeats(path: VxlanPath, nowMs: number): void {
    if (path.confirmedMs === null || this.#allowedSenderOf(path) === null) return;
    path.stateMachine.confirm(nowMs);
    this.#pollAtMs ??= nowMs + FAST_POLL_MS;
  }

  #pollPath(path: VxlanPath, nowMs: number): void {
    if (path.stateMachine.state === 'prepared') return;
    const { maps } = this.#deps;
    const shortId = this.#shortIds.get(path.peer);
    const before = path.frameCounts;
    const now = shortId === undefined ? null : maps.traffic(shortId);
    path.frameCounts = now;
    if (before !== null && now !== null) {
      const hasSent = now.framesSent !== before.framesSent;
      path.stateMachine.handleFrames(hasSent, now.framesReceived !== before.framesReceived, nowMs);
      const traffic = subtractTraffic(now, before);
      if (traffic !== null) this.#events.push({ type: 'traffic', connId: path.connId, traffic });
    }
    const noted = maps.heartbeats(path.connectionUid);
    if (noted === null || noted.count === path.heartbeatCount) return;
    path.heartbeatCount = noted.count;
    if (path.isRemoteIpPinned && noted.remoteIp !== path.stateMachine.remoteIp) return;
    const { frameBytes, isV3: isOurs } = parseHeartbeatFields(noted.lengthAndVersion);
    path.stateMachine.handleHeartbeat(noted.remoteIp, frameBytes, isOurs, nowMs);
  }

  #performActions(path: VxlanPath, nowMs: number): void {
    let hasChanged = false;
    const { stateMachine } = path;
    for (
      let action = stateMachine.pollAction();
      action !== null;
      action = stateMachine.pollAction()
    ) {
      hasChanged = this.#performAction(path, action) || hasChanged;
    }
    if (hasChanged) this.#syncMaps(nowMs);
  }

  /**
   * Performs an action requested by the path's state machine. Returns true if the eBPF maps may
   * need updating.
   */
  #performAction(path: VxlanPath, action: VxlanTunnelAction): boolean {
    const { connId } = path;
    switch (action.type) {
      case 'send-heartbeat': {
        const to = this.#allowedSenderOf(path);
        const { localIp, connectionUid: uid } = path;
        if (to !== null) this.#deps.sendHeartbeat({ ...to, localIp }, uid, action.frameBytes);
        return false;
      }
      case 'report-suspect':
        this.#events.push({ type: 'path-in-doubt', connId });
        return false;
      case 'control':
        this.#events.push({ type: 'control', connId, subTag: action.subTag, data: action.data });
        return false;
      case 'admit':
        path.allowedSender = { remoteIp: action.remoteIp, relays: action.relays };
        return true;
      case 'use': {
        const { remoteIp, maxFrameBytes } = action;
        path.activeRoute = { remoteIp, localIp: path.localIp, maxFrameBytes };
        const attributes = { mtu: maxFrameBytes - ETHERNET_HEADER_BYTES };
        this.#events.push({ type: 'attributes', connId, attributes });
        return true;
      }
      case 'leave':
        path.activeRoute = null;
        this.#events.push({ type: 'held', connId, reason: action.reason });
        path.isReportedInUse = false;
        return true;
    }
  }

  /** Returns the address and VNI for sending to the neighbour, or null if a short ID is unknown. */
  #allowedSenderOf({ peer, stateMachine }: VxlanPath): VxlanSender | null {
    const shortId = this.#shortIds.get(peer);
    const localShortId = this.#shortIds.get(this.#options.localPeer);
    if (shortId === undefined || localShortId === undefined) return null;
    return { remoteIp: stateMachine.remoteIp, vni: makeVni(localShortId, shortId) };
  }

  /** Synchronises the eBPF maps with the current paths, lingering paths and short IDs. */
  #syncMaps(nowMs: number): void {
    const wanted = new Map<number, PeerMapEntries>();
    for (const [shortId, path] of this.#lingeringPaths) {
      const { localShortId, remoteIp, localIp, maxFrameBytes } = path;
      wanted.set(shortId, {
        route: { remoteIp, localIp, vni: makeVni(localShortId, shortId), maxFrameBytes },
        allowedSenders: [{ remoteIp, vni: makeVni(shortId, localShortId) }],
      });
    }
    const localShortId = this.#shortIds.get(this.#options.localPeer);
    for (const path of this.#paths.values()) {
      const shortId = this.#shortIds.get(path.peer);
      const isKnown = shortId !== undefined && localShortId !== undefined;
      if (isKnown) this.#addDesiredEntries(wanted, path, shortId, localShortId);
      this.#reportState(path, isKnown && path.activeRoute !== null);
    }
    for (const shortId of new Set([...this.#mapEntries.keys(), ...wanted.keys()])) {
      this.#syncEntry(shortId, wanted.get(shortId) ?? NO_ENTRY, nowMs);
    }
  }

  /**
   * Adds a path's route and allowed senders to `wanted`, which holds the desired contents of the
   * eBPF maps. A route from an earlier connection to the same peer is kept until the new path is in
   * use.
   */
  #addDesiredEntries(
    wanted: Map<number, PeerMapEntries>,
    path: VxlanPath,
    shortId: number,
    localShortId: number,
  ): void {
    const { allowedSender, activeRoute } = path;
    const before = wanted.get(shortId) ?? NO_ENTRY;
    const route =
      activeRoute === null ? before.route : { ...activeRoute, vni: makeVni(localShortId, shortId) };
    let { allowedSenders } = before;
    if (allowedSender !== null) {
      const { remoteIp, relays } = allowedSender;
      allowedSenders = [{ remoteIp, vni: makeVni(shortId, localShortId) }];
      if (relays) allowedSenders = [...allowedSenders, { remoteIp, vni: ANY_VNI }];
    }
    wanted.set(shortId, {
      route: this.#avoidedPeers.has(path.peer) ? null : route,
      allowedSenders,
    });
    if (activeRoute !== null) this.#lingeringPaths.delete(shortId);
  }

  #reportState(path: VxlanPath, isInUse: boolean): void {
    if (path.isReportedInUse === isInUse) return;
    path.isReportedInUse = isInUse;
    const { connId } = path;
    if (isInUse) this.#events.push({ type: 'established', connId });
    else
      this.#events.push({
        type: 'held',
        connId,
        reason: 'the short peer ID of this host or its neighbour is not known yet',
      });
  }

  #syncEntry(shortId: number, entry: PeerMapEntries, nowMs: number): void {
    const { maps } = this.#deps;
    const before = this.#mapEntries.get(shortId) ?? NO_ENTRY;
    // Allow the sender before adding the route, so that its replies are accepted.
    for (const pair of entry.allowedSenders) {
      if (before.allowedSenders.some((other) => isSamePair(pair, other))) continue;
      maps.allowSender(pair, shortId);
      this.#retiredSenders = this.#retiredSenders.filter((old) => !isSamePair(old.pair, pair));
    }
    const { route } = entry;
    if (route === null) {
      if (before.route !== null) maps.deleteRoute(shortId);
    } else if (before.route === null || !isSameRoute(route, before.route)) {
      const needsMssClamping =
        route.maxFrameBytes < this.#options.workloadMtu + ETHERNET_HEADER_BYTES;
      maps.setRoute(shortId, { ...route, needsMssClamping });
    }
    const gone = before.allowedSenders.filter(
      (pair) => !entry.allowedSenders.some((o) => isSamePair(pair, o)),
    );
    for (const pair of gone) this.#retiredSenders.push({ pair, untilMs: nowMs + RETIRE_MS });
    if (entry === NO_ENTRY) this.#mapEntries.delete(shortId);
    else this.#mapEntries.set(shortId, entry);
  }

  #endLingering(isOver: (path: LingeringPath, shortId: number) => boolean, nowMs: number): void {
    const ended = [...this.#lingeringPaths].filter(([shortId, path]) => isOver(path, shortId));
    for (const [shortId] of ended) this.#lingeringPaths.delete(shortId);
    if (ended.length > 0) this.#syncMaps(nowMs);
    this.#removeRetiredSenders((_, untilMs) => untilMs <= nowMs);
  }

  #removeRetiredSenders(isOver: (pair: VxlanSender, untilMs: number) => boolean): void {
    const over = this.#retiredSenders.filter(({ pair, untilMs }) => isOver(pair, untilMs));
    if (over.length === 0) return;
    this.#retiredSenders = this.#retiredSenders.filter((old) => !over.includes(old));
    // Two peers at one address share the sender with ANY_VNI, so the other peer may still need it.
    const allowed = [...this.#mapEntries.values()].flatMap(({ allowedSenders }) => allowedSenders);
    for (const { pair } of over) {
      if (!allowed.some((other) => isSamePair(pair, other))) this.#deps.maps.removeSender(pair);
    }
  }

  #pollLingering(path: LingeringPath, shortId: number, nowMs: number): void {
    const now = this.#deps.maps.traffic(shortId);
    const before = path.frameCounts ?? now;
    path.frameCounts = now;
    if (now.framesReceived !== before.framesReceived || !this.#hasRoute(path, shortId)) {
      path.unansweredSinceMs = null;
    } else if (now.framesSent !== before.framesSent) path.unansweredSinceMs ??= nowMs;
  }

  #isReplaced(path: LingeringPath, shortId: number, nowMs: number): boolean {
    if (nowMs - (path.unansweredSinceMs ?? nowMs) >= UNANSWERED_MS) return true;
    const ageMs = nowMs - path.sinceMs;
    if (ageMs < VXLAN_ROUTE_REPLACEMENT_DELAY_MS) return false;
    if (ageMs >= STALE_VXLAN_ROUTE_TIMEOUT_MS) return true;
    for (const { peer, confirmedMs } of this.#paths.values()) {
      if (!this.#isPeer(peer, path, shortId)) continue;
      return confirmedMs !== null && nowMs - confirmedMs >= VXLAN_ROUTE_REPLACEMENT_DELAY_MS;
    }
    return this.#hasRoute(path, shortId);
  }

  /** Returns whether user space has a direct or relayed route to the peer of a lingering path. */
  #hasRoute(path: LingeringPath, shortId: number): boolean {
    if (path.peer !== null) return this.#nextHops.has(path.peer);
    return this.#nextHops.keys().some((peer) => this.#isPeer(peer, path, shortId));
  }

  #isPeer(peer: PeerName, path: LingeringPath, shortId: number): boolean {
    return path.peer === null ? this.#shortIds.get(peer) === shortId : path.peer === peer;
  }

  #schedulePoll(nowMs: number): void {
    let inMs = this.#lingeringPaths.size + this.#retiredSenders.length > 0 ? LINGER_CHECK_MS : null;
    if ([...this.#lingeringPaths].some(([shortId, path]) => this.#hasRoute(path, shortId))) {
      inMs = COUNTER_POLL_INTERVAL_MS;
    }
    for (const { stateMachine, confirmedMs } of this.#paths.values()) {
      if (stateMachine.state === 'prepared') continue;
      const isNew =
        stateMachine.state === 'probing' &&
        nowMs - (confirmedMs ?? 0) < VXLAN_ROUTE_REPLACEMENT_DELAY_MS;
      inMs = Math.min(
        inMs ?? COUNTER_POLL_INTERVAL_MS,
        isNew ? FAST_POLL_MS : COUNTER_POLL_INTERVAL_MS,
      );
    }
    this.#pollAtMs = inMs === null ? null : nowMs + inMs;
  }
}

const longestFrame = (pathMtu: number, overheadBytes: number): number =>
  Math.min(pathMtu - overheadBytes, MAX_FRAME_BYTES);

/**
 * Returns the source IP address and VNI that the remote peer uses when it sends frames back along a
 * route.
 */
const returnSender = ({ remoteIp, vni }: VxlanPeerRoute): VxlanSender => ({
  remoteIp,
  vni: makeVni(getDestinationPeerIdFromVni(vni), getSourcePeerIdFromVni(vni)),
});

const isSamePair = (a: VxlanSender, b: VxlanSender): boolean =>
  a.remoteIp === b.remoteIp && a.vni === b.vni;

const isSameRoute = (a: VxlanPeerRoute, b: VxlanPeerRoute): boolean =>
  isSamePair(a, b) && a.localIp === b.localIp && a.maxFrameBytes === b.maxFrameBytes;
