/** One run for all who ask while the one before goes on. */
import { setTimeout as delay } from 'node:timers/promises';

/** Work that waits for others, such as a busy data plane, doesn't keep this thread busy. */
const MAX_REST_MS = 100;

/**
 * For what anybody may ask for, and what must be as new as the question. Those who ask while the
 * work is done share the next run, and as long as the last one took, everything else has its turn:
 * any number of questions takes about half of the thread's time.
 */
export function singleFlight<T>(work: () => Promise<T>): () => Promise<T> {
  let running: Promise<unknown> = Promise.resolve();
  let next: Promise<T> | null = null;
  const start = (): Promise<T> => {
    next = null;
    const startedMs = performance.now();
    const run = work();
    const rest = (): Promise<void> => delay(Math.min(performance.now() - startedMs, MAX_REST_MS));
    running = run.catch(() => {}).then(rest);
    return run;
  };
  return () => {
    next ??= running.then(start);
    return next;
  };
}
