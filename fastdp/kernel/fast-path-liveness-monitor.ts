/**
 * Detects that the kernel fast path to a peer has failed: frames are sent, but nothing comes back.
 *
 *   answered ──frames sent, or a stream ends──▶ asking ──▶ doubted ──▶ dead
 *       ▲────────────── a frame or a probe reply arrives ─────────┘
 *
 * A stalled router does not reply to probes, but its kernel keeps forwarding. Lost probes alone are
 * therefore not enough to declare the path dead. This host must also have sent data frames and
 * received nothing in return.
 */

/** Interval at which both ends poll the kernel's traffic counters. */
export const COUNTER_POLL_INTERVAL_MS = 200;
export const MAX_ROUND_TRIP_MS = 3_000;
/**
 * How long to wait for a reply, in addition to the RTT, before suspecting a path failure. If there
 * is still no reply after a further DEAD_MS, the path is declared dead.
 */
const DOUBT_MS = 300;
const DEAD_MS = 600;
/**
 * Outgoing traffic that lasts at least this long counts as a continuous stream. When such a stream
 * stops, the peer is probed, because a path failure may have stalled the stream.
 */
const STREAM_MS = 2 * COUNTER_POLL_INTERVAL_MS;

export class FastPathLivenessMonitor {
  roundTripMs = MAX_ROUND_TRIP_MS;
  #state: 'answered' | 'asking' | 'doubted' | 'dead' = 'answered';
  #untilMs = 0;
  /** Whether frames have been sent since the last reply. */
  #isAwaitingReply = false;
  /**
   * Start and end times of the latest burst of outgoing traffic, as seen by polling the counters.
   */
  #sendBurstMs = { from: 0, to: Number.NEGATIVE_INFINITY };

  /** Whether the peer should be probed. */
  get isProbing(): boolean {
    return this.#state === 'asking' || this.#state === 'doubted';
  }

  get isDead(): boolean {
    return this.#state === 'dead' && this.#isAwaitingReply;
  }

  /** The deadline for a reply, or null if no reply is expected. */
  get deadlineMs(): number | null {
    return this.isProbing ? this.#untilMs : null;
  }

  /** Updates the state. Call this after each poll of the kernel's traffic counters. */
  handleFrames(hasSent: boolean, hasReceived: boolean, nowMs: number): void {
    const { from, to } = this.#sendBurstMs;
    const hasEnded =
      !hasSent && to - from >= STREAM_MS && nowMs - to >= COUNTER_POLL_INTERVAL_MS / 2;
    if (hasSent) this.#sendBurstMs = { from: nowMs - to > STREAM_MS ? nowMs : from, to: nowMs };
    else if (hasEnded) this.#sendBurstMs = { from: to, to };
    if (hasReceived) {
      this.handleReply();
      return;
    }
    this.#isAwaitingReply ||= hasSent;
    if (this.#state !== 'answered' || !(hasSent || hasEnded)) return;
    this.#state = 'asking';
    this.#untilMs = nowMs + DOUBT_MS + this.roundTripMs;
  }

  handleReply(): void {
    this.#state = 'answered';
    this.#isAwaitingReply = false;
  }

  /**
   * Checks whether the deadline for a reply has passed. After the first missed deadline, the path
   * is suspect and this method returns true. After the second, the path is marked as dead.
   */
  handleTimeout(nowMs: number): boolean {
    if (!this.isProbing || nowMs < this.#untilMs) return false;
    this.#state = this.#state === 'asking' ? 'doubted' : 'dead';
    // Measure the next deadline from now, not from the missed deadline. Otherwise a pause in this
    // process could be mistaken for a failure of the peer.
    this.#untilMs = nowMs + DEAD_MS;
    return this.#state === 'doubted';
  }
}
