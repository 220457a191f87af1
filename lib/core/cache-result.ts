/** Caches the result of an asynchronous operation for a limited time. */
import type { Clock } from './clock.js';

/**
 * Wraps the asynchronous function `work` with a cache. Callers that arrive while `work` is running
 * share its result. Later callers get the same result until it expires. Failures are not cached.
 * @param validMs How long a result stays valid, measured from when `work` finished.
 */
export function cacheResult<T>(
  work: () => Promise<T>,
  validMs: number,
  clock: Clock,
): () => Promise<T> {
  let last: Promise<T> | null = null;
  let validUntilMs = 0;
  return () => {
    if (last !== null && clock.nowMs() < validUntilMs) return last;
    const now = work();
    last = now;
    validUntilMs = Number.POSITIVE_INFINITY;
    now.then(
      () => {
        validUntilMs = clock.nowMs() + validMs;
      },
      () => {
        validUntilMs = 0;
      },
    );
    return now;
  };
}
