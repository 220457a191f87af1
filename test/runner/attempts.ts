/** Decides, from the results so far, which files are retried and whether a run has passed. */
import type { TestJob } from './plan.ts';
import type { FileResult } from './test-file.ts';

/** The maximum number of files that one run retries. More failures than this are not chance. */
const MAX_RETRIES = 3;

/** The reasons for a skip that a fully equipped machine cannot remove. */
export const EXPECTED_SKIPS: readonly string[] = [
  'needs --thorough',
  'needs configurable scheduler time slices (Linux 6.12)',
  'this kernel has no scheduler autogroups',
];

/** One run of a job. */
export interface Attempt extends FileResult {
  readonly job: TestJob;
  readonly isRetry: boolean;
}

export const hasFailed = ({ failed }: FileResult): boolean => failed.length > 0;

export const findUnexpectedSkip = ({ skipped }: FileResult): string | undefined =>
  skipped.find((reason) => !EXPECTED_SKIPS.includes(reason));

/** Returns why a failed attempt must stand, or null if a race in the test could explain it. */
export function findRetryObstacle(attempt: Attempt): string | null {
  const { job, hasCrashed, hasViolation, hasFailedAssertion } = attempt;
  if (job.kind === 'computing') return 'it has no real hosts';
  if (hasCrashed) return 'it crashed or hung';
  if (hasViolation) return 'it found a leak, a duplicate address or a crash';
  return job.checksSafety && hasFailedAssertion ? 'an assertion failed in a @safety file' : null;
}

const findRetry = (attempts: readonly Attempt[], { job }: Attempt): Attempt | undefined =>
  attempts.find((other) => other.isRetry && other.job.name === job.name);

/** Returns the jobs to run a second time, within the run's limit. */
export function chooseRetries(attempts: readonly Attempt[]): TestJob[] {
  const due = attempts
    .filter((attempt) => hasFailed(attempt) && findRetry(attempts, attempt) === undefined)
    .filter((attempt) => findRetryObstacle(attempt) === null);
  const used = attempts.filter(({ isRetry }) => isRetry).length;
  return due.slice(0, Math.max(0, MAX_RETRIES - used)).map(({ job }) => job);
}

/** Returns the attempt that counts for each job. A retry that skipped more tests proves nothing. */
export function decisiveAttempts(attempts: readonly Attempt[]): Attempt[] {
  return attempts
    .filter(({ isRetry }) => !isRetry)
    .map((first) => {
      const retry = findRetry(attempts, first);
      return retry !== undefined && retry.skipped.length <= first.skipped.length ? retry : first;
    });
}

/** Returns the first attempts of the jobs that were retried. */
export const retriedAttempts = (attempts: readonly Attempt[]): Attempt[] =>
  attempts.filter((attempt) => !attempt.isRetry && findRetry(attempts, attempt) !== undefined);
