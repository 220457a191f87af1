/**
 * Applies access control to DNS queries, and limits each client's error responses. Clients outside
 * the served networks are refused, because their source addresses may be spoofed for a reflection
 * attack.
 */

import { LRUCache } from 'lru-cache';
import { TokenBucket } from '../lib/core/rate-limits.ts';

/** Maximum number of clients to track. The client that has been silent longest is evicted. */
const MAX_SOURCES = 4096;
/** Per-client rate limit for error responses: a burst of 20, then 10 per second. */
const ERROR_BURST = 20;
const ERROR_REFILL_MS = 100;

interface ClientLimits {
  isServed: boolean;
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

  isServed(address: string): boolean {
    const source = this.#limitsOf(address);
    // Recheck a client that was refused before, because this host may since have joined the
    // client's network.
    source.isServed ||= this.#isServed(address);
    return source.isServed;
  }

  /** Returns whether the rate limit allows another error response to the client. */
  allowErrorResponse(address: string, nowMs: number): boolean {
    const source = this.#limitsOf(address);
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

  #limitsOf(address: string): ClientLimits {
    let source = this.#limitsByClient.get(address);
    if (source === undefined) {
      source = { isServed: false, errorBucket: null };
      this.#limitsByClient.set(address, source);
    }
    return source;
  }
}
