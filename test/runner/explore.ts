/**
 * Implements `npm run explore`, which looks for new bugs for a given time. It divides the time
 * between several tracks, and in each one takes the file that this machine ran least recently.
 */
import { randomInt } from 'node:crypto';
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { ENGINE_NAMES } from '../support/lab/docker-engines.ts';
import { SEED_VARIABLE } from '../support/seed.ts';
import { TOOL_CACHE } from '../support/tool-cache.ts';
import { hasFailed } from './attempts.ts';
import { readDeclarations } from './declarations.ts';
import { describeResult } from './report.ts';
import { type FileResult, runTestFile } from './test-file.ts';
import { testArguments, testPath } from './test-names.ts';

/** A JSON object that maps each trial's label to when it last started, in Unix milliseconds. */
const HISTORY_PATH = join(TOOL_CACHE, 'explored.json');
const MAX_SEED_OFFSET = 1_000_000_000;
const USES_SEEDS = /\bforSeeds\b|\bSEED_OFFSET\b|support\/fast-check\.ts/;

/** The approximate minutes of the longest files, which start only if that much time remains. */
const LONG_FILE_MINUTES: Readonly<Record<string, number>> = {
  'cluster/upstream': 120,
  'cluster/newcomer': 60,
  'cluster/policy-conformance': 40,
};

/** A test file, and the Docker engine on which to run it. */
export interface Trial {
  readonly track: string;
  readonly file: string;
  readonly engine?: string;
}

const labelOf = ({ file, engine }: Trial): string =>
  engine === undefined ? file : `${file} on Docker ${engine}`;

/** Returns the ways in which a file can find something that the gates cannot. */
export function trialsOf(file: string): Trial[] {
  const { suite, tools } = readDeclarations(file);
  if (suite === 'explore') {
    return [{ track: /^(chaos|fuzz)\//.test(file) ? file : 'remaining files', file }];
  }
  if (tools.includes('docker')) {
    return ENGINE_NAMES.map((engine) => ({ track: 'Docker engines', file, engine }));
  }
  const usesSeeds = USES_SEEDS.test(readFileSync(testPath(file), 'utf8'));
  return usesSeeds ? [{ track: 'properties and simulations', file }] : [];
}

/** Returns the least recent trial of the track that has had the least time in this run. */
export function chooseTrial(
  trials: readonly Trial[],
  secondsByTrack: ReadonlyMap<string, number>,
  history: Readonly<Record<string, number>>,
  remainingMinutes: number,
): Trial | undefined {
  const secondsOf = ({ track }: Trial): number => secondsByTrack.get(track) ?? 0;
  const lastStartOf = (trial: Trial): number => history[labelOf(trial)] ?? 0;
  // Short runs reach only some tracks, so the next run must begin with the others.
  const lastTurnOf = ({ track }: Trial): number =>
    Math.max(...trials.filter((trial) => trial.track === track).map(lastStartOf));
  return trials
    .filter(({ file }) => (LONG_FILE_MINUTES[file] ?? 0) < remainingMinutes)
    .sort(
      (a, b) =>
        secondsOf(a) - secondsOf(b) ||
        lastTurnOf(a) - lastTurnOf(b) ||
        lastStartOf(a) - lastStartOf(b),
    )[0];
}

/** Runs a trial with a new seed. Returns its result, and the command that repeats it. */
async function runTrial({ file, engine }: Trial): Promise<[FileResult, string]> {
  const variables = {
    [SEED_VARIABLE]: `${randomInt(1, MAX_SEED_OFFSET)}`,
    ...(engine !== undefined && { DOCKER_ENGINE: engine }),
  };
  delete process.env['DOCKER_ENGINE'];
  Object.assign(process.env, variables);
  const assignments = Object.entries(variables).map((entry) => entry.join('='));
  const command = `${assignments.join(' ')} npm test -- --only test/${file}.test.ts`;
  return [await runTestFile(testPath(file), testArguments(file)), command];
}

/** Starts trials of the files until the time is up. Returns whether any ran, and all passed. */
export async function explore(files: readonly string[], minutes: number): Promise<boolean> {
  const endMs = Date.now() + minutes * 60_000;
  const history = existsSync(HISTORY_PATH) ? JSON.parse(readFileSync(HISTORY_PATH, 'utf8')) : {};
  mkdirSync(TOOL_CACHE, { recursive: true });
  const all = files.flatMap(trialsOf);
  const trials = new Set(all);
  const tried = new Set<Trial>();
  const secondsByTrack = new Map(all.map(({ track }) => [track, 0]));
  const findings: string[] = [];
  const next = () =>
    chooseTrial([...trials], secondsByTrack, history, (endMs - Date.now()) / 60_000);
  for (let trial = next(); trial !== undefined; trial = next()) {
    const label = labelOf(trial);
    history[label] = Date.now();
    writeFileSync(HISTORY_PATH, JSON.stringify(history));
    console.log(`Starting ${label}.`);
    const [result, command] = await runTrial(trial);
    secondsByTrack.set(trial.track, (secondsByTrack.get(trial.track) ?? 0) + result.seconds);
    if (hasFailed(result)) {
      findings.push(`FOUND in ${label}: ${result.failed.join('; ')}\n  To repeat: ${command}`);
      console.log(`${result.output.trimEnd()}\n${findings.at(-1)}`);
    }
    console.log(describeResult(label, result));
    for (const line of new Set([...result.evidence, ...result.skipped])) console.log(`  ${line}`);
    if (result.passed > 0 || hasFailed(result)) tried.add(trial);
    // A file that fails immediately, or cannot run here, would use up its track's time.
    if (result.passed === 0 || hasFailed(result)) trials.delete(trial);
  }
  console.log();
  for (const [track, seconds] of secondsByTrack) {
    const own = all.filter((trial) => trial.track === track);
    const count = own.filter((trial) => tried.has(trial)).length;
    console.log(`${track}: ran ${count} of ${own.length} in ${(seconds / 60).toFixed(1)} minutes`);
  }
  if (tried.size === 0) {
    console.log('No test ran. Select other files, allow more --minutes, or see the skips above.');
    return false;
  }
  console.log(findings.join('\n') || 'No failures were found.');
  return findings.length === 0;
}
