/**
 * The sans-IO state machine for the link to one neighbour. It tracks reachability and path MTU, and
 * handles the related control messages. The data plane feeds it input and performs the actions
 * returned by `pollAction`.
 * Source: spec/weave-net-2/wire-protocol.md 10.1, 10.6, 10.7, 9.4.
 *
 *   prepared ──confirm──▶ probing ──both directions work──▶ established
 *                         │   ▲────── either direction fails ──────┘
 *                         └──────── 60 s timeout ──────▶ failed
 *
 * These states describe the UDP path. While the link sends its datagrams over TCP instead
 * (tcp-fallback.ts), it keeps probing UDP, reports itself as established and does not time out.
 * If TCP is forced, the link stays in `probing` but sends nothing over UDP.
 *
 * Unlike in Weave Net 2, send errors do not close the connection: a restarting neighbour briefly
 * causes ECONNREFUSED, and a route may briefly be missing. Only a heartbeat timeout closes the
 * connection.
 */
import type { Family } from '../../lib/core/ip.ts';
import { MAX_DATAGRAM_BYTES } from '../../lib/core/limits.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import type { SocketAddress, UnderlayPath } from '../../lib/core/socket-address.ts';
import type { DataCipher, TransportAttributes } from '../../mesh/transport/overlay-transport.ts';
import { FRAGMENTATION_TEST_FRAME_BYTES, tunnelOverheadBytes } from '../packet/datagram-layout.ts';
import { LegacyHeartbeatMonitor } from './legacy/heartbeat-monitor.ts';
import { PathMtuDiscovery } from './path-mtu-discovery.ts';
import {
  LinkControlMessageType,
  PEER_LIVENESS_CHECK_INTERVAL_MS,
  type ReachabilityAction,
  type ReachabilityMonitor,
  type ReachabilityOptions,
} from './reachability-monitor.ts';
import { TCP_PATH, TcpFallback, UDP_DISABLED } from './tcp-fallback.ts';
import { UdpPathSelector } from './udp-path-selector.ts';

const HEARTBEAT_TIMEOUT_MS = 60_000;
/**
 * Delay before reporting that a link is not coming up. A working path is established well within
 * this time, even during startup.
 */
export const LINK_DOWN_REPORT_DELAY_MS = 10_000;
/** Interval between fragmentation probes while frames are flowing. */
const FRAGMENTATION_TEST_INTERVAL_MS = 5 * 60_000;
/**
 * Number of MTU probes from one peer that this host acknowledges in a burst. The limit allows for
 * several batches of probes: Weave Net 3 sends up to 35 at a time, and Weave Net 2 sends 8.
 */
const PROBE_ACK_BURST = 64;
const PROBE_ACK_REFILL_MS = 10;
/**
 * Number of bytes by which a fragmentation probe exceeds the MTU, so that it is split into two
 * fragments.
 */
const FRAGMENTED_BYTES = 100;
/** The overlay MTU over TCP, where only the maximum size of a datagram limits a frame. */
const TCP_MTU = 65_000;

export type LinkLifecycleState = 'prepared' | 'probing' | 'established' | 'failed';

export type LinkAction =
  | ReachabilityAction
  /** Sends a probe frame filled with zeros. */
  | { readonly type: 'send-test'; readonly frameBytes: number; readonly df: boolean }
  /**
   * Tests whether IP fragments reach a Weave Net 3 peer. The probe is larger than the MTU, has no
   * DF bit, and contains FRAGMENTATION_PROBE_MARKER.
   */
  | { readonly type: 'test-fragments'; readonly frameBytes: number }
  /** `udpFault` is set if datagrams travel over TCP, and says why. */
  | { readonly type: 'established'; readonly udpFault?: string }
  /** Reports that the path is down in at least one direction. The link keeps probing. */
  | { readonly type: 'held'; readonly reason: string }
  | {
      readonly type: 'attributes';
      readonly attributes: TransportAttributes;
      /** Path MTU of the underlay, in bytes. It is absent for a link over TCP. */
      readonly pathMtu?: number;
    }
  | { readonly type: 'failed'; readonly code: string; readonly reason: string };

