#!/usr/bin/env node
/**
 * Selects test files, runs them concurrently with Node's test runner, and prints a summary. `npm
 * test -- --help` lists the arguments.
 */
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { type Attempt, chooseRetries, decisiveAttempts, hasFailed } from './runner/attempts.ts';
import { explore } from './runner/explore.ts';
import { Checkout } from './runner/inputs.ts';
import { isolation } from './runner/isolation.ts';
import { planJobs, STAGES, selectFiles, type TestJob } from './runner/plan.ts';
import { buildSharedTools, lint, provideTools } from './runner/prepare.ts';
import {
  describeResult,
  describeTotals,
  listExceptions,
  listIncomplete,
  renderReport,
} from './runner/report.ts';
import { runConcurrently } from './runner/run-concurrently.ts';
import { GROUPS, parseRunOptions, type RunOptions, UsageError } from './runner/run-options.ts';
import { SavedResults } from './runner/saved-results.ts';
import { sharedProcessSource } from './runner/shared-process.ts';
import { type FileResult, prepareTestProcesses, runTestFile } from './runner/test-file.ts';
import { testArguments, testPath } from './runner/test-names.ts';
import { readToolVersions } from './runner/tool-versions.ts';
import { CURRENT_DOCKER } from './support/lab/docker-engines.ts';
import { UNDERLAY_VARIABLE } from './support/lab/underlay.ts';
import { IN_KERNEL_VARIABLE, THOROUGH_VARIABLE } from './support/thoroughness.ts';
import { TOOL_CACHE } from './support/tool-cache.ts';
import { projectRoot } from './support/vectors.ts';

const ISOLATION_NOTES = {
  root: '',
  'user-namespace': ', in a user namespace',
  none: ', without network namespaces (they need the ip tool, and root or user namespaces)',
};
/** Variables that would make a gate check less, or something else, than it claims. */
const NARROWING_VARIABLES = [
  /^(SIM|IPAM)_|^(UPDATE_GOLDEN|CONFORMANCE_TESTS|PODMAN_CONTAINERS|WRONG_SETTINGS)$/,
  /^(DEBIAN_RELEASE|KUBERNETES_VERSION|DOCKER_ENGINE|SEED_OFFSET)$/,
  /^WEAVE_(BUILD_VERSION|LANES|TRANSFER_BYTES|TEST_THOROUGH|TEST_IN_KERNEL)$/,
];

const REPORT_PATH = join(projectRoot, '.tmp/verify/report.md');
const EXIT_CODES = { passed: 0, failed: 1, usage: 2, outOfTime: 3 } as const;

/** The directory of the generated files that run several test files in one process. */
const sharedEntries = mkdtempSync(join(tmpdir(), 'wt-'));
process.on('exit', () => rmSync(sharedEntries, { recursive: true }));

const countFiles = (count: number): string => `${count} ${count === 1 ? 'file' : 'files'}`;

/** Returns the path of the test file that runs a job. */
function entryFileOf({ name, files }: TestJob): string {
  if (files.length === 1) return testPath(name);
  const path = join(sharedEntries, `${name.replace(/\W/g, '-')}.test.mjs`);
  writeFileSync(path, sharedProcessSource(files.map(testPath)));
  return path;
}

/** Runs the files in stages, and appends each result to `attempts`. */
async function runStages(
  files: readonly string[],
  attempts: Attempt[],
  { verbose, mode, minutes }: RunOptions,
  saved: SavedResults | null,
): Promise<void> {
  let finishedFiles = 0;
  const isTimeUp = (): boolean => process.uptime() > minutes * 60;
  const run = async (job: TestJob, isRetry = false): Promise<void> => {
    if (isTimeUp()) return;
    if (isRetry) console.log(`Retrying ${job.name} alone.`);
    const first = attempts.find((attempt) => attempt.job === job);
    const save = (result: FileResult): void => {
      const attempt = { ...result, job, isRetry };
      saved?.save(first === undefined ? [attempt] : [first, attempt]);
    };
    // A failure is saved before its file ends, so that an interruption cannot erase it.
    const result = await runTestFile(entryFileOf(job), testArguments(job.name), save);
    save(result);
    attempts.push({ ...result, job, isRetry });
    if (!isRetry) finishedFiles += job.files.length;
    if (verbose || hasFailed(result)) console.log(`\n${result.output.trimEnd()}`);
    console.log(`${finishedFiles}/${files.length} ${describeResult(job.name, result)}`);
  };
  const planned = planJobs(files);
  for (const stage of STAGES) {
    if (isTimeUp()) return;
    const jobs = planned.filter((job) => job.stage === stage);
    if (mode === 'verify' && stage === 'e2e') process.env['DOCKER_ENGINE'] = CURRENT_DOCKER;
    if (mode !== 'test' && jobs.length > 0) console.log(`Starting the stage "${stage}".`);
    await buildSharedTools(jobs.flatMap((job) => job.files));
    await runConcurrently(jobs, run);
    for (const job of chooseRetries(attempts).filter((job) => job.stage === stage))
      await run(job, true);
    const failures = decisiveAttempts(attempts).filter(hasFailed);
    if (mode !== 'test' && failures.some(({ job }) => job.stage === 'short')) {
      console.log('The short suite failed, so the other stages do not run.');
      return;
    }
  }
}

