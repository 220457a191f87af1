/**
 * Tests whether datagrams sent with UDP GSO (UDP_SEGMENT) reach the neighbour. Some kernels, NICs
 * and hypervisors silently send them with wrong lengths or checksums. Heartbeats are sent
 * individually and still arrive, but TCP throughput collapses.
 *
 *   idle ──large datagrams are sent──▶ grouped ──all arrive──▶ idle, for TRUST_MS
 *                                       ▲   │ the same position in the batch is always lost
 *                                       │   ▼
 *                                repeat └─ singly ──also lossy──▶ idle: ordinary packet loss
 *                                           │ only batches lost probes, ROUNDS times in a row
 *                                           ▼
 *                                        broken
 */

/** Number of equal-sized probes in a test batch. */
export const GSO_PROBE_COUNT = 8;
/** Size of each probe, small enough to fit any common path MTU. */
export const GSO_PROBE_BYTES = 1000;
/**
 * The sequence number at which UDP GSO test probes start. RTT probes use the same field and count
 * up from 1, so this high value keeps the two kinds apart.
 */
export const FIRST_GSO_PROBE_NUMBER = 0x8000_0000;
const ALL = 2 ** GSO_PROBE_COUNT - 1;
/**
 * UDP GSO is considered broken after this many consecutive test batches have each lost a probe at
 * the same position in the batch. At 10% random packet loss, this gives a false positive about once
 * a century.
 */
const ROUNDS = 6;
const ANSWER_MS = 500;
const TRUST_MS = 10 * 60_000;
const RETRY_MS = 10_000;

export interface GsoProbeBatch {
  readonly firstProbeNumber: number;
  /** Whether to send the probes as one UDP GSO batch. */
  readonly usesGso: boolean;
}

export class UdpGsoLossDetector {
  #state: 'idle' | 'grouped' | 'singly' | 'broken' = 'idle';
  #hasLargeTraffic = false;
  #firstProbeNumber = FIRST_GSO_PROBE_NUMBER;
  /**
   * A bitmask of the replies to the latest batch of probes. Bit N is set if probe N got a reply.
   */
  #replyBitmask = 0;
  #failedRounds = 0;
  /**
   * A bitmask of the probes that were lost in every test batch so far. Bit N stands for the probe
   * at position N in a batch.
   */
  #alwaysLostBitmask = ALL;
  /**
   * If a test is running, this is the deadline for its replies. Otherwise it is the earliest time
   * at which the next test may start.
   */
  #timeoutAtMs = 0;

  /**
   * Records that a large datagram was sent. The test runs only on links that carry large datagrams.
   */
  noteLargeTraffic(): void {
    this.#hasLargeTraffic = true;
  }

  get isGsoBroken(): boolean {
    return this.#state === 'broken';
  }

  handleReply(number: number): void {
    const index = number - this.#firstProbeNumber;
    if (index < 0 || index >= GSO_PROBE_COUNT) return;
    this.#replyBitmask |= 1 << index;
    if (this.#replyBitmask === ALL && this.#isAwaitingReplies) this.#timeoutAtMs = 0;
  }

  /**
   * Returns the deadline for probe replies, or null if no test is running. No timer is needed to
   * start a test, because the test can wait until `handleTimeout` is called for another reason.
   */
  nextTimeoutMs(): number {
    return this.#isAwaitingReplies ? this.#timeoutAtMs : Infinity;
  }

  /** Advances the test. Returns the probes to send now, or null if there are none. */
  handleTimeout(nowMs: number): GsoProbeBatch | null {
    if (nowMs < this.#timeoutAtMs || this.#state === 'broken') return null;
    const isComplete = this.#replyBitmask === ALL;
    if (this.#state === 'idle') {
      if (!this.#hasLargeTraffic) return null;
      this.#failedRounds = 0;
      this.#alwaysLostBitmask = ALL;
      return this.#send('grouped', nowMs);
    }
    if (this.#state === 'grouped') {
      if (isComplete) return this.#idleUntil(nowMs + TRUST_MS);
      this.#alwaysLostBitmask &= ~this.#replyBitmask;
      return this.#alwaysLostBitmask === 0
        ? this.#idleUntil(nowMs + RETRY_MS)
        : this.#send('singly', nowMs);
    }
    if (!isComplete) return this.#idleUntil(nowMs + RETRY_MS);
    this.#failedRounds += 1;
    if (this.#failedRounds < ROUNDS) return this.#send('grouped', nowMs);
    this.#state = 'broken';
    return null;
  }

  get #isAwaitingReplies(): boolean {
    return this.#state === 'grouped' || this.#state === 'singly';
  }

  #send(state: 'grouped' | 'singly', nowMs: number): GsoProbeBatch {
    this.#state = state;
    this.#timeoutAtMs = nowMs + ANSWER_MS;
    this.#replyBitmask = 0;
    const next = this.#firstProbeNumber + GSO_PROBE_COUNT;
    this.#firstProbeNumber = next + GSO_PROBE_COUNT < 2 ** 32 ? next : FIRST_GSO_PROBE_NUMBER;
    return { firstProbeNumber: this.#firstProbeNumber, usesGso: state === 'grouped' };
  }

  #idleUntil(untilMs: number): null {
    this.#state = 'idle';
    this.#hasLargeTraffic = false;
    this.#timeoutAtMs = untilMs;
    return null;
  }
}
