/** Coalesces concurrent requests for the same expensive operation. */
import { setTimeout as delay } from 'node:timers/promises';

/**
 * Maximum pause between two runs of the operation. The pause normally equals the duration of the
 * last run, but a very long run was probably waiting for another thread rather than using CPU time.
 */
const MAX_PAUSE_MS = 100;

/**
 * Wraps `work` so that each caller gets a result computed after its call. Callers that arrive
 * during a run share the next run. Each run is followed by a pause of the same length, so a flood
 * of requests uses at most about half of the thread's time.
 */
export function singleFlight<T>(work: () => Promise<T>): () => Promise<T> {
  let running: Promise<unknown> = Promise.resolve();
  let next: Promise<T> | null = null;
  const start = (): Promise<T> => {
    next = null;
    const startedMs = performance.now();
    const run = work();
    const rest = (): Promise<void> => delay(Math.min(performance.now() - startedMs, MAX_PAUSE_MS));
    running = run.catch(() => {}).then(rest);
    return run;
  };
  return () => {
    next ??= running.then(start);
    return next;
  };
}
