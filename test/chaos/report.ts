/** Formats the results of the chaos test. */
import { OPERATIONS } from './operations.ts';
import type { RunResult } from './run-scenario.ts';
import { formatSafetyNotice } from './violation.ts';

const MAX_VIOLATIONS_SHOWN = 6;

/** @param path The scenario's file. */
export function formatFailure(path: string, { steps, commands, violations }: RunResult): string {
  const shown = violations.slice(0, MAX_VIOLATIONS_SHOWN);
  return [
    ...formatSafetyNotice(violations),
    `${path} fails after ${steps.length} steps.`,
    ...shown.map(({ kind, subject, detail }) => {
      return `VIOLATION ${kind}: ${subject}: ${detail.replaceAll('\n', '\n    | ')}`;
    }),
    ...(violations.length > shown.length ? [`… and ${violations.length - shown.length} more`] : []),
    "To reproduce it by hand, paste these commands into 'npm run chaos -- --shell':",
    '',
    ...commands.map((command) => `    ${command}`),
    '',
    `To run it again: npm run chaos -- --replay ${path}`,
    '',
  ].join('\n');
}

/**
 * Counts the steps, the pasted fixes, and the pairs of different operations that occurred in the
 * same scenario.
 * @param elapsedMs The time that all runs took together, including their setup.
 */
export function formatCoverage(results: readonly RunResult[], elapsedMs: number): string {
  const runs = results.map(({ steps }) => steps);
  const countFixes = (kind: keyof RunResult['fixes']): number =>
    results.reduce((sum, { fixes }) => sum + fixes[kind], 0);
  const used = runs.map((steps) => [...new Set(steps.map(({ operation }) => operation))]);
  const pairs = new Set(
    used.flatMap((names) => names.flatMap((a) => names.flatMap((b) => (a < b ? `${a} ${b}` : [])))),
  );
  const count = Object.keys(OPERATIONS).length;
  const possible = (count * (count - 1)) / 2;
  const steps = runs.flat().length;
  const rate = Math.round((steps * 3_600_000) / elapsedMs);
  return (
    `${runs.length} scenarios, ${steps} steps (${rate} per hour), ` +
    `${new Set(used.flat()).size} of ${count} operations, ` +
    `${pairs.size} of ${possible} pairs of operations (${Math.round((100 * pairs.size) / possible)}%), ` +
    `${countFixes('pasted')} fixes pasted, ${countFixes('skipped')} skipped`
  );
}
