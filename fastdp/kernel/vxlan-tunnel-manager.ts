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
import { earliestTimeout, type TimerDeadline } from '../../core/clock.js';
import { type Ip, isIpv6, isLinkLocal, parseIp, parseIpOrNull } from '../../core/ip.js';
import { ETHERNET_HEADER_BYTES } from '../../core/limits.js';
import type { PeerName } from '../../core/peer-name.js';
import type {
  ForwardingTables,
  OverlayConnectionParams,
  OverlayEvent,
} from '../../mesh/overlay-transport.js';
import { subtractTraffic } from '../counters.js';
import {
  ANY_VNI,
  getDestinationPeerIdFromVni,
  getSourcePeerIdFromVni,
  makeVni,
} from './bpf-map-layout.js';
import { COUNTER_POLL_INTERVAL_MS } from './fast-path-liveness-monitor.js';
import { parseHeartbeatFields, vxlanOverheadBytes } from './heartbeat-frame.js';
import { type VxlanTunnelAction, VxlanTunnelStateMachine } from './vxlan-tunnel-state-machine.js';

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
  readonly clamps?: boolean;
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
  readonly rest: Uint8Array;
}

/** Cumulative number of frames and bytes that the kernel has exchanged with a peer. */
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
  allow(pair: VxlanSender, shortId: number): void;
  refuse(pair: VxlanSender): void;
  expectHeartbeats(uid: bigint): void;
  ignoreHeartbeats(uid: bigint): void;
  heartbeats(uid: bigint): RecordedHeartbeats | null;
  traffic(shortId: number): FrameCounts;
}

export interface VxlanTunnelManagerOptions {
  readonly localPeer: PeerName;
  /** The TCP port for peer connections. VXLAN uses UDP port `port + 1`. */
  readonly port: number;
  /** MTU of workload interfaces. */
  readonly workloadMtu: number;
}

export interface VxlanTunnelManagerDeps {
  readonly tables: FastPathMapOperations;
  readonly sendHeartbeat: (
    way: VxlanSender & { readonly localIp: Ip },
    uid: bigint,
    frameBytes: number,
  ) => void;
  /** Returns the kernel's path MTU for an underlay address. */
  readonly underlayMtu: (remoteIp: Ip, localIp: Ip) => number;
}

interface Path {
  readonly connId: number;
  readonly peer: PeerName;
  readonly uid: bigint;
  readonly lifecycle: VxlanTunnelStateMachine;
  /**
   * Local address of the TCP connection, used as the tunnel source. With multipath routing the
   * kernel could otherwise choose a different source per flow, and the neighbour would drop those
   * frames.
   */
  readonly localIp: Ip;
  /** Size of the VXLAN encapsulation headers. */
  readonly overheadBytes: number;
  /** Whether frames may be sent only to the remote address of the TCP connection. */
  readonly isPinned: boolean;
  /** The number of heartbeats that had been received when the eBPF maps were last polled. */
  heartbeats: number;
  frames: FrameCounts | null;
  confirmedMs: number | null;
  /**
   * The IP address from which this host accepts the neighbour's VXLAN frames, or null if it does
   * not accept them yet. `relays` is true if the neighbour may also relay frames from other peers.
   */
  admitted: { readonly remoteIp: Ip; readonly relays: boolean } | null;
  /** The route for outgoing frames, or null if the path is not in use. */
  used: Omit<VxlanPeerRoute, 'vni'> | null;
  /**
   * Whether the most recent event for this path was `established`. This prevents duplicate events.
   */
  reportedInUse: boolean;
}

/** A path that remains in use after its connection has closed. */
interface Lingering extends Omit<VxlanPeerRoute, 'vni'> {
  /** The remote peer, or null if the path was inherited from the previous router. */
  readonly peer: PeerName | null;
  readonly localShortId: number;
  readonly sinceMs: number;
  /** The traffic counters at the last poll. */
  frames?: FrameCounts;
  /** The time of the first unanswered frame that could have taken another route. */
  unansweredSinceMs?: number | null;
}

/** The VXLAN route and allowed senders that the eBPF maps hold for one peer. */
interface Entry {
  readonly route: VxlanPeerRoute | null;
  readonly pairs: readonly VxlanSender[];
}

const NO_ENTRY: Entry = { route: null, pairs: [] };

