/** Waits for asynchronous work with a time limit, or together with other callers. */
import { setTimeout as delay } from 'node:timers/promises';

/**
 * Waits until `work` settles or the timeout expires, without cancelling `work`. Unlike a race with
 * a plain delay, it leaves no timer behind that would keep the process alive.
 */
export async function waitAtMost(work: Promise<unknown>, timeoutMs: number): Promise<void> {
  let timer: NodeJS.Timeout | undefined;
  const timeout = new Promise((resolve) => {
    timer = setTimeout(resolve, timeoutMs);
  });
  await Promise.race([work, timeout]).finally(() => clearTimeout(timer));
}

/**
 * Upper limit on the pause between two executions of the wrapped function. The pause normally lasts
 * as long as the previous execution, in order to limit CPU usage. It is capped because a very slow
 * execution was probably waiting for another thread rather than using the CPU.
 */
const MAX_PAUSE_MS = 100;

/**
 * Wraps an expensive function so that concurrent callers share one execution. Callers that arrive
 * while `work` is running wait for the next execution, so they never receive a stale result.
 *
 * After each execution, the wrapper pauses for as long as the execution took, up to MAX_PAUSE_MS.
 * The pause leaves CPU time for other work during a flood of calls.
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
