/**
 * Monitors whether a Weave Net 2 peer is reachable over UDP.
 * Source: spec/weave-net-2/wire-protocol.md 10.1, 10.6.
 *
 * A legacy peer acknowledges the first heartbeat over the control connection, and then considers
 * the path up as long as heartbeats arrive. If the peer goes silent while frames are being sent,
 * MTU probes check the outbound direction. The inbound direction can be checked only through the
 * peer's heartbeats, which come every ten seconds.
 */
import type { SocketAddress, UnderlayPath } from '../../../lib/core/socket-address.ts';
import {
  describeUdpFailure,
  LinkControlMessageType,
  PEER_LIVENESS_CHECK_INTERVAL_MS,
  type ReachabilityAction,
  ReachabilityFrame,
  type ReachabilityMonitor,
  type ReachabilityOptions,
} from '../reachability-monitor.ts';

const FAST_HEARTBEAT_MS = 500;
/**
 * Delays between the first few heartbeats. The delays are short because the peer drops heartbeats
 * until it has accepted the connection.
 */
const FIRST_WAITS_MS = [40, 80, 160];
export const SLOW_HEARTBEAT_INTERVAL_MS = 10_000;
/**
 * A Weave Net 2 peer sends heartbeats rapidly until it receives an acknowledgement. After this many
 * rapid heartbeats in a row, assume that it missed the acknowledgement and send another.
 */
const HEARTBEATS_BEFORE_REACK = 8;
/** Heartbeat timeout. It allows one heartbeat to be lost and the next to arrive late. */
const SILENT_MS = 2.5 * SLOW_HEARTBEAT_INTERVAL_MS;
/**
 * Timeout for a probe acknowledgement. It is long enough to allow for a busy control connection.
 */
const PROBE_TIMEOUT_MS = 1_000;

export class LegacyHeartbeatMonitor implements ReachabilityMonitor {
  readonly #options: ReachabilityOptions;
  #path: UnderlayPath | null;
  /** Whether a datagram has arrived from the peer within the last SILENT_MS. */
  #isInboundWorking = false;
  /** Whether the peer has acknowledged our heartbeats or probes. */
  #isOutboundWorking = false;
  #quickHeartbeats = 0;
  #lastHeardMs = Number.NEGATIVE_INFINITY;
  #heartbeatsSent = 0;
  #heartbeatAtMs: number | null = null;
  /**
   * The time at which the oldest unacknowledged probe was sent, or null if all probes were
   * acknowledged.
   */
  #firstProbeMs: number | null = null;
  #probeAtMs: number | null = null;
  #lastFramesSent = 0;
  #lastDatagramsReceived = 0;
  /**
   * Actions waiting to be returned by `pollAction`. The caller empties the queue after every event.
   */
  readonly #actions: ReachabilityAction[] = [];

  constructor(options: ReachabilityOptions) {
    const { remote, source } = options;
    this.#options = options;
    this.#path = remote.port === 0 ? null : { remote, source };
  }

  get path(): UnderlayPath | null {
    return this.#path;
  }

  get isReachable(): boolean {
    return this.#isInboundWorking && this.#isOutboundWorking;
  }

  get downReason(): string {
    return describeUdpFailure(
      this.#options.remote,
      this.#path,
      this.#isInboundWorking,
      this.#isOutboundWorking,
    );
  }

  start(nowMs: number): void {
    if (this.#path !== null) this.#sendHeartbeat(nowMs);
  }

  handleFrame(frameBytes: number, from: SocketAddress, nowMs: number): void {
    if (frameBytes !== ReachabilityFrame.heartbeat) return;
    const isFirst = this.#path === null;
    if (this.#path?.remote.equals(from) !== true) {
      this.#path = { remote: from, source: this.#options.source };
    }
    if (isFirst) this.#sendHeartbeat(nowMs);
    const isQuick = nowMs < this.#lastHeardMs + 4 * FAST_HEARTBEAT_MS;
    this.#quickHeartbeats = isQuick ? this.#quickHeartbeats + 1 : 0;
    this.#lastHeardMs = nowMs;
    // A Weave Net 2 peer sends no data until its first heartbeat is acknowledged. Later heartbeats
    // are acknowledged only if they keep arriving at the fast retry rate.
    if (this.#isInboundWorking && this.#quickHeartbeats < HEARTBEATS_BEFORE_REACK) return;
    this.#isInboundWorking = true;
    this.#quickHeartbeats = 0;
    const data = new Uint8Array(0);
    this.#actions.push({ type: 'control', subTag: LinkControlMessageType.established, data });
  }

  handleUnexpectedAddress(): void {}

  handleControl(subTag: number, _data: Uint8Array, nowMs: number): void {
    if (subTag === LinkControlMessageType.established) this.#recordAck(nowMs);
    else if (subTag === LinkControlMessageType.mtuVerified && this.#firstProbeMs !== null)
      this.#recordAck(nowMs);
  }

  checkForSilence(nowMs: number): void {
    const { framesSent, datagramsReceived } = this.#options.traffic;
    const hasReceived = datagramsReceived !== this.#lastDatagramsReceived;
    const isSending = framesSent !== this.#lastFramesSent;
    this.#lastFramesSent = framesSent;
    this.#lastDatagramsReceived = datagramsReceived;
    if (hasReceived) this.#lastHeardMs = nowMs;
    else if (this.isReachable && isSending && this.#firstProbeMs === null) this.#sendProbe(nowMs);
  }

  nextTimeoutMs(): number {
    const silentAtMs = this.#isInboundWorking ? this.#lastHeardMs + SILENT_MS : Infinity;
    return Math.min(this.#heartbeatAtMs ?? Infinity, this.#probeAtMs ?? Infinity, silentAtMs);
  }

  handleTimeout(nowMs: number): void {
    if (this.#heartbeatAtMs !== null && nowMs >= this.#heartbeatAtMs) this.#sendHeartbeat(nowMs);
    if (this.#probeAtMs !== null && nowMs >= this.#probeAtMs) this.#sendProbe(nowMs);
    if (this.#isInboundWorking && nowMs >= this.#lastHeardMs + SILENT_MS)
      this.#isInboundWorking = false;
  }

  pollAction(): ReachabilityAction | null {
    return this.#actions.shift() ?? null;
  }

  /** Records that the peer is receiving our datagrams. */
  #recordAck(nowMs: number): void {
    if (!this.#isOutboundWorking) this.#heartbeatAtMs = nowMs + SLOW_HEARTBEAT_INTERVAL_MS;
    this.#isOutboundWorking = true;
    this.#firstProbeMs = null;
    this.#probeAtMs = null;
  }

  #sendProbe(nowMs: number): void {
    this.#firstProbeMs ??= nowMs;
    if (nowMs >= this.#firstProbeMs + PROBE_TIMEOUT_MS) this.#isOutboundWorking = false;
    this.#probeAtMs =
      nowMs + (this.#isOutboundWorking ? PEER_LIVENESS_CHECK_INTERVAL_MS : FAST_HEARTBEAT_MS);
    this.#actions.push({ type: 'test-way' });
  }

  #sendHeartbeat(nowMs: number): void {
    const way = this.#path as UnderlayPath;
    this.#actions.push({ type: 'send-contact', frameBytes: ReachabilityFrame.heartbeat, way });
    const quickMs = FIRST_WAITS_MS[this.#heartbeatsSent] ?? FAST_HEARTBEAT_MS;
    this.#heartbeatsSent += 1;
    this.#heartbeatAtMs = nowMs + (this.#isOutboundWorking ? SLOW_HEARTBEAT_INTERVAL_MS : quickMs);
  }
}
