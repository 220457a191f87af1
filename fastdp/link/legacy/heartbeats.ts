/**
 * Monitors whether a Weave Net 2 peer is reachable over UDP.
 * Source: docs/reference/wire-protocol.md 10.1, 10.6.
 *
 * A legacy peer acknowledges the first heartbeat over the control connection, and then considers
 * the path up as long as heartbeats arrive. If the peer goes silent while frames are being sent,
 * MTU probes check the outbound direction. The inbound direction can be checked only through the
 * peer's heartbeats, which come every ten seconds.
 */
import { earliestTimeout, type Timeout } from '../../../core/clock.js';
import type { SocketAddress, UnderlayPath } from '../../../core/socket-address.js';
import {
  ControlTag,
  describeUdpFailure,
  type ReachabilityAction,
  ReachabilityFrame,
  type ReachabilityMonitor,
  type ReachabilityOptions,
  SILENCE_CHECK_MS,
} from '../contact-interface.js';

const FAST_HEARTBEAT_MS = 500;
/**
 * Delays after the first few heartbeats. They are short because the peer may not have accepted the
 * connection yet.
 */
const FIRST_WAITS_MS = [40, 80, 160];
export const SLOW_HEARTBEAT_MS = 10_000;
/** Number of rapid heartbeats that indicates that the peer missed our acknowledgement. */
const HEARTBEATS_BEFORE_REACK = 8;
/** Heartbeat timeout, which tolerates one lost heartbeat and a late second one. */
const SILENT_MS = 2.5 * SLOW_HEARTBEAT_MS;
/** Timeout for a probe acknowledgement, which allows for a busy control connection. */
const PROBE_TIMEOUT_MS = 1_000;

export class LegacyHeartbeats implements ReachabilityMonitor {
  readonly #options: ReachabilityOptions;
  #way: UnderlayPath | null;
  /** Whether the peer has been heard from within SILENT_MS. */
  #hearsPeer = false;
  /** Whether the peer has acknowledged our heartbeats or probes. */
  #peerHears = false;
  #quickHeartbeats = 0;
  #lastHeardMs = Number.NEGATIVE_INFINITY;
  #heartbeatsSent = 0;
  #heartbeatAtMs: number | null = null;
  /** When the oldest unacknowledged probe was sent, or null if there is none. */
  #firstProbeMs: number | null = null;
  #probeAtMs: number | null = null;
  #framesSent = 0;
  #received = 0;
  /** Pending actions. BOUNDED, because the caller drains them after every input. */
  readonly #actions: ReachabilityAction[] = [];

  constructor(options: ReachabilityOptions) {
    const { remote, source } = options;
    this.#options = options;
    this.#way = remote.port === 0 ? null : { remote, source };
  }

  get way(): UnderlayPath | null {
    return this.#way;
  }

  get works(): boolean {
    return this.#hearsPeer && this.#peerHears;
  }

  get fault(): string {
    return describeUdpFailure(this.#options.remote, this.#way, this.#hearsPeer, this.#peerHears);
  }

  start(nowMs: number): void {
    if (this.#way !== null) this.#sendHeartbeat(nowMs);
  }

  handleFrame(frameBytes: number, from: SocketAddress, nowMs: number): void {
    if (frameBytes !== ReachabilityFrame.heartbeat) return;
    const isFirst = this.#way === null;
    if (this.#way?.remote.equals(from) !== true) {
      this.#way = { remote: from, source: this.#options.source };
    }
    if (isFirst) this.#sendHeartbeat(nowMs);
    const isQuick = nowMs < this.#lastHeardMs + 4 * FAST_HEARTBEAT_MS;
    this.#quickHeartbeats = isQuick ? this.#quickHeartbeats + 1 : 0;
    this.#lastHeardMs = nowMs;
    // Acknowledge again if the peer keeps retrying, because it sends no frames until it gets an
    // acknowledgement.
    if (this.#hearsPeer && this.#quickHeartbeats < HEARTBEATS_BEFORE_REACK) return;
    this.#hearsPeer = true;
    this.#quickHeartbeats = 0;
    const data = new Uint8Array(0);
    this.#actions.push({ type: 'control', subTag: ControlTag.established, data });
  }

  handleOtherPort(): void {}

  handleControl(subTag: number, _data: Uint8Array, nowMs: number): void {
    if (subTag === ControlTag.established) this.#recordAck(nowMs);
    else if (subTag === ControlTag.mtuVerified && this.#firstProbeMs !== null)
      this.#recordAck(nowMs);
  }

  watch(nowMs: number): void {
    const { framesSent, datagramsReceived } = this.#options.traffic;
    const hears = datagramsReceived !== this.#received;
    const isSending = framesSent !== this.#framesSent;
    this.#framesSent = framesSent;
    this.#received = datagramsReceived;
    if (hears) this.#lastHeardMs = nowMs;
    else if (this.works && isSending && this.#firstProbeMs === null) this.#sendProbe(nowMs);
  }

  nextTimeout(): Timeout | null {
    const silentAtMs = this.#hearsPeer ? this.#lastHeardMs + SILENT_MS : null;
    let next = timeoutAt(this.#heartbeatAtMs, 'heartbeat');
    next = earliestTimeout(next, timeoutAt(this.#probeAtMs, 'path-probe'));
    return earliestTimeout(next, timeoutAt(silentAtMs, 'heartbeat-overdue'));
  }

  handleTimeout(nowMs: number): void {
    if (this.#heartbeatAtMs !== null && nowMs >= this.#heartbeatAtMs) this.#sendHeartbeat(nowMs);
    if (this.#probeAtMs !== null && nowMs >= this.#probeAtMs) this.#sendProbe(nowMs);
    if (this.#hearsPeer && nowMs >= this.#lastHeardMs + SILENT_MS) this.#hearsPeer = false;
  }

  pollAction(): ReachabilityAction | null {
    return this.#actions.shift() ?? null;
  }

  /** Records that the peer is receiving our datagrams. */
  #recordAck(nowMs: number): void {
    if (!this.#peerHears) this.#heartbeatAtMs = nowMs + SLOW_HEARTBEAT_MS;
    this.#peerHears = true;
    this.#firstProbeMs = null;
    this.#probeAtMs = null;
  }

  #sendProbe(nowMs: number): void {
    this.#firstProbeMs ??= nowMs;
    if (nowMs >= this.#firstProbeMs + PROBE_TIMEOUT_MS) this.#peerHears = false;
    this.#probeAtMs = nowMs + (this.#peerHears ? SILENCE_CHECK_MS : FAST_HEARTBEAT_MS);
    this.#actions.push({ type: 'test-way' });
  }

  #sendHeartbeat(nowMs: number): void {
    const way = this.#way as UnderlayPath;
    this.#actions.push({ type: 'send-contact', frameBytes: ReachabilityFrame.heartbeat, way });
    const quickMs = FIRST_WAITS_MS[this.#heartbeatsSent] ?? FAST_HEARTBEAT_MS;
    this.#heartbeatsSent += 1;
    this.#heartbeatAtMs = nowMs + (this.#peerHears ? SLOW_HEARTBEAT_MS : quickMs);
  }
}

function timeoutAt(atMs: number | null, reason: string): Timeout | null {
  return atMs === null ? null : { atMs, reason };
}