export class VxlanTunnelManager {
  readonly #options: VxlanTunnelManagerOptions;
  readonly #deps: VxlanTunnelManagerDeps;
  /** The VXLAN path of each unencrypted connection, keyed by connection ID. */
  readonly #paths = new Map<number, Path>();
  /** VXLAN paths that are still in use after their connection closed, keyed by short peer ID. */
  readonly #lingering = new Map<number, Lingering>();
  readonly #entries = new Map<number, Entry>();
  /**
   * VXLAN senders whose path has been removed. Their frames are still accepted for a grace period
   * of RETIRE_MS.
   */
  #retired: { readonly pair: VxlanSender; readonly untilMs: number }[] = [];
  #shortIds: ReadonlyMap<PeerName, number> = new Map();
  #unicast: ReadonlyMap<PeerName, PeerName> = new Map();
  /** Peers that get no kernel route, so that user space can send their frames through a relay. */
  #avoided: ReadonlySet<PeerName> = new Set();
  /**
   * Events waiting to be returned by `pollEvent`. The caller empties the queue after every method
   * call.
   */
  readonly #events: OverlayEvent[] = [];
  #pollAtMs: number | null = null;
  /** The reason the fast path was permanently disabled, or null while it is available. */
  #abandoned: string | null = null;

  constructor(options: VxlanTunnelManagerOptions, deps: VxlanTunnelManagerDeps) {
    this.#options = options;
    this.#deps = deps;
  }

  /**
   * Takes over the routes and allowed senders that the previous router process left in the eBPF
   * maps. Any allowed sender without a matching route is removed. Call this before any other
   * method.
   */
  inherit(
    routes: ReadonlyMap<number, VxlanPeerRoute>,
    pairs: readonly VxlanSender[],
    nowMs: number,
  ): void {
    for (const pair of pairs) {
      const route = routes.get(getSourcePeerIdFromVni(pair.vni));
      const isWanted = route !== undefined && isSamePair(pair, returnSender(route));
      if (!isWanted) this.#deps.tables.refuse(pair);
    }
    for (const [shortId, { remoteIp, localIp, vni, maxFrameBytes }] of routes) {
      const localShortId = getSourcePeerIdFromVni(vni);
      const path = { peer: null, localShortId, remoteIp, localIp, maxFrameBytes, sinceMs: nowMs };
      this.#lingering.set(shortId, path);
    }
    this.#syncMaps(nowMs);
  }

