/** Limits the rate of requests from a client: token buckets, and the key of a client's bucket. */
import { isIpv6, networkOf, parseEndpoint } from './ip.ts';

interface TokenBucketOptions {
  readonly capacity: number;
  /** Time in milliseconds to refill one token. */
  readonly refillMs: number;
}

/**
 * The token count at which the bucket is considered to hold one full token. The value is slightly
 * below 1 to allow for floating-point rounding errors. Without this tolerance, `tryTake` could fail
 * when it is called at exactly the time that `nextTokenMs` returned.
 */
const FULL_TOKEN_THRESHOLD = 1 - 1e-9;

/** A token bucket driven by the caller's clock. */
export class TokenBucket {
  readonly #options: TokenBucketOptions;
  #tokens: number;
  #updatedMs: number;

  constructor(options: TokenBucketOptions, nowMs: number) {
    this.#options = options;
    this.#tokens = options.capacity;
    this.#updatedMs = nowMs;
  }

  /**
   * Takes `count` tokens and returns true, or takes no tokens and returns false if too few are
   * available.
   */
  tryTake(nowMs: number, count = 1): boolean {
    this.#refill(nowMs);
    if (this.#tokens < count * FULL_TOKEN_THRESHOLD) return false;
    this.#tokens -= count;
    return true;
  }

  /** Puts tokens back into the bucket, without exceeding its capacity. */
  refund(count = 1): void {
    this.#tokens = Math.min(this.#options.capacity, this.#tokens + count);
  }

  /** Returns the time at which a token will be available, or `nowMs` if one is available now. */
  nextTokenMs(nowMs: number): number {
    this.#refill(nowMs);
    return this.#tokens >= FULL_TOKEN_THRESHOLD
      ? nowMs
      : nowMs + (1 - this.#tokens) * this.#options.refillMs;
  }

  #refill(nowMs: number): void {
    const gained = Math.max(0, nowMs - this.#updatedMs) / this.#options.refillMs;
    this.#tokens = Math.min(this.#options.capacity, this.#tokens + gained);
    this.#updatedMs = Math.max(this.#updatedMs, nowMs);
  }
}

/**
 * Returns the rate limiting key for a source: its IPv4 address, or its IPv6 /64 prefix. One host or
 * customer usually controls a whole /64.
 */
export function computeRateLimitKey(remoteAddr: string): string {
  const ip = parseEndpoint(remoteAddr)?.ip ?? null;
  if (ip === null || !isIpv6(ip)) return ip ?? remoteAddr;
  return networkOf({ address: ip, prefixLength: 64 }).address;
}