/** Runs the files that `attempts` has no result for, prints a summary, and returns the exit code. */
async function runAndSummarise(
  selected: readonly string[],
  options: RunOptions,
  attempts: Attempt[] = [],
  saved: SavedResults | null = null,
): Promise<number> {
  const listRemaining = (): string[] => [
    ...new Set(selected).difference(new Set(attempts.flatMap(({ job }) => job.files))),
  ];
  const files = listRemaining();
  if (files.length < selected.length)
    console.log(`Keeping the results of ${countFiles(selected.length - files.length)}.`);
  console.log(`Running ${countFiles(files.length)}${ISOLATION_NOTES[isolation().kind]}.`);
  await runStages(files, attempts, options, saved);
  const incomplete = options.mode === 'test' ? [] : listIncomplete(attempts);
  console.log(
    ['', ...listExceptions(attempts), ...incomplete, describeTotals(attempts)].join('\n'),
  );
  if (options.suite === 'short')
    console.log('This was the short suite. test/README.md lists the others.');
  if (incomplete.length > 0 || decisiveAttempts(attempts).some(hasFailed)) return EXIT_CODES.failed;
  const remaining = listRemaining().length;
  if (remaining === 0) return EXIT_CODES.passed;
  console.log(
    `The time is up, with ${countFiles(remaining)} left. Repeat the command to continue.`,
  );
  return EXIT_CODES.outOfTime;
}

/** Runs CI or the release check. Both save their results, but CI uses none of the earlier ones. */
async function runGate(
  checkout: Checkout,
  selected: readonly string[],
  options: RunOptions,
): Promise<number> {
  const code = checkout.describe();
  const saved = new SavedResults(join(TOOL_CACHE, 'results'), checkout, await readToolVersions());
  if (options.mode === 'ci') return await runAndSummarise(selected, options, [], saved);
  const all = selectFiles({ groups: GROUPS, only: '', suite: 'release' });
  const attempts = saved.load(all);
  const exitCode = await runAndSummarise(selected, options, attempts, saved);
  for (const { job } of decisiveAttempts(attempts).filter(hasFailed))
    console.log(
      `${job.name} stays failed until an input changes, or you delete ${saved.findPath(job.name)}.`,
    );
  const report = renderReport(code, all, attempts);
  mkdirSync(dirname(REPORT_PATH), { recursive: true });
  writeFileSync(REPORT_PATH, report);
  console.log(`${report.split('\n')[0]}\nThe report is in ${REPORT_PATH}.`);
  return exitCode;
}

function setTestVariables({ mode, thorough, inKernel, underlay }: RunOptions): void {
  for (const name of mode === 'test' ? [] : Object.keys(process.env)) {
    if (NARROWING_VARIABLES.some((pattern) => pattern.test(name))) delete process.env[name];
  }
  if (thorough) process.env[THOROUGH_VARIABLE] = '1';
  if (inKernel) process.env[IN_KERNEL_VARIABLE] = '1';
  process.env[UNDERLAY_VARIABLE] = underlay;
  // An ordinary user's PATH lacks the directories of nft and sysctl.
  process.env['PATH'] += ':/usr/sbin:/sbin';
}

/** Runs the selected tests, and returns the exit code. */
async function main(options: RunOptions): Promise<number> {
  const { groups, only, mode, minutes } = options;
  const selected = selectFiles(options);
  if (selected.length === 0) {
    throw new UsageError(
      `this command has no file in ${groups.join(', ')} with "${only}" in its path`,
    );
  }
  // A gate records the content first, so that it notices an edit after the lint or the build.
  const checkout = mode === 'ci' || mode === 'verify' ? new Checkout(projectRoot) : null;
  if (checkout !== null) lint();
  setTestVariables(options);
  await provideTools(selected, options);
  prepareTestProcesses();
  if (mode === 'explore')
    return EXIT_CODES[(await explore(selected, minutes)) ? 'passed' : 'failed'];
  if (checkout === null) return await runAndSummarise(selected, options);
  return await runGate(checkout, selected, options);
}

try {
  process.exitCode = await main(parseRunOptions(process.argv.slice(2)));
} catch (error) {
  if (!(error instanceof UsageError)) throw error;
  console.error(`${error.message}; see 'npm test -- --help'`);
  process.exitCode = EXIT_CODES.usage;
}