  /**
   * Creates the path for a connection. Emits a `failed` event if the connection cannot use the fast
   * path.
   */
  prepare(peering: OverlayConnectionParams, nowMs: number): void {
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
      this.#refuseRetired(({ remoteIp }) => remoteIp === peering.remoteIp);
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
      uid: connectionUid,
      isPinned: peering.isPinned === true,
      lifecycle: new VxlanTunnelStateMachine({ remoteIp, maxFrameBytes }),
      localIp,
      overheadBytes,
      heartbeats: 0,
      frames: null,
      confirmedMs: null,
      admitted: null,
      used: null,
      reportedInUse: false,
    });
  }

  /**
   * Starts heartbeats on a path. Call this once its connection has been added to the mesh topology.
   */
  confirm(connId: number, nowMs: number): void {
    const path = this.#paths.get(connId);
    if (path === undefined || path.confirmedMs !== null) return;
    path.confirmedMs = nowMs;
    this.#deps.tables.expectHeartbeats(path.uid);
    this.#startHeartbeats(path, nowMs);
  }

  /** Handles a fastdp control message from the neighbour. The payload is untrusted. */
  handleControl(connId: number, subTag: number, data: Uint8Array, nowMs: number): void {
    const path = this.#paths.get(connId);
    if (path === undefined) return;
    // Check the eBPF map for new heartbeats before handling the message. Establishing the path
    // requires both a heartbeat and an acknowledgement, and the heartbeat may already have arrived.
    this.#pollPath(path, nowMs);
    path.lifecycle.handleControl(subTag, data, nowMs);
    this.#drain(path, nowMs);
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
    path.lifecycle.setMaxFrameBytes(longestFrame(pathMtu, path.overheadBytes), nowMs);
    this.#drain(path, nowMs);
  }

  /**
   * Handles a closed connection. Its path may stay in use for up to STALE_VXLAN_ROUTE_TIMEOUT_MS,
   * unless `isFinal` says that no reconnection is expected. Unknown connection IDs are ignored.
   */
  stop(connId: number, nowMs: number, isFinal = false): void {
    const path = this.#paths.get(connId);
    if (path === undefined) return;
    this.#paths.delete(connId);
    if (path.confirmedMs !== null) this.#deps.tables.ignoreHeartbeats(path.uid);
    const { peer, used } = path;
    const shortId = this.#shortIds.get(peer);
    const localShortId = this.#shortIds.get(this.#options.localPeer);
    const isLast = [...this.#paths.values()].every((other) => other.peer !== peer);
    const isKnown = shortId !== undefined && localShortId !== undefined;
    const mayLinger = !path.isPinned && !isFinal;
    if (used !== null && isLast && isKnown && mayLinger && !this.#avoided.has(peer)) {
      this.#lingering.set(shortId, { peer, localShortId, ...used, sinceMs: nowMs });
    }
    this.#syncMaps(nowMs);
    if (mayLinger) return;
    this.#endLingering((earlier, id) => this.#isPeer(peer, earlier, id), nowMs);
    this.#refuseRetired(({ remoteIp }) => remoteIp === path.lifecycle.remoteIp);
  }

  setForwarding({ shortIds, unicast, avoided }: ForwardingTables, nowMs: number): void {
    this.#avoided = avoided ?? new Set();
    this.#shortIds = shortIds ?? new Map();
    const before = this.#unicast;
    this.#unicast = unicast;
    for (const path of this.#paths.values()) {
      const { peer, lifecycle } = path;
      this.#startHeartbeats(path, nowMs);
      if (this.#avoided.has(peer)) continue;
      if (before.get(peer) !== peer || (unicast.get(peer) ?? peer) === peer) continue;
      lifecycle.giveUp('the user-space (sleeve) link to the peer is also down', nowMs);
      this.#drain(path, nowMs);
    }
    this.#syncMaps(nowMs);
    // A lingering path is polled more often once it has an alternative.
    if (this.#lingering.size > 0) this.#pollAtMs = nowMs;
  }

  /** Marks all VXLAN paths as failed, and permanently disables the kernel fast path. */
  abandon(reason: string): void {
    this.#abandoned = reason;
    for (const connId of this.#paths.keys()) {
      this.#events.push({ type: 'failed', connId, code: 'kernel-path-lost', reason });
    }
    this.#paths.clear();
    this.#lingering.clear();
    this.#pollAtMs = null;
  }

  nextTimeout(): TimerDeadline | null {
    let next: TimerDeadline | null = null;
    for (const { lifecycle } of this.#paths.values()) {
      next = earliestTimeout(next, lifecycle.nextTimeout());
    }
    if (this.#pollAtMs === null) return next;
    return earliestTimeout(next, { atMs: this.#pollAtMs, reason: 'kernel-poll' });
  }

  handleTimeout(nowMs: number): void {
    for (const path of [...this.#paths.values()]) {
      this.#pollPath(path, nowMs);
      const timeout = path.lifecycle.nextTimeout();
      if (timeout !== null && timeout.atMs <= nowMs) path.lifecycle.handleTimeout(nowMs);
      this.#drain(path, nowMs);
    }
    for (const [shortId, path] of this.#lingering) this.#pollLingering(path, shortId, nowMs);
    this.#endLingering((path, shortId) => this.#isReplaced(path, shortId, nowMs), nowMs);
    this.#schedulePoll(nowMs);
  }

  pollEvent(): OverlayEvent | null {
    return this.#events.shift() ?? null;
  }

  /** Returns the short IDs of the neighbours that may use the fast path. */
  neighbours(): Map<PeerName, number> {
    const found = new Map<PeerName, number>();
    for (const { peer, confirmedMs } of this.#paths.values()) {
      const shortId = this.#shortIds.get(peer);
      if (confirmedMs !== null && shortId !== undefined) found.set(peer, shortId);
    }
    return found;
  }

  #findRefusalReason(peering: OverlayConnectionParams): { code: string; reason: string } | null {
    const { cipher, remoteIp, remotePort } = peering;
    if (this.#abandoned !== null) return { code: 'kernel-path-lost', reason: this.#abandoned };
    if (cipher !== 'none') return { code: 'encrypted', reason: 'the connection is encrypted' };
    const ip = parseIpOrNull(remoteIp);
    if (ip === null || (isIpv6(ip) && isLinkLocal({ address: ip }))) {
      // A link-local address needs an outgoing interface, and `bpf_tunnel_key` cannot specify one.
      return { code: 'address-link-local', reason: `${remoteIp} is a link-local address` };
    }
    if (remotePort !== null && remotePort !== this.#options.port) {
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
  #startHeartbeats(path: Path, nowMs: number): void {
    if (path.confirmedMs === null || this.#pairTo(path) === null) return;
    path.lifecycle.confirm(nowMs);
    this.#pollAtMs ??= nowMs + FAST_POLL_MS;
  }

  #pollPath(path: Path, nowMs: number): void {
    if (path.lifecycle.state === 'prepared') return;
    const { tables } = this.#deps;
    const shortId = this.#shortIds.get(path.peer);
    const before = path.frames;
    const now = shortId === undefined ? null : tables.traffic(shortId);
    path.frames = now;
    if (before !== null && now !== null) {
      const hasSent = now.framesSent !== before.framesSent;
      path.lifecycle.handleFrames(hasSent, now.framesReceived !== before.framesReceived, nowMs);
      const traffic = subtractTraffic(now, before);
      if (traffic !== null) this.#events.push({ type: 'traffic', connId: path.connId, traffic });
    }
    const noted = tables.heartbeats(path.uid);
    if (noted === null || noted.count === path.heartbeats) return;
    path.heartbeats = noted.count;
    if (path.isPinned && noted.remoteIp !== path.lifecycle.remoteIp) return;
    const { frameBytes, isV3: isOurs } = parseHeartbeatFields(noted.rest);
    path.lifecycle.handleHeartbeat(noted.remoteIp, frameBytes, isOurs, nowMs);
  }

  #drain(path: Path, nowMs: number): void {
    let hasChanged = false;
    const { lifecycle } = path;
    for (let action = lifecycle.pollAction(); action !== null; action = lifecycle.pollAction()) {
      hasChanged = this.#perform(path, action) || hasChanged;
    }
    if (hasChanged) this.#syncMaps(nowMs);
  }

  /**
   * Performs an action requested by the path's state machine. Returns true if the eBPF maps may
   * need updating.
   */
  #perform(path: Path, action: VxlanTunnelAction): boolean {
    const { connId } = path;
    switch (action.type) {
      case 'send-heartbeat': {
        const to = this.#pairTo(path);
        const { localIp, uid } = path;
        if (to !== null) this.#deps.sendHeartbeat({ ...to, localIp }, uid, action.frameBytes);
        return false;
      }
      case 'doubt':
        this.#events.push({ type: 'path-in-doubt', connId });
        return false;
      case 'control':
        this.#events.push({ type: 'control', connId, subTag: action.subTag, data: action.data });
        return false;
      case 'admit':
        path.admitted = { remoteIp: action.remoteIp, relays: action.relays };
        return true;
      case 'use': {
        const { remoteIp, maxFrameBytes } = action;
        path.used = { remoteIp, localIp: path.localIp, maxFrameBytes };
        const attributes = { mtu: maxFrameBytes - ETHERNET_HEADER_BYTES };
        this.#events.push({ type: 'attributes', connId, attributes });
        return true;
      }
      case 'leave':
        path.used = null;
        this.#events.push({ type: 'held', connId, reason: action.reason });
        path.reportedInUse = false;
        return true;
    }
  }

  /** Returns the address and VNI for sending to the neighbour, or null if a short ID is unknown. */
  #pairTo({ peer, lifecycle }: Path): VxlanSender | null {
    const shortId = this.#shortIds.get(peer);
    const localShortId = this.#shortIds.get(this.#options.localPeer);
    if (shortId === undefined || localShortId === undefined) return null;
    return { remoteIp: lifecycle.remoteIp, vni: makeVni(localShortId, shortId) };
  }

  /** Synchronises the eBPF maps with the current paths, lingering paths and short IDs. */
  #syncMaps(nowMs: number): void {
    const wanted = new Map<number, Entry>();
    for (const [shortId, path] of this.#lingering) {
      const { localShortId, remoteIp, localIp, maxFrameBytes } = path;
      wanted.set(shortId, {
        route: { remoteIp, localIp, vni: makeVni(localShortId, shortId), maxFrameBytes },
        pairs: [{ remoteIp, vni: makeVni(shortId, localShortId) }],
      });
    }
    const localShortId = this.#shortIds.get(this.#options.localPeer);
    for (const path of this.#paths.values()) {
      const shortId = this.#shortIds.get(path.peer);
      const isKnown = shortId !== undefined && localShortId !== undefined;
      if (isKnown) this.#addWanted(wanted, path, shortId, localShortId);
      this.#reportState(path, isKnown && path.used !== null);
    }
    for (const shortId of new Set([...this.#entries.keys(), ...wanted.keys()])) {
      this.#syncEntry(shortId, wanted.get(shortId) ?? NO_ENTRY, nowMs);
    }
  }

  /**
   * Adds a path's route and allowed senders to `wanted`, which holds the desired contents of the
   * eBPF maps. A route from an earlier connection to the same peer is kept until the new path is in
   * use.
   */
  #addWanted(wanted: Map<number, Entry>, path: Path, shortId: number, localShortId: number): void {
    const { admitted, used } = path;
    const before = wanted.get(shortId) ?? NO_ENTRY;
    const route = used === null ? before.route : { ...used, vni: makeVni(localShortId, shortId) };
    let { pairs } = before;
    if (admitted !== null) {
      const { remoteIp, relays } = admitted;
      pairs = [{ remoteIp, vni: makeVni(shortId, localShortId) }];
      if (relays) pairs = [...pairs, { remoteIp, vni: ANY_VNI }];
    }
    wanted.set(shortId, { route: this.#avoided.has(path.peer) ? null : route, pairs });
    if (used !== null) this.#lingering.delete(shortId);
  }

  #reportState(path: Path, isInUse: boolean): void {
    if (path.reportedInUse === isInUse) return;
    path.reportedInUse = isInUse;
    const { connId } = path;
    if (isInUse) this.#events.push({ type: 'established', connId });
    else
      this.#events.push({
        type: 'held',
        connId,
        reason: 'the short peer ID of this host or its neighbour is not known yet',
      });
  }

  #syncEntry(shortId: number, entry: Entry, nowMs: number): void {
    const { tables } = this.#deps;
    const before = this.#entries.get(shortId) ?? NO_ENTRY;
    // Allow the sender before adding the route, so that its replies are accepted.
    for (const pair of entry.pairs) {
      if (before.pairs.some((other) => isSamePair(pair, other))) continue;
      tables.allow(pair, shortId);
      this.#retired = this.#retired.filter((old) => !isSamePair(old.pair, pair));
    }
    const { route } = entry;
    if (route === null) {
      if (before.route !== null) tables.deleteRoute(shortId);
    } else if (before.route === null || !isSameRoute(route, before.route)) {
      const clamps = route.maxFrameBytes < this.#options.workloadMtu + ETHERNET_HEADER_BYTES;
      tables.setRoute(shortId, { ...route, clamps });
    }
    const gone = before.pairs.filter((pair) => !entry.pairs.some((o) => isSamePair(pair, o)));
    for (const pair of gone) this.#retired.push({ pair, untilMs: nowMs + RETIRE_MS });
    if (entry === NO_ENTRY) this.#entries.delete(shortId);
    else this.#entries.set(shortId, entry);
  }

  #endLingering(isOver: (path: Lingering, shortId: number) => boolean, nowMs: number): void {
    const ended = [...this.#lingering].filter(([shortId, path]) => isOver(path, shortId));
    for (const [shortId] of ended) this.#lingering.delete(shortId);
    if (ended.length > 0) this.#syncMaps(nowMs);
    this.#refuseRetired((_, untilMs) => untilMs <= nowMs);
  }

  #refuseRetired(isOver: (pair: VxlanSender, untilMs: number) => boolean): void {
    const over = this.#retired.filter(({ pair, untilMs }) => isOver(pair, untilMs));
    if (over.length === 0) return;
    this.#retired = this.#retired.filter((old) => !over.includes(old));
    // Two peers at one address share the sender with ANY_VNI, so the other peer may still need it.
    const allowed = [...this.#entries.values()].flatMap(({ pairs }) => pairs);
    for (const { pair } of over) {
      if (!allowed.some((other) => isSamePair(pair, other))) this.#deps.tables.refuse(pair);
    }
  }

  #pollLingering(path: Lingering, shortId: number, nowMs: number): void {
    const now = this.#deps.tables.traffic(shortId);
    const before = path.frames ?? now;
    path.frames = now;
    if (now.framesReceived !== before.framesReceived || !this.#hasRoute(path, shortId)) {
      path.unansweredSinceMs = null;
    } else if (now.framesSent !== before.framesSent) path.unansweredSinceMs ??= nowMs;
  }

  #isReplaced(path: Lingering, shortId: number, nowMs: number): boolean {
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
  #hasRoute(path: Lingering, shortId: number): boolean {
    if (path.peer !== null) return this.#unicast.has(path.peer);
    return [...this.#unicast.keys()].some((peer) => this.#isPeer(peer, path, shortId));
  }

  #isPeer(peer: PeerName, path: Lingering, shortId: number): boolean {
    return path.peer === null ? this.#shortIds.get(peer) === shortId : path.peer === peer;
  }

  #schedulePoll(nowMs: number): void {
    let inMs = this.#lingering.size + this.#retired.length > 0 ? LINGER_CHECK_MS : null;
    if ([...this.#lingering].some(([shortId, path]) => this.#hasRoute(path, shortId))) {
      inMs = COUNTER_POLL_INTERVAL_MS;
    }
    for (const { lifecycle, confirmedMs } of this.#paths.values()) {
      if (lifecycle.state === 'prepared') continue;
      const isNew =
        lifecycle.state === 'probing' &&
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
