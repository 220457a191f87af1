/**
 * Passes the durations that tests measure to `npm run bench -- limits`. Tests do not assert on
 * elapsed time, because it depends on the other files that run concurrently.
 */
import { appendFileSync } from 'node:fs';
import type { DurationName } from '../../bench/limits/time-limits.ts';

/** The environment variable with the path of a file that receives one JSON `Duration` per line. */
export const DURATIONS_VARIABLE = 'WEAVE_TEST_DURATIONS';

export interface Duration {
  readonly name: DurationName;
  readonly ms: number;
}

/** Records a duration if the benchmark is running this test, and does nothing otherwise. */
export function reportDuration(name: DurationName, ms: number): void {
  const path = process.env[DURATIONS_VARIABLE];
  if (path !== undefined) appendFileSync(path, `${JSON.stringify({ name, ms })}\n`);
}
