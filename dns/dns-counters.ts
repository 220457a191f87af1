/** Collects DNS server metrics: queries by type and response code, and drops. */

import type { DropReasonAt } from '../lib/core/drop-causes.ts';

/**
 * Query types that have their own counter. All other types share one counter, so that clients
 * cannot create 65,536 metric series.
 */
const COUNTED_TYPES: ReadonlySet<string> = new Set([
  ...['A', 'AAAA', 'PTR', 'SRV', 'CNAME', 'SOA', 'NS', 'TXT', 'MX', 'DS', 'ANY'],
]);
const OTHER_TYPES = 'other';

export type DnsCounterSnapshot = ReturnType<DnsCounters['snapshot']>;
export type DnsDropReason = keyof DnsCounterSnapshot['drops'];
export type DnsUpstreamFailure = keyof DnsCounterSnapshot['upstreamFailures'];

export interface DnsQueryCount {
  readonly type: string;
  readonly rcode: string;
  readonly count: number;
}

export class DnsCounters {
  /**
   * Query counts, keyed by query type and response code. The map stays small, because rare query
   * types share one key and there are only 24 response codes.
   */
  readonly #queries = new Map<string, DnsQueryCount>();
  readonly #drops = {
    short: 0,
    response: 0,
    stranger: 0,
    'error-rate': 0,
    flood: 0,
    'too-large': 0,
    fault: 0,
  } satisfies Record<DropReasonAt<'dns'>, number>;
  readonly #upstreamFailures = {
    timeout: 0,
    unreachable: 0,
    malformed: 0,
    loop: 0,
    overload: 0,
  };
  #forwardedCount = 0;

  /** Records an answered query. */
  countAnswer(type: string, rcode: string): void {
    const counted = COUNTED_TYPES.has(type) ? type : OTHER_TYPES;
    const key = `${counted} ${rcode}`;
    const count = (this.#queries.get(key)?.count ?? 0) + 1;
    this.#queries.set(key, { type: counted, rcode, count });
  }

  countDrop(reason: DnsDropReason): void {
    this.#drops[reason]++;
  }

  countUpstreamFailure(reason: DnsUpstreamFailure): void {
    this.#upstreamFailures[reason]++;
  }

  countForwarded(): void {
    this.#forwardedCount++;
  }

  snapshot() {
    return {
      queries: [...this.#queries.values()],
      drops: { ...this.#drops },
      upstreamFailures: { ...this.#upstreamFailures },
      forwarded: this.#forwardedCount,
    };
  }
}
