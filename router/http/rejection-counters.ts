/** Counts rejected API requests by reason. */

/**
 * The reasons for rejecting an API request. The strings are used as metric labels, so they must not
 * change.
 */
export type RejectionReason =
  | 'foreign-origin'
  | 'foreign-host'
  | 'foreign-address'
  | 'not-root'
  | 'not-found'
  | 'method-not-allowed'
  | 'bad-request'
  | 'too-large'
  | 'timeout'
  | 'busy'
  | 'malformed'
  | 'failed';

/** Counts rejected API requests, with one counter for each `RejectionReason`. */
export class ApiRejectionCounters {
  readonly #rejections = new Map<RejectionReason, number>();

  countRejection(reason: RejectionReason): void {
    this.#rejections.set(reason, (this.#rejections.get(reason) ?? 0) + 1);
  }

  /** Returns the number of rejected requests for each reason. */
  rejections(): Readonly<Record<string, number>> {
    return Object.fromEntries(this.#rejections);
  }
}
