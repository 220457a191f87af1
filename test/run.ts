#!/usr/bin/env node
/**
 * Selects test files, runs them concurrently with Node's test runner, and prints a summary. `npm
 * test -- --help` lists the arguments.
 */
import { execFileSync } from 'node:child_process';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { availableParallelism, tmpdir } from 'node:os';
import { join } from 'node:path';
import { EXPECTED_SKIPS, FLAKY_TESTS } from './runner/exceptions.js';
import { isolation } from './runner/isolation.js';
import {
  compiledTestPath,
  planJobs,
  selectFiles,
  splitIntoStages,
  type TestJob,
} from './runner/plan.js';
import { WATCH_READS_VARIABLE } from './runner/preload-protocol.js';
import { PAGE_PATH, RECORD_PATH, VerificationRecord } from './runner/record.js';
import { GROUPS, parseRunOptions, type RunOptions, UsageError } from './runner/run-options.js';
import { sharedProcessSource } from './runner/shared-process.js';
import { type FileResult, prepareTestProcesses, runTestFile } from './runner/test-file.js';
import { renderVerificationPage } from './runner/verification-page.js';
import { UNDERLAY_VARIABLE } from './support/lab/underlay.js';
import { IN_KERNEL_VARIABLE, THOROUGH_VARIABLE } from './support/thoroughness.js';
import { projectRoot } from './support/vectors.js';

const SUITE_NAMES = { short: 'the short suite', ci: 'the CI suite', release: 'tests' };
const ISOLATION_NOTES = {
  root: '',
  'user-namespace': ', in a user namespace',
  none: ', without network namespaces (they need the ip tool, and root or user namespaces)',
};
/** Variables that make a test check less, or something else, than the record would claim. */
const NARROWING_VARIABLES = [
  /^(SIM|IPAM)_|^(UPDATE_GOLDEN|CONFORMANCE_TESTS|PODMAN_CONTAINERS|WRONG_SETTINGS)$/,
  /^(DEBIAN_RELEASE|KUBERNETES_VERSION|DOCKER_ENGINE)$/,
  /^WEAVE_(LANES|TRANSFER_BYTES|TEST_THOROUGH|TEST_IN_KERNEL)$/,
];
/** The maximum number of missing files that the summary of the record names. */
const MISSING_SHOWN = 20;

const results = new Map<string, FileResult>();
/** The directory of the generated files that run several test files in one process. */
const sharedEntries = mkdtempSync(join(tmpdir(), 'wt-'));
process.on('exit', () => rmSync(sharedEntries, { recursive: true }));

const hasUnexpectedSkip = ({ skipped }: FileResult): boolean =>
  skipped.some((reason) => !EXPECTED_SKIPS.includes(reason));
const countFiles = (count: number): string => `${count} ${count === 1 ? 'file' : 'files'}`;

/** Returns the path of the test file that runs a job. */
function entryFileOf({ name, files }: TestJob): string {
  if (files.length === 1) return compiledTestPath(name);
  const path = join(sharedEntries, `${name.replace(/\W/g, '-')}.test.mjs`);
  writeFileSync(path, sharedProcessSource(files.map(compiledTestPath)));
  return path;
}

/** Runs a job, and runs it once more if only tests that are marked as flaky failed. */
async function runJob(job: TestJob): Promise<FileResult> {
  const first = await runTestFile(entryFileOf(job));
  const isFlaky = first.failed.length > 0 && first.failed.every((test) => FLAKY_TESTS.has(test));
  if (!isFlaky) return first;
  console.log(`${first.output}\nRetrying ${job.name}, because only flaky tests failed.`);
  const second = await runTestFile(entryFileOf(job));
  return {
    ...(second.skipped.length > first.skipped.length ? first : second),
    retried: first.failed,
  };
}

/**
 * Runs two jobs per CPU: one that computes and one that has hosts. The latter spend half their time
 * waiting, so more of them run once the others have finished. Clusters have a stage of their
 * own, in which one more than the number of CPUs run at a time.
 */
