/**
 * Separates a link's propagation delay from its queueing delay. Only propagation delay may affect
 * routes: queues follow the traffic, so routing around them oscillates (RFC 9616).
 */
import { GOOD_LINK_COST_MS } from '../../mesh/overlay.js';

/** The estimate changes only if all samples differ from it by this factor for CONFIRM_MS. */
const CHANGE_RATIO = 1.3;
const CONFIRM_MS = 5_000;
const CONFIRM_SAMPLES = 8;
/**
 * Upper limit for an estimate that is based only on the first sample. That sample applies
 * immediately, so that a distant host does not look like a fast relay when it joins. The limit
 * ensures that one slow sample cannot cause the link to be avoided.
 */
const MAX_UNCONFIRMED_MS = 120;
/** Number of recent samples from which a queue is detected, and from which jitter is calculated. */
const QUEUE_SAMPLES = 5;
const JITTER_SAMPLES = 16;
/**
 * A rise in RTT of up to this multiple of the jitter is not a queue. A queue that overflows delays
 * consecutive probes by similar amounts, whereas a wireless link delays each probe differently.
 */
const JITTER_RATIO = 3;
/** An RTT indicates a queue if it exceeds the idle RTT by this factor plus a margin. */
const QUEUE_RATIO = 1.1;
/** Weight of a new sample when the idle RTT rises. */
const IDLE_GAIN = 1 / 8;

/** Sorts the values in place and returns their median, or 0 if there are none. */
const median = (values: number[]): number =>
  values.sort((a, b) => a - b)[(values.length - 1) >> 1] ?? 0;

export class DelayEstimator {
  #delayMs = GOOD_LINK_COST_MS;
  #idleMs: number | null = null;
  readonly #recent: number[] = [];
  /** The current series of samples that are all above, or all below, the estimate. */
  #change: { isRise: boolean; sinceMs: number; samples: number; lowestMs: number } | null = null;

  /** The RTT without queueing delay, but at least GOOD_LINK_COST_MS. */
  get delayMs(): number {
    return this.#delayMs;
  }

  /** Whether more samples are needed to confirm a change. */
  get isChanging(): boolean {
    return this.#change !== null;
  }

  /** Returns true if most of the recent probes have waited in a queue for more than `marginMs`. */
  isQueueing(marginMs: number): boolean {
    const recent = this.#recent;
    const jitterMs = median(recent.slice(1).map((ms, i) => Math.abs(ms - (recent[i] as number))));
    const queueMs = median(recent.slice(-QUEUE_SAMPLES)) - (this.#idleMs ?? Infinity) * QUEUE_RATIO;
    return queueMs > Math.max(marginMs, JITTER_RATIO * jitterMs);
  }

  /**
   * Adds an RTT sample. Under load, a sample may include queueing delay, so it can only lower the
   * idle RTT.
   */
  add(roundTripMs: number, isLoaded: boolean, nowMs: number): void {
    if (this.#recent.push(roundTripMs) > JITTER_SAMPLES) this.#recent.shift();
    const idleMs = Math.min(this.#idleMs ?? Infinity, roundTripMs);
    this.#idleMs = isLoaded ? idleMs : idleMs + (roundTripMs - idleMs) * IDLE_GAIN;
    // Under load, use the idle RTT in place of the sample. A link that has been busy since it came
    // up then still gets an estimate.
    const sampleMs = Math.max(isLoaded ? idleMs : roundTripMs, GOOD_LINK_COST_MS);
    const isRise = sampleMs > this.#delayMs * CHANGE_RATIO;
    if (!isRise && sampleMs * CHANGE_RATIO >= this.#delayMs) {
      this.#change = null;
      return;
    }
    if (this.#recent.length === 1)
      this.#delayMs = Math.min(Math.round(sampleMs), MAX_UNCONFIRMED_MS);
    if (this.#change?.isRise !== isRise) {
      this.#change = { isRise, sinceMs: nowMs, samples: 0, lowestMs: sampleMs };
    }
    const change = this.#change;
    change.samples += 1;
    change.lowestMs = Math.min(change.lowestMs, sampleMs);
    if (change.samples < CONFIRM_SAMPLES || nowMs < change.sinceMs + CONFIRM_MS) return;
    this.#delayMs = Math.round(change.lowestMs);
    this.#idleMs = Math.min(change.lowestMs, roundTripMs);
    this.#change = null;
  }
}
