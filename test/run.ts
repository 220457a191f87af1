#!/usr/bin/env node
/**
 * Selects test files, runs them concurrently with Node's test runner, and prints a summary. `npm
 * test -- --help` lists the arguments.
 */
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { availableParallelism, tmpdir } from 'node:os';
import { join } from 'node:path';
import { type Attempt, chooseRetries, decisiveAttempts, hasFailed } from './runner/attempts.ts';
import { explore } from './runner/explore.ts';
import { isolation } from './runner/isolation.ts';
import {
  compiledTestPath,
  declaredTools,
  planJobs,
  STAGES,
  selectFiles,
  type TestJob,
} from './runner/plan.ts';
import { describeResult, describeTotals, listExceptions, listIncomplete } from './runner/report.ts';
import { GROUPS, parseRunOptions, type RunOptions, UsageError } from './runner/run-options.ts';
import { SavedRun } from './runner/saved-run.ts';
import { sharedProcessSource } from './runner/shared-process.ts';
import { prepareTestProcesses, runTestFile } from './runner/test-file.ts';
import { requirePrograms } from './support/cluster/programs.ts';
import { defaultEngineName, type EngineName, findEngine } from './support/lab/docker-engines.ts';
import { UNDERLAY_VARIABLE } from './support/lab/underlay.ts';
import { IN_KERNEL_VARIABLE, THOROUGH_VARIABLE } from './support/thoroughness.ts';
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
  /^WEAVE_(LANES|TRANSFER_BYTES|TEST_THOROUGH|TEST_IN_KERNEL)$/,
];
/** The engine for the stages that `npm run verify` adds to CI, which has no time to build it. */
const CURRENT_DOCKER: EngineName = '29';

/** The directory of the generated files that run several test files in one process. */
const sharedEntries = mkdtempSync(join(tmpdir(), 'wt-'));
process.on('exit', () => rmSync(sharedEntries, { recursive: true }));

const countFiles = (count: number): string => `${count} ${count === 1 ? 'file' : 'files'}`;

/** Returns the path of the test file that runs a job. */
function entryFileOf({ name, files }: TestJob): string {
  if (files.length === 1) return compiledTestPath(name);
  const path = join(sharedEntries, `${name.replace(/\W/g, '-')}.test.mjs`);
  writeFileSync(path, sharedProcessSource(files.map(compiledTestPath)));
  return path;
}

/** Builds the large programs that the files share, so that each is built only once. */
function buildSharedTools(files: readonly string[]): void {
  if (isolation().kind !== 'root') return;
  if (declaredTools(files).includes('docker')) findEngine(defaultEngineName());
  // The files report a missing program themselves.
  if (files.some((name) => name.startsWith('cluster/'))) requirePrograms({ skip: () => {} });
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

/** Runs the files in stages, and appends each result to `attempts`. */
async function runStages(
  files: readonly string[],
  attempts: Attempt[],
  { verbose, mode }: RunOptions,
  saved: SavedRun | null,
): Promise<void> {
  let finishedFiles = 0;
  // A failure is saved before its file ends, so that an interruption cannot erase it.
  const failing = new Map<TestJob, Attempt>();
  const save = () => saved?.save([...attempts, ...failing.values()]);
  const run = async (job: TestJob, isRetry = false): Promise<void> => {
    const result = await runTestFile(entryFileOf(job), (partial) => {
      failing.set(job, { ...partial, job, isRetry });
      save();
    });
    failing.delete(job);
    attempts.push({ ...result, job, isRetry });
    if (!isRetry) finishedFiles += job.files.length;
    if (verbose || hasFailed(result)) console.log(`\n${result.output.trimEnd()}`);
    console.log(`${finishedFiles}/${files.length} ${describeResult(job.name, result)}`);
    save();
  };
  const planned = planJobs(files);
  for (const stage of STAGES) {
    const jobs = planned.filter((job) => job.stage === stage);
    if (mode === 'verify' && stage === 'e2e') process.env['DOCKER_ENGINE'] = CURRENT_DOCKER;
    if (mode !== 'test' && jobs.length > 0) console.log(`Starting the stage "${stage}".`);
    buildSharedTools(jobs.flatMap((job) => job.files));
    await runConcurrently(jobs, run);
    for (const job of chooseRetries(attempts).filter((job) => job.stage === stage)) {
      console.log(`Retrying ${job.name} alone.`);
      await run(job, true);
    }
    const failures = decisiveAttempts(attempts).filter(hasFailed);
    if (mode !== 'test' && failures.some(({ job }) => job.stage === 'short')) {
      console.log('The short suite failed, so the other stages do not run.');
      return;
    }
  }
}

/** Returns where to save the results. CI gives `npm run verify` a start, but never overwrites it. */
function openSavedRun({ mode }: RunOptions): SavedRun | null {
  if (mode === 'test') return null;
  const all = selectFiles({ groups: GROUPS, only: '', suite: 'release' });
  const saved = new SavedRun(projectRoot, all.length);
  return mode === 'verify' || saved.load().length === 0 ? saved : null;
}

/** Runs the files that have no saved result, and prints a summary. Returns whether all passed. */
async function runAndSummarise(selected: readonly string[], options: RunOptions): Promise<boolean> {
  const { mode, suite } = options;
  const saved = openSavedRun(options);
  const attempts = saved?.load() ?? [];
  const finished = new Set(attempts.flatMap(({ job }) => job.files));
  const files = selected.filter((name) => !finished.has(name));
  if (finished.size > 0) {
    console.log(
      `Keeping the results of ${countFiles(finished.size)}, which ran on the same code. To discard them, delete .tmp/verify/.`,
    );
  }
  console.log(`Running ${countFiles(files.length)}${ISOLATION_NOTES[isolation().kind]}.`);
  await runStages(files, attempts, options, saved);
  const incomplete = mode === 'test' ? [] : listIncomplete(attempts);
  console.log(
    ['', ...listExceptions(attempts), ...incomplete, describeTotals(attempts)].join('\n'),
  );
  if (suite === 'short') console.log('This was the short suite. test/README.md lists the others.');
  if (mode === 'verify') console.log(saved?.describeReport());
  return incomplete.length === 0 && !decisiveAttempts(attempts).some(hasFailed);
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

/** Runs the selected tests. Returns whether they passed. */
function main(options: RunOptions): Promise<boolean> {
  const { groups, only, mode, minutes } = options;
  const selected = selectFiles(options);
  if (selected.length === 0) {
    throw new UsageError(
      `this command has no file in ${groups.join(', ')} with "${only}" in its path`,
    );
  }
  setTestVariables(options);
  prepareTestProcesses();
  return mode === 'explore' ? explore(selected, minutes) : runAndSummarise(selected, options);
}

try {
  process.exitCode = (await main(parseRunOptions(process.argv.slice(2)))) ? 0 : 1;
} catch (error) {
  if (!(error instanceof UsageError)) throw error;
  console.error(`${error.message}; see 'npm test -- --help'`);
  process.exitCode = 2;
}