async function runConcurrently(
  jobs: readonly TestJob[],
  run: (job: TestJob) => Promise<void>,
): Promise<void> {
  const queueOf = (kind: TestJob['kind']) => jobs.filter((job) => job.kind === kind);
  const [computing, hosts, clusters] = [queueOf('computing'), queueOf('hosts'), queueOf('cluster')];
  const work = async (...queues: TestJob[][]): Promise<void> => {
    const next = () => queues.find((queue) => queue.length > 0)?.shift();
    for (let job = next(); job !== undefined; job = next()) await run(job);
  };
  const perCpu = (...queues: TestJob[][]) =>
    Array.from({ length: availableParallelism() }, () => work(...queues));
  const cpuWorkers = perCpu(computing);
  await Promise.all([
    work(clusters),
    ...perCpu(hosts, computing),
    ...cpuWorkers.map((done) => done.then(() => work(hosts, clusters))),
    Promise.race(cpuWorkers).then(() => work(hosts)),
  ]);
  await work(queueOf('alone'));
}

async function runFiles(
  files: readonly string[],
  { verbose }: RunOptions,
  record: VerificationRecord | null,
): Promise<void> {
  // A recorded result must not depend on the other files in a process.
  const stages = splitIntoStages(files).map((stage) => planJobs(stage, { share: record === null }));
  let finishedFiles = 0;
  const run = async (job: TestJob): Promise<void> => {
    const result = await runJob(job);
    results.set(job.name, result);
    finishedFiles += job.files.length;
    const hasFailed = result.failed.length > 0;
    if (verbose || hasFailed) console.log(`\n${result.output.trimEnd()}`);
    const verdict = hasFailed ? 'FAIL' : result.skipped.length > 0 ? 'ok, with skips,' : 'ok';
    const times = `${result.seconds.toFixed(1)} s, ${result.cpuSeconds.toFixed(1)} s of CPU time`;
    console.log(`${finishedFiles}/${files.length} ${verdict} ${job.name} (${times})`);
    const isConclusive = hasFailed || !hasUnexpectedSkip(result);
    const changed = isConclusive ? (record?.save(job.name, result) ?? null) : null;
    if (changed !== null)
      console.log(`${job.name} is not recorded, because ${changed} has changed.`);
  };
  for (const jobs of stages) await runConcurrently(jobs, run);
}

/** Prints the skipped, flaky and failed tests, and the totals. Returns whether the run passed. */
function summarise({ mode }: RunOptions): boolean {
  const all = [...results.values()];
  const passed = all.reduce((sum, result) => sum + result.passed, 0);
  const cpuSeconds = all.reduce((sum, result) => sum + result.cpuSeconds, 0);
  const skipped = all.flatMap((result) => result.skipped);
  const failed = [...results].flatMap(([name, { failed }]) => failed.map((t) => `${name}: ${t}`));
  const retried = new Set(all.flatMap((result) => result.retried));
  const refused = [...results].filter(([, result]) => mode !== 'test' && hasUnexpectedSkip(result));
  console.log();
  for (const reason of new Set(skipped.toSorted())) {
    console.log(`SKIPPED ${skipped.filter((other) => other === reason).length}: ${reason}`);
  }
  for (const [test, cause] of FLAKY_TESTS) {
    if (mode !== 'ci' && !retried.has(test)) continue;
    console.log(`FLAKY (${retried.has(test) ? 'retried' : 'not retried'}) ${test}: ${cause}`);
  }
  for (const test of failed) console.log(`FAILED ${test}`);
  for (const [name, { errors }] of results) {
    for (const error of errors) console.log(`ERROR in ${name}: ${error}`);
  }
  for (const [name, result] of refused) {
    const reason = result.skipped.find((other) => !EXPECTED_SKIPS.includes(other));
    console.log(
      `INCOMPLETE ${name}: test/runner/exceptions.ts does not allow the skip "${reason}"`,
    );
  }
  console.log(
    `${passed + failed.length + skipped.length} tests: ${passed} passed, ${failed.length} failed, ` +
      `${skipped.length} skipped, ${retried.size} retried, ` +
      `in ${process.uptime().toFixed(0)} s (${cpuSeconds.toFixed(0)} s of CPU time)`,
  );
  return failed.length === 0 && refused.length === 0;
}

