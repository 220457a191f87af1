/** Counters of the network policy controller, which the status output and the metrics read. */

/**
 * The bucket upper bounds, in seconds, of the enforcement delay histogram. The delay is the time
 * from a cluster change until the kernel accepts the new rules.
 */
export const ENFORCEMENT_DELAY_BUCKETS_SECONDS = [
  0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 10,
] as const;
/**
 * Maximum number of distinct error codes that get their own failure counter. Failures with any
 * further code are counted under `other`. A limit is needed because the codes come from external
 * programs.
 */
const MAX_CODES = 64;
const OTHER_CODE = 'other';

export class NetworkPolicyCounters {
  fullApplies = 0;
  changeApplies = 0;
  repairs = 0;
  lostPackets = 0;
  malformedMessages = 0;
  /** The number of list and watch requests to the API server that have failed. */
  apiFailures = 0;
  /** The number of invalid Kubernetes objects that have been skipped or corrected since startup. */
  objectProblems = 0;
  #delaySum = 0;
  readonly #delays = new Array<number>(ENFORCEMENT_DELAY_BUCKETS_SECONDS.length + 1).fill(0);
  /**
   * The number of nftables failures for each error code. Holds at most MAX_CODES codes, plus
   * `other`.
   */
  readonly #failures = new Map<string, number>();

  addApply(full: boolean, waitedMs: number): void {
    if (full) this.fullApplies += 1;
    else this.changeApplies += 1;
    const seconds = waitedMs / 1000;
    const slot = ENFORCEMENT_DELAY_BUCKETS_SECONDS.findIndex((end) => seconds <= end);
    const index = slot < 0 ? ENFORCEMENT_DELAY_BUCKETS_SECONDS.length : slot;
    this.#delays[index] = (this.#delays[index] ?? 0) + 1;
    this.#delaySum += seconds;
  }

  /** Counts an NFLOG queue overflow or a malformed NFLOG message. */
  addLost(what: 'packets' | 'malformed'): void {
    if (what === 'packets') this.lostPackets += 1;
    else this.malformedMessages += 1;
  }

  addFailure(code: string): void {
    const known = this.#failures.has(code) || this.#failures.size < MAX_CODES;
    const key = known ? code : OTHER_CODE;
    this.#failures.set(key, (this.#failures.get(key) ?? 0) + 1);
  }

  /** Returns the failure counts by error code. */
  failures(): ReadonlyMap<string, number> {
    return this.#failures;
  }

  /**
   * Returns the histogram of the time from a cluster change until its rules were applied. `counts`
   * has one entry for each bucket in ENFORCEMENT_DELAY_BUCKETS_SECONDS, plus a last entry for
   * longer delays. `sum` is in seconds.
   */
  delays(): { readonly counts: readonly number[]; readonly sum: number } {
    return { counts: this.#delays, sum: this.#delaySum };
  }
}
