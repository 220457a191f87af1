/** Exponential backoff. The caller stores the current delay, and owns the clock and the timer. */

export interface BackoffPolicy {
  readonly firstMs: number;
  readonly maxMs: number;
  /** The ratio of each delay to the previous one. The default is 2. */
  readonly factor?: number;
}

/** Returns the delay that follows `previousMs`. Pass 0 to get the first delay. */
export function nextBackoffMs(
  { firstMs, maxMs, factor = 2 }: BackoffPolicy,
  previousMs: number,
): number {
  return Math.min(Math.max(previousMs * factor, firstMs), maxMs);
}

/**
 * Shortens a delay by up to half, so that hosts that failed together do not retry together.
 * @param random A random number from 0 to 1.
 */
export const withJitter = (delayMs: number, random: number): number => delayMs * (0.5 + random / 2);
