/**
 * Rate-limits the flooding of a workload's frames to other hosts. The limit applies to unknown
 * unicast, and to multicast copies for hosts that receive all groups but have not joined the
 * frame's group. Broadcasts are limited at the workload's bridge port
 * (host/firewall/port-security-rules.ts).
 */
import { TokenBucket } from '../../lib/core/rate-limits.ts';

/**
 * Number of token buckets. Source addresses are hashed to buckets, so several addresses may share a
 * bucket.
 */
const BUCKETS = 61;

/** Maximum number of unknown unicast frames per second from one source. */
export const MAX_UNKNOWN_UNICAST_FRAMES_PER_SECOND = 10_000;

/**
 * Maximum number of multicast copies per second from one source to hosts that have not joined the
 * group.
 */
export const MAX_FLOODED_MULTICAST_COPIES_PER_SECOND = 200_000;
/**
 * A flooded multicast frame costs one rate limit token per copy, up to this maximum. The cap lets a
 * workload send 10,000 frames per second even in a network with many hosts.
 */
export const MAX_RATE_LIMIT_TOKENS_PER_FRAME = 20;

export class FloodRateLimiter {
  readonly #framesPerSecond: number;
  /** The token buckets, which are created on first use. */
  readonly #buckets: (TokenBucket | undefined)[] = [];

  /**
   * Creates a limiter in which `perSecond` is both the rate and the burst size for each source
   * address.
   */
  constructor(perSecond: number) {
    this.#framesPerSecond = perSecond;
  }

  allows(sourceMac: number, nowMs: number, count = 1): boolean {
    const at = sourceMac % BUCKETS;
    const options = { capacity: this.#framesPerSecond, refillMs: 1000 / this.#framesPerSecond };
    this.#buckets[at] ??= new TokenBucket(options, nowMs);
    return this.#buckets[at].tryTake(nowMs, count);
  }
}
