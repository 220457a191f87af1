/**
 * Lets a real router's main thread skip ahead in time. Unlike with fast-clock.ts, the router gets
 * the same sequence of timers however busy the machine is, and runs at normal speed between skips.
 * Worker threads, the wall clock and `node:timers/promises` are unaffected.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { TICK_MS } from '../../../lib/core/io/periodic-task.ts';

/** The I/O that a skip waits for, because it would otherwise seem to take seconds. */
const SHORT_IO = ['ProcessWrap', 'FSReqPromise'];
/**
 * Longer timers run in real time. They are deadlines for other processes, which skip nothing: an
 * API server would seem to have missed the end of a watch.
 */
const MAX_SKIPPED_TIMER_MS = 120_000;

/** Replaces the global timers. Returns a function that skips one tick of the periodic checks. */
export function installSkippingClock(): () => Promise<void> {
  const realNow = performance.now.bind(performance);
  const {
    setTimeout: realTimeout,
    setInterval: realInterval,
    clearTimeout: realClear,
  } = globalThis;
  const timers = new Map<unknown, { readonly dueMs: number; readonly fire: () => void }>();
  let skippedMs = 0;
  performance.now = () => realNow() + skippedMs;

  const clear = (timer: Parameters<typeof clearTimeout>[0]): void => {
    timers.delete(timer);
    realClear(timer);
  };
  const createSetter =
    (repeats: boolean) =>
    (run: (...args: unknown[]) => void, ms = 0, ...args: unknown[]): NodeJS.Timeout => {
      const fire = (): void => {
        if (!repeats) clear(timer);
        else if (timers.has(timer))
          timers.set(timer.refresh(), { dueMs: performance.now() + ms, fire });
        run(...args);
      };
      const timer = repeats ? realInterval(fire, ms) : realTimeout(fire, ms);
      if (ms <= MAX_SKIPPED_TIMER_MS) timers.set(timer, { dueMs: performance.now() + ms, fire });
      return timer;
    };
  Object.assign(globalThis, {
    setTimeout: createSetter(false),
    setInterval: createSetter(true),
    clearTimeout: clear,
    clearInterval: clear,
  });

  return async () => {
    skippedMs += TICK_MS;
    for (const [timer, { dueMs, fire }] of [...timers])
      if (timers.has(timer) && dueMs <= performance.now()) fire();
    do await delay(1);
    while (process.getActiveResourcesInfo().some((name) => SHORT_IO.includes(name)));
  };
}