export interface LinkLifecycleOptions extends ReachabilityOptions {
  /** The connection UID that heartbeats must contain. */
  readonly connectionUid: bigint;
  readonly cipher: DataCipher;
  /** Whether the neighbour runs Weave Net 3. */
  readonly isV3Peer: boolean;
  /**
   * Whether the link may use only the remote IP address of the TCP connection. Heartbeats and path
   * probes from any other address are then rejected.
   */
  readonly isRemoteIpPinned?: boolean;
  /** Whether the link may send its datagrams over the TCP session if UDP does not work. */
  readonly hasTcpFallback?: boolean;
}

export class LinkLifecycle {
  readonly #options: LinkLifecycleOptions;
  readonly #uidHigh: number;
  readonly #uidLow: number;
  #reachability: ReachabilityMonitor;
  readonly #pmtu: PathMtuDiscovery;
  readonly #tcpFallback: TcpFallback | null;
  /** Whether TCP is needed and working. */
  #isTcpInUse = false;
  /** Whether frames are sent over TCP. A forced link sends them even while TCP is stalled. */
  #isOverTcp = false;
  #family: Family;
  #state: LinkLifecycleState = 'prepared';
  #reportDownAtMs: number | null = null;
  /** The last reported reason for the link being down. */
  #downReason = '';
  #isKernelFragmentationTrusted = false;
  #needsFragmentationTest = false;
  #failAtMs: number | null = null;
  #fragmentationTestAtMs: number | null = null;
  /**
   * The value of the link's `framesSent` counter at the time of the last fragmentation probe. It is
   * used to skip probes on an idle link.
   */
  #framesSentAtLastProbe = 0;
  /** The last reported overlay MTU, or 0 before the first report. */
  #reportedMtu = 0;
  #probeAckLimit: TokenBucket | null = null;
  /**
   * Actions waiting to be returned by `pollAction`. The caller empties the queue after every event.
   */
  readonly #actions: LinkAction[] = [];

