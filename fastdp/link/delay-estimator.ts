/**
 * Estimates a link's propagation delay, excluding queueing delay. Only propagation delay may affect
 * routing. Queues build up on whichever path carries the traffic, so reacting to queueing delay
 * would make routes oscillate (RFC 9616).
 */
import { GOOD_LINK_COST_MS } from '../../mesh/transport/overlay-transport.ts';

/**
 * The delay estimate is updated only if every RTT sample during CONFIRM_MS differs from the
 * estimate by more than this factor.
 */
const CHANGE_RATIO = 1.3;
const CONFIRM_MS = 5_000;
const CONFIRM_SAMPLES = 8;
/**
 * Upper limit for a delay estimate that is based only on the first RTT sample. The first sample is
 * used immediately, so that a distant host is not mistaken for a low-latency relay when it joins.
 * The limit prevents a single slow sample from diverting traffic away from the link.
 */
const MAX_UNCONFIRMED_MS = 120;
/** The numbers of recent RTT samples used to detect queueing and to calculate jitter. */
const QUEUE_SAMPLES = 5;
const JITTER_SAMPLES = 16;
/**
 * An RTT increase counts as queueing delay only if it exceeds this multiple of the jitter. This
 * distinguishes congestion from a noisy wireless link: a full queue delays consecutive probes by
 * similar amounts, whereas a wireless link delays each probe differently.
 */
const JITTER_RATIO = 3;
/**
 * Jitter is this quantile of the differences between consecutive RTTs. The median of so few samples
 * is often low enough for random delay to look like a queue. A much higher quantile would let a few
 * outliers hide a real queue.
 */
const JITTER_QUANTILE = 0.75;
/** An RTT indicates a queue if it exceeds the idle RTT by this factor plus a margin. */
const QUEUE_RATIO = 1.1;
/**
 * The weight of a new sample in the moving average of the idle link's RTT. Only increases are
 * smoothed; a lower sample takes effect immediately.
 */
const IDLE_GAIN = 1 / 8;

/** Sorts the values in place and returns the given quantile, or 0 if there are none. */
const quantile = (values: number[], fraction: number): number =>
  values.sort((a, b) => a - b)[Math.floor((values.length - 1) * fraction)] ?? 0;

export class DelayEstimator {
  #delayMs = GOOD_LINK_COST_MS;
  #idleRoundTripMs: number | null = null;
  readonly #recentSamplesMs: number[] = [];
  /**
   * A possible change in delay that has not been confirmed yet: a run of consecutive RTT samples
   * that are all well above, or all well below, the current estimate.
   */
  #unconfirmedChange: {
    isRise: boolean;
    sinceMs: number;
    samples: number;
    lowestMs: number;
  } | null = null;

  /** The estimated RTT, excluding queueing delay. It is never less than GOOD_LINK_COST_MS. */
  get delayMs(): number {
    return this.#delayMs;
  }

  /**
   * Whether the link's delay appears to have changed, and more samples are needed to confirm it.
   */
  get isChanging(): boolean {
    return this.#unconfirmedChange !== null;
  }

  /** Returns true if most of the recent probes have waited in a queue for more than `marginMs`. */
  isQueueing(marginMs: number): boolean {
    const recent = this.#recentSamplesMs;
    const differences = recent.slice(1).map((ms, i) => Math.abs(ms - (recent[i] as number)));
    const jitterMs = quantile(differences, JITTER_QUANTILE);
    const medianMs = quantile(recent.slice(-QUEUE_SAMPLES), 0.5);
    const queueMs = medianMs - (this.#idleRoundTripMs ?? Infinity) * QUEUE_RATIO;
    return queueMs > Math.max(marginMs, JITTER_RATIO * jitterMs);
  }

  /**
   * Adds an RTT sample. A sample taken under load may include queueing delay, so it can lower the
   * estimate of the idle link's RTT but never raise it.
   */
  addSample(roundTripMs: number, isLoaded: boolean, nowMs: number): void {
    if (this.#recentSamplesMs.push(roundTripMs) > JITTER_SAMPLES) this.#recentSamplesMs.shift();
    const idleMs = Math.min(this.#idleRoundTripMs ?? Infinity, roundTripMs);
    this.#idleRoundTripMs = isLoaded ? idleMs : idleMs + (roundTripMs - idleMs) * IDLE_GAIN;
    // Under load, the sample may include queueing delay, so use `idleMs` instead. If the link has
    // never been idle, `idleMs` is the lowest RTT seen so far.
    const sampleMs = Math.max(isLoaded ? idleMs : roundTripMs, GOOD_LINK_COST_MS);
    const isRise = sampleMs > this.#delayMs * CHANGE_RATIO;
    if (!isRise && sampleMs * CHANGE_RATIO >= this.#delayMs) {
      this.#unconfirmedChange = null;
      return;
    }
    if (this.#recentSamplesMs.length === 1)
      this.#delayMs = Math.min(Math.round(sampleMs), MAX_UNCONFIRMED_MS);
    if (this.#unconfirmedChange?.isRise !== isRise) {
      this.#unconfirmedChange = { isRise, sinceMs: nowMs, samples: 0, lowestMs: sampleMs };
    }
    const change = this.#unconfirmedChange;
    change.samples += 1;
    change.lowestMs = Math.min(change.lowestMs, sampleMs);
    if (change.samples < CONFIRM_SAMPLES || nowMs < change.sinceMs + CONFIRM_MS) return;
    this.#delayMs = Math.round(change.lowestMs);
    this.#idleRoundTripMs = Math.min(change.lowestMs, roundTripMs);
    this.#unconfirmedChange = null;
  }
}
