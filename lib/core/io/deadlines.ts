/** Makes a deadline a fact, so that a function which has waited for one runs again. */
import type { Clock } from '../clock.ts';
import { announce, dependOn } from '../facts.ts';
import { outsideRequests } from './commit-barrier.ts';

/** Deadlines are rounded up to this, so that close ones share a timer. */
const STEP_MS = 50;
/** A distant deadline is looked at this often, because it may come from the wall clock. */
const MAX_WAIT_MS = 60_000;

const timersByClock = new WeakMap<Clock, Map<number, NodeJS.Timeout>>();

const roundUp = (ms: number, stepMs: number): number => Math.ceil(ms / stepMs) * stepMs;

/** @param atMs A time of `clock.nowMs`. It may be infinite. */
export function hasPassed(clock: Clock, atMs: number): boolean {
  const nowMs = clock.nowMs();
  if (nowMs >= atMs) return true;
  if (atMs !== Infinity) dependOnTime(clock, nowMs, atMs);
  return false;
}

/** Makes the running function run again after a delay, or after a minute if that is sooner. */
export function runAgainAfter(clock: Clock, delayMs: number): void {
  const nowMs = clock.nowMs();
  dependOnTime(clock, nowMs, nowMs + delayMs);
}

function dependOnTime(clock: Clock, nowMs: number, atMs: number): void {
  const wakeAtMs = Math.min(roundUp(atMs, STEP_MS), roundUp(nowMs + 1, MAX_WAIT_MS));
  const timers = timersByClock.getOrInsertComputed(clock, () => new Map());
  const wake = (): void => {
    timers.delete(wakeAtMs);
    announce(clock, wakeAtMs);
  };
  timers.getOrInsertComputed(wakeAtMs, () =>
    outsideRequests(() => setTimeout(wake, wakeAtMs - nowMs).unref()),
  );
  dependOn(clock, wakeAtMs);
}

/**
 * Wraps a function for `Scheduler.follow`, so that it runs `delayMs` after the first change. It then
 * handles all changes of that time together, and no request waits for it.
 */
export function afterDelay(clock: Clock, delayMs: number, run: () => void): () => void {
  let dueMs: number | null = null;
  return () => {
    dueMs ??= clock.nowMs() + delayMs;
    if (!hasPassed(clock, dueMs)) return;
    run();
    dueMs = null;
  };
}
