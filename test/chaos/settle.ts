/** Repeats checks until all of them hold together. */
import { setTimeout as delay } from 'node:timers/promises';
import type { Check, Violation } from './violation.ts';

const RETRY_INTERVAL_MS = 200;

/** Lists checks that run concurrently, once all earlier stages of the same round have passed. */
export type Stage = () => readonly Check[];

/** The last attempt that failed. */
export interface Setback {
  /** When the attempt began, counted from the start of the first round. */
  readonly atMs: number;
  readonly violations: readonly Violation[];
  /** Whether the time had run out, so that no round passed. */
  readonly isFinal: boolean;
}

/**
 * Runs rounds of all stages until one round passes without a failure. After a failure, only the
 * failing checks are repeated until they pass, and then a new round starts.
 * @param limitMs Returns the time after which a violation is final.
 * @param isReported Returns false for a violation that does not count as a failure.
 * @returns Null if the first round passed.
 */
export async function settle(
  stages: readonly Stage[],
  limitMs: (violation: Violation) => number,
  isReported: (violation: Violation) => boolean,
): Promise<Setback | null> {
  const startedMs = performance.now();
  let setback: Setback | null = null;
  let failing: readonly Check[] = [];
  for (let next = 0; next < stages.length;) {
    const atMs = performance.now() - startedMs;
    const isRetry = failing.length > 0;
    const checks = isRetry ? failing : (stages[next]?.() ?? []);
    const results = await Promise.all(checks.map((check) => check()));
    failing = checks.filter((_, index) => results[index]?.some(isReported));
    if (failing.length === 0) {
      next = isRetry ? 0 : next + 1;
      continue;
    }
    const violations = results.flat().filter(isReported);
    setback = { atMs, violations, isFinal: violations.some((found) => atMs > limitMs(found)) };
    if (setback.isFinal) break;
    await delay(RETRY_INTERVAL_MS + atMs / 10);
  }
  return setback;
}
