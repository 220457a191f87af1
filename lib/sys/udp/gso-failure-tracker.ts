/**
 * Tracks destinations for which UDP GSO (UDP_SEGMENT) fails although single datagrams can be sent.
 * This happens if the route or NIC does not support segmentation. GSO is disabled for such a
 * destination and retried after a while, since routes can change.
 */

import type { Ip } from '../../core/ip.ts';

/** Number of recent GSO failures after which GSO is disabled for a destination. */
const LIMIT = 4;
const RETRY_MS = 60_000;
/**
 * Maximum number of destinations tracked. When the limit is reached, the oldest destination is
 * evicted and GSO is enabled for it again.
 */
const MAX_DESTINATIONS = 64;

interface GsoFailureHistory {
  count: number;
  lastMs: number;
}

export class GsoFailureTracker {
  /**
   * Recent UDP GSO failures, keyed by destination address. Holds at most MAX_DESTINATIONS entries.
   */
  readonly #destinations = new Map<Ip, GsoFailureHistory>();

  /** Whether any destination has a recorded failure. This is false on most hosts. */
  get hasFailures(): boolean {
    return this.#destinations.size > 0;
  }

  recordFailure(destIp: Ip, nowMs: number): void {
    const known = this.#destinations.get(destIp);
    const count = known === undefined || nowMs - known.lastMs >= RETRY_MS ? 0 : known.count;
    // Reinsert the entry, so that the map stays ordered by most recent failure.
    this.#destinations.delete(destIp);
    this.#destinations.set(destIp, { count: count + 1, lastMs: nowMs });
    if (this.#destinations.size <= MAX_DESTINATIONS) return;
    for (const oldest of this.#destinations.keys()) {
      this.#destinations.delete(oldest);
      return;
    }
  }

  /** Returns whether GSO is currently disabled for a destination. */
  isGsoDisabledFor(destIp: Ip, nowMs: number): boolean {
    const known = this.#destinations.get(destIp);
    if (known === undefined) return false;
    if (nowMs - known.lastMs < RETRY_MS) return known.count >= LIMIT;
    this.#destinations.delete(destIp);
    return false;
  }
}
