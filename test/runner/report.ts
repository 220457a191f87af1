/** Describes the results of a run: on the terminal, and in the report of `npm run verify`. */
import { availableParallelism, machine, release } from 'node:os';
import {
  type Attempt,
  decisiveAttempts,
  findRetryObstacle,
  findUnexpectedSkip,
  hasFailed,
  retriedAttempts,
} from './attempts.ts';
import { STAGES } from './plan.ts';
import type { FileResult } from './test-file.ts';

const sum = <T>(items: readonly T[], measure: (item: T) => number): number =>
  items.reduce((total, item) => total + measure(item), 0);
const tableRow = (...cells: (string | number)[]): string => `| ${cells.join(' | ')} |`;
const tableHeader = (...titles: string[]): string =>
  `${tableRow(...titles)}\n|${'---|'.repeat(titles.length)}`;
const bullets = (lines: readonly string[]): string =>
  lines.map((line) => `- ${line}`).join('\n') || 'None.';

function verdictOf(result: FileResult): string {
  if (hasFailed(result)) return 'FAIL';
  return result.skipped.length > 0 ? 'ok (with skips)' : 'ok';
}

/** Returns the line that is printed when a file ends. */
export function describeResult(name: string, result: FileResult): string {
  const times = `${result.seconds.toFixed(1)} s, ${result.cpuSeconds.toFixed(1)} s of CPU time`;
  return `${verdictOf(result)} ${name} (${times})`;
}

function countTests(attempts: readonly Attempt[]) {
  const results = decisiveAttempts(attempts);
  return {
    files: sum(results, ({ job }) => job.files.length),
    passed: sum(results, ({ passed }) => passed),
    failed: sum(results, ({ failed }) => failed.length),
    skipped: sum(results, ({ skipped }) => skipped.length),
    retried: retriedAttempts(attempts).length,
  };
}

/** Returns the time during which any attempt was running, which leaves out interruptions. */
function elapsedSeconds(attempts: readonly Attempt[]): number {
  let totalMs = 0;
  let countedUntilMs = 0;
  for (const { startedAtMs, seconds } of attempts.toSorted(
    (a, b) => a.startedAtMs - b.startedAtMs,
  )) {
    const endMs = Math.max(countedUntilMs, startedAtMs + seconds * 1000);
    totalMs += endMs - Math.max(countedUntilMs, startedAtMs);
    countedUntilMs = endMs;
  }
  return totalMs / 1000;
}

/** Returns one line for each reason for a skip, each retry and each failure. */
export function listExceptions(attempts: readonly Attempt[]): string[] {
  const results = decisiveAttempts(attempts);
  const reasons = results.flatMap(({ skipped }) => skipped).sort();
  const skips = [...new Set(reasons)].map(
    (reason) => `SKIPPED ${reasons.filter((other) => other === reason).length}: ${reason}`,
  );
  const retries = retriedAttempts(attempts).map(
    ({ job, failed, errors }) => `RETRIED ${job.name}: ${[...failed, ...errors].join('; ')}`,
  );
  const failures = results.filter(hasFailed).flatMap((attempt) => {
    const { job, failed, errors, isRetry } = attempt;
    const obstacle = isRetry || job.kind === 'computing' ? null : findRetryObstacle(attempt);
    return [
      ...failed.map((title) => `FAILED ${job.name}: ${title}`),
      ...errors.map((error) => `ERROR in ${job.name}: ${error}`),
      ...(obstacle === null ? [] : [`NOT RETRIED ${job.name}, because ${obstacle}`]),
    ];
  });
  return [...skips, ...retries, ...failures];
}

/** Returns one line for each file that skipped a test which a gate requires. */
export function listIncomplete(attempts: readonly Attempt[]): string[] {
  return decisiveAttempts(attempts).flatMap((attempt) => {
    const reason = findUnexpectedSkip(attempt);
    return reason === undefined ? [] : [`INCOMPLETE ${attempt.job.name}: ${reason}`];
  });
}

export function describeTotals(attempts: readonly Attempt[]): string {
  const { passed, failed, skipped, retried } = countTests(attempts);
  const cpuSeconds = sum(attempts, (attempt) => attempt.cpuSeconds);
  return (
    `${passed + failed + skipped} tests: ${passed} passed, ${failed} failed, ${skipped} skipped, ` +
    `${retried} retried, in ${elapsedSeconds(attempts).toFixed(0)} s ` +
    `(${cpuSeconds.toFixed(0)} s of CPU time)`
  );
}

function stageRow(title: string, attempts: readonly Attempt[]): string {
  const { files, passed, failed, skipped, retried } = countTests(attempts);
  const minutes = (elapsedSeconds(attempts) / 60).toFixed(1);
  return tableRow(title, files, passed, failed, skipped, retried, minutes);
}

/**
 * Returns the report of `npm run verify` as Markdown. scripts/release.ts looks for its first
 * sentence in docs/development/verification.md.
 * @param code What was tested, such as "commit `1a2b3c4`".
 * @param all The files of a complete run.
 */
export function renderReport(
  code: string,
  all: readonly string[],
  attempts: readonly Attempt[],
): string {
  const { files, failed } = countTests(attempts);
  const incomplete = listIncomplete(attempts);
  const tried = new Set(attempts.flatMap(({ job }) => job.files));
  const missing = all.filter((name) => !tried.has(name));
  const isComplete = missing.length === 0 && incomplete.length === 0;
  const verdict = failed > 0 ? 'failed' : isComplete ? 'passed' : 'is incomplete';
  const inStage = (stage: string) => attempts.filter(({ job }) => job.stage === stage);
  const fileRows = attempts
    .toSorted((a, b) => b.seconds - a.seconds)
    .flatMap((attempt) => {
      const { job, seconds, cpuSeconds, isRetry } = attempt;
      const result = `${verdictOf(attempt)}${isRetry ? ' on retry' : ''}`;
      // Files that shared a process have one result, and an equal share of its time.
      const times = [seconds, cpuSeconds].map((time) => (time / job.files.length).toFixed(0));
      return job.files.map((name) => tableRow(name, job.stage, result, ...times));
    });
  return `\`npm run verify\` ${verdict} on ${code}. It ran ${files} of ${all.length} files on Linux ${release()}, ${machine()}, with ${availableParallelism()} cores and Node.js ${process.versions.node}.

${tableHeader('Stage', 'Files', 'Tests passed', 'Failed', 'Skipped', 'Files retried', 'Minutes')}
${STAGES.map((stage) => stageRow(stage, inStage(stage))).join('\n')}
${stageRow('Total', attempts)}

## Skips, retries and failures
${bullets([...listExceptions(attempts), ...incomplete])}

## Versions and totals
${bullets([...new Set(attempts.flatMap(({ evidence }) => evidence))].sort())}

## Files
${tableHeader('File', 'Stage', 'Result', 'Seconds', 'CPU seconds')}
${[...missing.map((name) => tableRow(name, '', 'not run', '', '')), ...fileRows].join('\n')}
`;
}
