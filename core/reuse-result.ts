/** One result for all who ask within a while. */
import type { Clock } from './clock.js';

/**
 * Work that anybody may ask for, e.g. over the network, and that is the same for all: at most one
 * runs, and its result serves everybody for a while.
 * @param validMs counted from its end. A failure is told to those who wait, and to nobody later.
 */
export function reused<T>(work: () => Promise<T>, validMs: number, clock: Clock): () => Promise<T> {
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