/** Prints what the record says about the files. Returns whether all of them have passed. */
function summariseRecord(files: readonly string[]): boolean {
  const record = new VerificationRecord(projectRoot);
  const entries = files.map((name) => record.find(name));
  const missing = files.filter((_, index) => entries[index] === null);
  const failed = entries
    .filter((entry) => entry !== null)
    .filter(({ failed }) => failed.length > 0);
  for (const { name, skipped, retried } of entries.filter((entry) => entry !== null)) {
    for (const reason of new Set(skipped)) console.log(`SKIPPED in ${name}: ${reason}`);
    for (const test of retried) console.log(`RETRIED in ${name}: ${test}`);
  }
  for (const name of missing.slice(0, MISSING_SHOWN)) console.log(`MISSING ${name}`);
  for (const { name, version, failed: tests } of failed) {
    console.log(`FAILED ${name}, in ${version}: ${tests.join('; ')}`);
  }
  const passed = files.length - missing.length - failed.length;
  console.log(
    `${RECORD_PATH}: of ${countFiles(files.length)}, ${passed} passed, ${failed.length} failed ` +
      `and ${missing.length} must still run.`,
  );
  return passed === files.length;
}

function writeVerificationPage(): void {
  const record = new VerificationRecord(projectRoot);
  const files = selectFiles({ groups: GROUPS, only: '', suite: 'release' }).map((name) => {
    return { name, entry: record.findLatest(name), isCurrent: record.find(name) !== null };
  });
  writeFileSync(join(projectRoot, PAGE_PATH), renderVerificationPage(files));
}

/** Runs the selected tests. Returns whether they passed. */
async function main(options: RunOptions): Promise<boolean> {
  const { groups, only, suite, mode } = options;
  const selected = selectFiles(options);
  if (selected.length === 0) {
    throw new UsageError(`no test file of ${groups.join(', ')} has "${only}" in its path`);
  }
  if (mode === 'status') return summariseRecord(selected);
  const record = mode === 'verify' ? new VerificationRecord(projectRoot) : null;
  // The record has hashed the sources, which may have changed since the build began.
  if (record !== null) execFileSync(process.execPath, [join(projectRoot, 'scripts/build.mjs')]);
  const files = selected.filter((name) => !record?.find(name));
  if (record !== null) {
    for (const name of Object.keys(process.env)) {
      if (NARROWING_VARIABLES.some((pattern) => pattern.test(name))) delete process.env[name];
    }
    process.env[WATCH_READS_VARIABLE] = '1';
    console.log(
      `The record has results for ${selected.length - files.length} of ${countFiles(selected.length)}.`,
    );
  }
  if (options.thorough) process.env[THOROUGH_VARIABLE] = '1';
  if (options.inKernel) process.env[IN_KERNEL_VARIABLE] = '1';
  process.env[UNDERLAY_VARIABLE] = options.underlay;
  // An ordinary user's PATH lacks the directories of nft and sysctl.
  process.env['PATH'] += ':/usr/sbin:/sbin';
  const note = ISOLATION_NOTES[isolation().kind];
  console.log(`Running ${SUITE_NAMES[suite]}: ${countFiles(files.length)}${note}.`);
  prepareTestProcesses();
  await runFiles(files, options, record);
  const hasPassed = summarise(options);
  if (suite === 'short') console.log('`npm run test:all` also runs the slow tests.');
  if (record === null) return hasPassed;
  writeVerificationPage();
  return summariseRecord(selected);
}

try {
  process.exitCode = (await main(parseRunOptions(process.argv.slice(2)))) ? 0 : 1;
} catch (error) {
  if (!(error instanceof UsageError)) throw error;
  console.error(`${error.message}; see 'npm test -- --help'`);
  process.exitCode = 2;
}