  constructor(options: LinkLifecycleOptions) {
    const { connectionUid, cipher, remote, isV3Peer } = options;
    this.#options = options;
    this.#uidHigh = Number(connectionUid >> 32n);
    this.#uidLow = Number(connectionUid & 0xffff_ffffn);
    this.#reachability = isV3Peer
      ? new UdpPathSelector(options)
      : new LegacyHeartbeatMonitor(options);
    this.#tcpFallback =
      options.hasTcpFallback === true
        ? new TcpFallback(options.traffic, (action) => this.#actions.push(action))
        : null;
    const { family } = remote;
    this.#family = family;
    this.#pmtu = new PathMtuDiscovery({
      family,
      overheadBytes: tunnelOverheadBytes(cipher, family),
    });
  }

  get state(): LinkLifecycleState {
    return this.#state;
  }

  /** The path for frames, which is `TCP_PATH` or `udpPath`. If it is null, nothing can be sent. */
  get sendPath(): UnderlayPath | null {
    return this.#isOverTcp ? TCP_PATH : this.#reachability.path;
  }

  get isOverTcp(): boolean {
    return this.#isOverTcp;
  }

  /** The current UDP path, or null while the neighbour's port is unknown. */
  get udpPath(): UnderlayPath | null {
    return this.#reachability.path;
  }

  get mtu(): number {
    return this.#isOverTcp ? TCP_MTU : this.#pmtu.mtu;
  }

  get isMtuKnown(): boolean {
    return this.#isOverTcp || this.#pmtu.isMtuKnown;
  }

  get maxPayloadBytes(): number {
    return this.#isOverTcp ? MAX_DATAGRAM_BYTES : this.#pmtu.maxPayloadBytes;
  }

  /**
   * Whether the peer has confirmed that IP fragments arrive, so that the kernel may fragment large
   * datagrams.
   */
  get isKernelFragmentationTrusted(): boolean {
    return this.#isKernelFragmentationTrusted;
  }

  /**
   * Whether the kernel would fragment a datagram even though it fits the path MTU. This happens
   * over IPv6, where datagrams that allow fragmentation are split to the 1,280-byte minimum MTU.
   */
  get kernelFragmentsBelowMtu(): boolean {
    return this.#family === 6 && this.#pmtu.isMtuKnown;
  }

  get uidHigh(): number {
    return this.#uidHigh;
  }

  get uidLow(): number {
    return this.#uidLow;
  }

  /** Starts heartbeats. Call this once the connection has been added to the mesh topology. */
  confirm(nowMs: number): void {
    if (this.#state !== 'prepared') return;
    this.#state = 'probing';
    this.#reportDownAtMs = nowMs + LINK_DOWN_REPORT_DELAY_MS;
    this.#startDeadline(nowMs);
    this.#probeAckLimit = new TokenBucket(
      { capacity: PROBE_ACK_BURST, refillMs: PROBE_ACK_REFILL_MS },
      nowMs,
    );
    this.#reachability.start(nowMs);
    this.#tcpFallback?.start(nowMs);
    this.#collectActions(nowMs);
  }

  /** Moves the link's frames to TCP for a while, even though its probes pass over UDP. */
  suspendUdp(durationMs: number, nowMs: number): void {
    if (this.#isLive()) this.#tcpFallback?.suspendUdp(durationMs, nowMs);
  }

  /** Moves the link's frames to TCP permanently, and stops probing UDP. */
  forceTcp(nowMs: number): void {
    if (this.#tcpFallback === null || !this.#isLive()) return;
    this.#reachability = UDP_DISABLED;
    this.#state = 'probing';
    this.#tcpFallback.force();
    this.#setOverTcp(true, nowMs);
  }

  /**
   * Handles a heartbeat, path probe or reply. Returns false if it has the wrong
   * connection UID or comes from a disallowed address.
   */
  handleReachabilityFrame(
    frameBytes: number,
    uidHigh: number,
    uidLow: number,
    from: SocketAddress,
    nowMs: number,
    token = 0,
  ): boolean {
    if (uidHigh !== this.#uidHigh || uidLow !== this.#uidLow) return false;
    if (!this.#mayUse(from)) return false;
    if (!this.#isLive()) return true;
    if (this.#failAtMs !== null) this.#failAtMs = nowMs + HEARTBEAT_TIMEOUT_MS;
    this.#reachability.handleFrame(frameBytes, from, nowMs, token);
    this.#collectActions(nowMs);
    return true;
  }

  /** Handles a datagram whose source is not the remote address of the current path. */
  handleUnexpectedAddress(from: SocketAddress, nowMs: number): void {
    if (!this.#isLive() || !this.#mayUse(from)) return;
    this.#reachability.handleUnexpectedAddress(from, nowMs);
    this.#collectActions(nowMs);
  }

  handleRejectedSource(nowMs: number): void {
    if (!this.#isLive()) return;
    this.#reachability.handleRejectedSource?.(nowMs);
    this.#collectActions(nowMs);
  }

  /** Acknowledges a fragmentation probe. Returns false if the peer has exceeded the rate limit. */
  handleFragmentationTest(nowMs: number): boolean {
    return this.#acknowledgeProbe(LinkControlMessageType.fragmentationReceived, [], nowMs);
  }

  /**
   * Acknowledges an MTU probe. Returns false if the peer has exceeded the rate limit.
   * @param mtu Length of the probe without its Ethernet header, from 1 to 65,521.
   */
  handleMtuProbe(mtu: number, nowMs: number): boolean {
    // Never acknowledge an MTU of 0, which would crash path MTU discovery in Weave Net 2.
    if (mtu === 0) return true;
    return this.#acknowledgeProbe(LinkControlMessageType.mtuVerified, [mtu >>> 8, mtu], nowMs);
  }

  /**
   * Handles a control message from the neighbour. The payload is untrusted, and unknown tags are
   * ignored.
   */
  handleControl(subTag: number, data: Uint8Array, nowMs: number): void {
    if (!this.#isLive()) return;
    if (subTag === LinkControlMessageType.fragmentationReceived) {
      if (this.#fragmentationTestAtMs !== null) this.#isKernelFragmentationTrusted = true;
    } else if (subTag === LinkControlMessageType.mtuVerified && data.length >= 2) {
      const mtu = ((data[0] as number) << 8) | (data[1] as number);
      if (mtu !== 0) this.#pmtu.handleProbeAck(mtu, nowMs);
    }
    this.#reachability.handleControl(subTag, data, nowMs);
    this.#tcpFallback?.handleControl(subTag, data, nowMs);
    this.#collectActions(nowMs);
  }

  /** Records that a datagram arrived over TCP. Returns false if this link does not accept any. */
  handleTcpDatagram(nowMs: number): boolean {
    this.#tcpFallback?.handleDatagrams(nowMs);
    return this.#tcpFallback !== null;
  }

  /** Handles EMSGSIZE from sending a datagram with the DF bit. */
  handleTooBig(pathMtuBytes: number, nowMs: number): void {
    if (!this.#isLive()) return;
    this.#pmtu.handleTooBig(pathMtuBytes, nowMs);
    this.#collectActions(nowMs);
  }

  setOtherAddresses(addresses: readonly SocketAddress[], nowMs: number): void {
    if (!this.#isLive() || this.#options.isRemoteIpPinned === true) return;
    this.#reachability.setOtherAddresses?.(addresses);
    this.#collectActions(nowMs);
  }

  /** Rechecks reachability and the path MTU after a suspected path failure. */
  probeNow(nowMs: number, isTcpLost?: boolean): void {
    this.#tcpFallback?.probeNow(nowMs);
    if (this.#state !== 'established') return;
    this.#reachability.probeNow?.(nowMs);
    // MTU probes are acknowledged over TCP.
    if (isTcpLost) this.#reachability.sendMoveNotices?.();
    else this.#pmtu.probeNow(nowMs);
    this.#collectActions(nowMs);
  }

  /**
   * Records that a large datagram was sent, so that the path MTU is verified soon. This only sets a
   * flag, so it can be called for every datagram.
   */
  noteLargeTraffic(): void {
    this.#pmtu.noteLargeTraffic();
  }

  /**
   * Checks whether the neighbour has gone silent. Call this every PEER_LIVENESS_CHECK_INTERVAL_MS
   * while any link carries frames.
   */
  checkForSilence(nowMs: number): void {
    this.#tcpFallback?.checkForSilence(nowMs);
    if (this.#state !== 'established') return;
    this.#pmtu.skipRoundsUntil(nowMs - PEER_LIVENESS_CHECK_INTERVAL_MS);
    this.#reachability.checkForSilence(nowMs);
    this.#collectActions(nowMs);
  }

  nextTimeoutMs(): number {
    if (!this.#isLive()) return Infinity;
    return Math.min(
      this.#pmtu.nextTimeoutMs(),
      this.#reachability.nextTimeoutMs(),
      this.#tcpFallback?.nextTimeoutMs() ?? Infinity,
      this.#fragmentationTestAtMs ?? Infinity,
      this.#reportDownAtMs ?? Infinity,
      this.#failAtMs ?? Infinity,
    );
  }

  handleTimeout(nowMs: number): void {
    if (!this.#isLive()) return;
    if (this.#failAtMs !== null && nowMs >= this.#failAtMs) {
      this.#state = 'failed';
      const reason = `${this.#reachability.downReason} (tried for ${HEARTBEAT_TIMEOUT_MS / 1000} s)`;
      this.#actions.push({ type: 'failed', code: 'heartbeat-timeout', reason });
      return;
    }
    this.#reachability.handleTimeout(nowMs);
    this.#tcpFallback?.handleTimeout(nowMs);
    if (this.#reportDownAtMs !== null && nowMs >= this.#reportDownAtMs) this.#reportDown(nowMs);
    if (this.#fragmentationTestAtMs !== null && nowMs >= this.#fragmentationTestAtMs) {
      this.#testFragmentation(nowMs);
    }
    this.#pmtu.handleTimeout(nowMs);
    this.#collectActions(nowMs);
  }

  pollAction(): LinkAction | null {
    return this.#actions.shift() ?? null;
  }

  #mayUse(address: SocketAddress): boolean {
    const { remote, isV3Peer, isRemoteIpPinned } = this.#options;
    if (isRemoteIpPinned === true) return address.hasSameIp(remote);
    return isV3Peer || address.family === remote.family;
  }

  #isLive(): boolean {
    return this.#state === 'probing' || this.#state === 'established';
  }

  #establish(nowMs: number): void {
    this.#state = 'established';
    this.#reportDownAtMs = null;
    // Cancel the heartbeat timeout for Weave Net 3 peers, because they do not send periodic
    // heartbeats.
    if (this.#options.isV3Peer) this.#failAtMs = null;
    this.#downReason = '';
    this.#tcpFallback?.handleUdpUp();
    if (!this.#isTcpInUse) this.#actions.push({ type: 'established' });
    if (!this.#options.isV3Peer) this.#sendFragmentationTest(nowMs);
    this.#pmtu.start(nowMs);
    // The path may have changed during an outage, so verify its MTU.
    this.#pmtu.handlePathChange(nowMs);
  }

  /** Returns to probing after the path has failed in at least one direction. */
  #returnToProbing(nowMs: number): void {
    this.#state = 'probing';
    this.#tcpFallback?.handleUdpDown(nowMs);
    this.#startDeadline(nowMs);
    this.#reportDown(nowMs);
  }

  #startDeadline(nowMs: number): void {
    if (!this.#options.isOptional && !this.#isTcpInUse)
      this.#failAtMs ??= nowMs + HEARTBEAT_TIMEOUT_MS;
  }

  #reportDown(nowMs: number): void {
    this.#reportDownAtMs = nowMs + LINK_DOWN_REPORT_DELAY_MS;
    const reason = this.#reachability.downReason;
    if (reason === this.#downReason) return;
    this.#downReason = reason;
    this.#actions.push(
      this.#isTcpInUse ? { type: 'established', udpFault: reason } : { type: 'held', reason },
    );
  }

  /** Moves the link's frames to TCP or back to UDP, and reports the resulting state. */
  #setOverTcp(isOverTcp: boolean, nowMs: number): void {
    this.#isTcpInUse = isOverTcp;
    this.#isOverTcp = isOverTcp || this.#reachability === UDP_DISABLED;
    this.#failAtMs = null;
    this.#downReason = '';
    if (this.isMtuKnown) {
      const attributes = buildStatusAttributes(this.#options.cipher, this.mtu);
      this.#actions.push({ type: 'attributes', attributes });
    }
    if (this.#state === 'established') {
      const udpFault = this.#reachability.downReason;
      this.#actions.push({ type: 'established', ...(isOverTcp && { udpFault }) });
      return;
    }
    this.#startDeadline(nowMs);
    this.#reportDown(nowMs);
  }

  /**
   * Repeats the fragmentation probe, unless the previous probe succeeded and no frames have been
   * sent since then.
   */
  #testFragmentation(nowMs: number): void {
    const { framesSent } = this.#options.traffic;
    if (framesSent === this.#framesSentAtLastProbe && this.#isKernelFragmentationTrusted) {
      this.#fragmentationTestAtMs = nowMs + FRAGMENTATION_TEST_INTERVAL_MS;
    } else this.#sendFragmentationTest(nowMs);
  }

  /**
   * Tests fragmentation again after an MTU change, because the kernel may still use the old MTU and
   * produce fragments that are too large. The probe waits until the MTU search has ended. A probe
   * that is sized for an interim MTU may fit the path, so its acknowledgement would prove nothing.
   * @param changedMtu The new MTU, or 0 if it has not changed.
   */
  #retestFragmentation(changedMtu: number, nowMs: number): void {
    if (changedMtu !== 0 && (this.#options.isV3Peer || changedMtu < this.#reportedMtu)) {
      this.#needsFragmentationTest = true;
      this.#isKernelFragmentationTrusted = false;
      this.#fragmentationTestAtMs = null;
    }
    if (!this.#needsFragmentationTest || this.#pmtu.state === 'sweep') return;
    this.#needsFragmentationTest = false;
    this.#sendFragmentationTest(nowMs);
  }

  /**
   * Sends a fragmentation probe. Kernel fragmentation is not used until the probe is acknowledged,
   * in case the path drops fragments.
   */
  #sendFragmentationTest(nowMs: number): void {
    this.#framesSentAtLastProbe = this.#options.traffic.framesSent;
    this.#isKernelFragmentationTrusted = false;
    this.#fragmentationTestAtMs = nowMs + FRAGMENTATION_TEST_INTERVAL_MS;
    const { isV3Peer } = this.#options;
    const frameBytes = Math.min(this.#pmtu.mtu + FRAGMENTED_BYTES, FRAGMENTATION_TEST_FRAME_BYTES);
    this.#actions.push(
      isV3Peer
        ? { type: 'test-fragments', frameBytes }
        : { type: 'send-test', frameBytes: FRAGMENTATION_TEST_FRAME_BYTES, df: false },
    );
  }

  /** Acknowledges a probe, unless the peer has exceeded the rate limit. */
  #acknowledgeProbe(subTag: number, data: readonly number[], nowMs: number): boolean {
    if (!this.#isLive()) return true;
    if (this.#probeAckLimit?.tryTake(nowMs) !== true) return false;
    this.#actions.push({ type: 'control', subTag, data: Uint8Array.from(data) });
    return true;
  }

  /**
   * Collects the pending output of the reachability monitor and path MTU discovery, and updates the
   * link state.
   */
  #collectActions(nowMs: number): void {
    const reachability = this.#reachability;
    for (let next = reachability.pollAction(); next !== null; next = reachability.pollAction()) {
      this.#actions.push(next);
      if (next.type === 'moved') this.#pmtu.probeNow(nowMs);
    }
    const { cipher } = this.#options;
    const family = reachability.path?.remote.family ?? this.#family;
    if (family !== this.#family) {
      this.#family = family;
      this.#pmtu.setFamily(family, tunnelOverheadBytes(cipher, family), nowMs);
    }
    if (reachability.isReachable !== (this.#state === 'established')) {
      if (reachability.isReachable) this.#establish(nowMs);
      else this.#returnToProbing(nowMs);
    }
    const isOverTcp = this.#tcpFallback?.isInUse === true;
    if (isOverTcp !== this.#isTcpInUse) this.#setOverTcp(isOverTcp, nowMs);
    for (let bytes = this.#pmtu.pollProbeSize(); bytes !== 0; bytes = this.#pmtu.pollProbeSize()) {
      this.#actions.push({ type: 'send-test', frameBytes: bytes, df: true });
    }
    const mtu = this.#pmtu.pollMtuChange();
    this.#retestFragmentation(mtu, nowMs);
    if (mtu === 0 || reachability === UDP_DISABLED) return;
    this.#reportedMtu = mtu;
    this.#actions.push({
      type: 'attributes',
      attributes: buildStatusAttributes(cipher, mtu),
      pathMtu: mtu + tunnelOverheadBytes(cipher, family),
    });
  }
}

/** Returns the link's status attributes, using the same names and values as Weave Net 2. */
function buildStatusAttributes(cipher: DataCipher, mtu: number): TransportAttributes {
  if (cipher === 'none') return { mtu };
  return cipher === 'nacl' ? { encrypted: true, mtu } : { cipher, encrypted: true, mtu };
}
