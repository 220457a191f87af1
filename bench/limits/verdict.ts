/** Compares the durations that a test file reported with their limits. */
import type { Duration } from '../../test/support/durations.ts';
import { TIME_LIMITS, type TimeLimit } from './time-limits.ts';

export interface LimitResult extends TimeLimit {
  readonly name: string;
  readonly file: string;
  readonly samples: number;
  /** The longest reported duration, or null if the file reported none. */
  readonly worstMs: number | null;
  readonly verdict: 'OK' | 'EXCEEDED' | 'NOT MEASURED';
}

/** Returns a result for each limit that `file` must measure. */
export function judgeDurations(file: string, durations: readonly Duration[]): LimitResult[] {
  return Object.entries(TIME_LIMITS)
    .filter(([, { files }]) => files.includes(file))
    .map(([name, limit]) => {
      const valuesMs = durations.filter((it) => it.name === name).map(({ ms }) => ms);
      const result = { ...limit, name, file, samples: valuesMs.length };
      if (valuesMs.length === 0) return { ...result, worstMs: null, verdict: 'NOT MEASURED' };
      const worstMs = Math.max(...valuesMs);
      return { ...result, worstMs, verdict: worstMs <= limit.limitMs ? 'OK' : 'EXCEEDED' };
    });
}
