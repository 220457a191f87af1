/**
 * Measures how late the datagrams of one counter sequence arrive, and so decides how long the
 * resequencer (inbound/resequencer.ts) waits for a missing one. A link that only loses datagrams
 * never waits. The detector times one gap at a time, as TCP once timed one segment per RTT.
 */

/** The longest wait. A datagram that is later than this counts as lost. */
export const MAX_WAIT_MS = 20;
/** The number of late datagrams that starts the waiting. A stray probe on another path must not. */
const LATE_ARRIVALS = 4;
/** How long a late datagram counts. */
const MEMORY_MS = 1000;
/** Covers the resolution of the clock and of the timers. */
const MARGIN_MS = 2;

export class ReorderDetector {
  /** How long to wait for a missing datagram, or 0 if the link keeps datagrams in order. */
  waitMs = 0;
  /** The counter after the highest one so far. */
  #nextCounter = 0;
  /** The missing datagram that is being timed, and since when it is missing. */
  #timedCounter = 0;
  #missingSinceMs = Number.NEGATIVE_INFINITY;
  #lateCount = 0;
  #longestDelayMs = 0;
  #lateAtMs = 0;

  /** @param counter The low 32 bits of an authenticated datagram's counter, as a signed integer. */
  handleDatagram(counter: number, nowMs: number): void {
    if (this.#lateCount > 0 && nowMs - this.#lateAtMs > MEMORY_MS)
      this.waitMs = this.#lateCount = this.#longestDelayMs = 0;
    const skipped = (counter - this.#nextCounter) | 0;
    // A new key starts the counter again.
    if (skipped >= 0 || counter === 0) this.#nextCounter = (counter + 1) | 0;
    if (skipped === 0) return;
    const delayMs = nowMs - this.#missingSinceMs;
    if (skipped > 0 && delayMs > MAX_WAIT_MS) {
      this.#timedCounter = (counter - 1) | 0;
      this.#missingSinceMs = nowMs;
    } else if (counter === this.#timedCounter && delayMs <= MAX_WAIT_MS) {
      this.#missingSinceMs = Number.NEGATIVE_INFINITY;
      // The sender's two sockets swap datagrams within a batch, which says nothing about the path.
      if (delayMs > 0) this.#noteLateArrival(delayMs, nowMs);
    }
  }

  #noteLateArrival(delayMs: number, nowMs: number): void {
    this.#lateAtMs = nowMs;
    this.#lateCount = Math.min(this.#lateCount + 1, LATE_ARRIVALS);
    this.#longestDelayMs = Math.max(this.#longestDelayMs, delayMs);
    if (this.#lateCount === LATE_ARRIVALS)
      this.waitMs = Math.min(MAX_WAIT_MS, 2 * this.#longestDelayMs + MARGIN_MS);
  }
}
