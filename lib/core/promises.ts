/** Orders and shares asynchronous work. The helpers that need timers are in io/waiting.ts. */
import type { Clock } from './clock.ts';

/**
 * Runs asynchronous tasks with the same key sequentially. Tasks with different keys run
 * concurrently.
 */
export class SerialQueue {
  /**
   * The most recently queued task for each key. The size of the map is limited by the number of
   * running and waiting tasks.
   */
  readonly #lastTaskByKey = new Map<string, Promise<unknown>>();

  /** Runs `work` when all earlier work for `key` has succeeded or failed. */
  async run<T>(key: string, work: () => Promise<T>): Promise<T> {
    const before = this.#lastTaskByKey.get(key) ?? Promise.resolve();
    const call = before.then(work, work);
    this.#lastTaskByKey.set(key, call);
    try {
      return await call;
    } finally {
      if (this.#lastTaskByKey.get(key) === call) this.#lastTaskByKey.delete(key);
    }
  }
}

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
