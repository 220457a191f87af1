/** Counters of the network policy controller, which the status output and the metrics read. */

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
  /** The number of invalid Kubernetes objects that have been skipped or corrected since startup. */
  objectProblems = 0;
  /**
   * The number of nftables failures for each error code. Holds at most MAX_CODES codes, plus
   * `other`.
   */
  readonly #failures = new Map<string, number>();

  countApply(full: boolean): void {
    if (full) this.fullApplies += 1;
    else this.changeApplies += 1;
  }

  /** Counts an NFLOG queue overflow or a malformed NFLOG message. */
  countLost(what: 'packets' | 'malformed'): void {
    if (what === 'packets') this.lostPackets += 1;
    else this.malformedMessages += 1;
  }

  countFailure(code: string): void {
    const known = this.#failures.has(code) || this.#failures.size < MAX_CODES;
    const key = known ? code : OTHER_CODE;
    this.#failures.set(key, (this.#failures.get(key) ?? 0) + 1);
  }

  /** Returns the failure counts by error code. */
  failures(): ReadonlyMap<string, number> {
    return this.#failures;
  }
}
