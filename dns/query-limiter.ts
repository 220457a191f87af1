/**
 * Applies access control and per-client rate limits to DNS queries. Clients outside the served
 * networks are refused, because their source addresses may be spoofed for a reflection attack.
 * Queries above a client's rate limit are dropped, so that a DNS flood cannot use up the router's
 * CPU time.
 */

import { LRUCache } from 'lru-cache';
import { TokenBucket } from '../core/token-bucket.js';

/** Maximum number of clients to track. The client that has been silent longest is evicted. */
const MAX_SOURCES = 4096;
/** Per-client query rate limit: a burst of 10,000, then 10,000 per second. */
const QUERY_BURST = 10_000;
const QUERY_REFILL_MS = 0.1;
/** Per-client rate limit for error responses: a burst of 20, then 10 per second. */
const ERROR_BURST = 20;
const ERROR_REFILL_MS = 100;

export type DnsAccessDecision = 'serve' | 'stranger' | 'flood';

interface ClientLimits {
  isServed: boolean;
  readonly queryBucket: TokenBucket;
  /** Rate limiter for error responses, created on the first error. */
  errorBucket: TokenBucket | null;
}

export class DnsQueryLimiter {
  readonly #isServed: (address: string) => boolean;
  /** Rate limiter state by client address. */
  readonly #limitsByClient = new LRUCache<string, ClientLimits>({ max: MAX_SOURCES });

  /**
   * Creates the limiter.
   * @param isServed Returns whether a client address may use the DNS server. A true result is
   *   cached until `clear` is called. A false result is not cached.
   */
  constructor(isServed: (address: string) => boolean) {
    this.#isServed = isServed;
  }

  /** @param isTrusted Whether to serve the client whatever its address is. */
  admit(address: string, nowMs: number, isTrusted = false): DnsAccessDecision {
    const source = this.#limitsOf(address, nowMs);
    // Recheck a client that was refused before, because this host may since have joined the
    // client's network.
    source.isServed ||= isTrusted || this.#isServed(address);
    if (!source.isServed) return 'stranger';
    return source.queryBucket.tryTake(nowMs) ? 'serve' : 'flood';
  }

  /** Returns whether the rate limit allows another error response to the client. */
  allowErrorResponse(address: string, nowMs: number): boolean {
    const source = this.#limitsOf(address, nowMs);
    source.errorBucket ??= new TokenBucket(
      { capacity: ERROR_BURST, refillMs: ERROR_REFILL_MS },
      nowMs,
    );
    return source.errorBucket.tryTake(nowMs);
  }

  /** Clears all per-client state. Call this when the host's addresses change. */
  clear(): void {
    this.#limitsByClient.clear();
  }

  #limitsOf(address: string, nowMs: number): ClientLimits {
    let source = this.#limitsByClient.get(address);
    if (source === undefined) {
      const queryBucket = new TokenBucket(
        { capacity: QUERY_BURST, refillMs: QUERY_REFILL_MS },
        nowMs,
      );
      source = { isServed: false, queryBucket, errorBucket: null };
      this.#limitsByClient.set(address, source);
    }
    return source;
  }
}
