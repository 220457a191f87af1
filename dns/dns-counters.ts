/** Collects DNS server metrics: queries by type and response code, latencies and drops. */

/**
 * Query types that have their own counter. All other types share one counter, so that clients
 * cannot create 65,536 metric series.
 */
const COUNTED_TYPES: ReadonlySet<string> = new Set([
  ...['A', 'AAAA', 'PTR', 'SRV', 'CNAME', 'SOA', 'NS', 'TXT', 'MX', 'DS', 'ANY'],
]);
const OTHER_TYPES = 'other';

/**
 * Upper bounds of the latency histogram buckets, in seconds. Local answers take microseconds, and
 * forwarded queries can take seconds.
 */
export const DNS_LATENCY_BUCKETS_SECONDS: readonly number[] = [
  ...[0.00005, 0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05],
  ...[0.1, 0.25, 0.5, 1, 2.5, 5],
];

export type DnsDropReason =
  | 'short'
  | 'response'
  | 'stranger'
  | 'error-rate'
  | 'flood'
  | 'too-large'
  | 'fault';

export type DnsUpstreamFailure = 'timeout' | 'unreachable' | 'malformed' | 'loop' | 'overload';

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
  readonly #drops: Record<DnsDropReason, number> = {
    short: 0,
    response: 0,
    stranger: 0,
    'error-rate': 0,
    flood: 0,
    'too-large': 0,
    fault: 0,
  };
  readonly #upstreamFailures: Record<DnsUpstreamFailure, number> = {
    timeout: 0,
    unreachable: 0,
    malformed: 0,
    loop: 0,
    overload: 0,
  };
  readonly #durations: number[] = new Array(DNS_LATENCY_BUCKETS_SECONDS.length + 1).fill(
    0,
  ) as number[];
  #durationSumMs = 0;
  #forwarded = 0;

  /** Records an answered query and its latency. */
  answered(type: string, rcode: string, durationMs: number): void {
    const counted = COUNTED_TYPES.has(type) ? type : OTHER_TYPES;
    const key = `${counted} ${rcode}`;
    const count = (this.#queries.get(key)?.count ?? 0) + 1;
    this.#queries.set(key, { type: counted, rcode, count });
    this.#observe(durationMs);
  }

  drop(reason: DnsDropReason): void {
    this.#drops[reason]++;
  }

  upstreamFailed(reason: DnsUpstreamFailure): void {
    this.#upstreamFailures[reason]++;
  }

  forwarded(): void {
    this.#forwarded++;
  }

  #observe(durationMs: number): void {
    this.#durationSumMs += durationMs;
    const seconds = durationMs / 1000;
    let bucket = 0;
    while (
      bucket < DNS_LATENCY_BUCKETS_SECONDS.length &&
      seconds > (DNS_LATENCY_BUCKETS_SECONDS[bucket] ?? 0)
    )
      bucket++;
    (this.#durations[bucket] as number)++;
  }

  read(): DnsCounterSnapshot {
    return {
      queries: [...this.#queries.values()],
      drops: { ...this.#drops },
      upstreamFailures: { ...this.#upstreamFailures },
      durationCounts: [...this.#durations],
      durationSumS: this.#durationSumMs / 1000,
      forwarded: this.#forwarded,
    };
  }
}

export interface DnsCounterSnapshot {
  readonly queries: readonly DnsQueryCount[];
  readonly drops: Readonly<Record<DnsDropReason, number>>;
  readonly upstreamFailures: Readonly<Record<DnsUpstreamFailure, number>>;
  /**
   * Number of queries in each latency bucket of DNS_LATENCY_BUCKETS_SECONDS. The counts are not
   * cumulative. An extra last element counts the queries that exceeded the highest bound.
   */
  readonly durationCounts: readonly number[];
  readonly durationSumS: number;
  readonly forwarded: number;
}
