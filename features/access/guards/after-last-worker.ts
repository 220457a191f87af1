/**
 * The guards of the data plane are off in a network without workers. A worker's removal is known
 * before its link has closed, and before every relay refuses it, so they must outlast that moment.
 */
import type { Clock } from '../../../lib/core/clock.ts';
import { derive, type Fact } from '../../../lib/core/facts.ts';
import { hasPassed } from '../../../lib/core/io/deadlines.ts';

/** Far longer than a removal takes to reach the relays. Guards don't hinder the remaining hosts. */
export const GUARD_AFTER_LAST_WORKER_MS = 120_000;

/** Returns whether a guard is needed. A follower must read it, so that it sees each worker. */
export function deriveNeedsGuard(clock: Clock, hasWorkers: () => boolean): Fact<boolean> {
  let untilMs = -Infinity;
  return derive(() => {
    const soonestMs = clock.nowMs() + GUARD_AFTER_LAST_WORKER_MS;
    untilMs = hasWorkers() ? Infinity : Math.min(untilMs, soonestMs);
    return !hasPassed(clock, untilMs);
  });
}
