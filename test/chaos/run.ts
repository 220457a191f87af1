#!/usr/bin/env node
/** Implements `npm run chaos`. See README.md in this directory. */
import { randomInt } from 'node:crypto';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname, resolve } from 'node:path';
import { parseProgramOptions } from '../../lib/core/io/developer-tools.ts';
import { isolation } from '../runner/isolation.ts';
import { projectRoot } from '../support/vectors.ts';
import { generateScenario, isOutageSeed, type Scenario, type StepReference } from './generator.ts';
import { reduceSteps } from './reduce.ts';
import { formatCoverage, formatFailure } from './report.ts';
import { type RunResult, runScenario } from './run-scenario.ts';
import { Sandbox } from './sandbox.ts';
import { formatScenario, parseScenario, SCENARIO_DIRECTORY } from './scenario-file.ts';

const HELP = `npm run chaos [-- OPTION...]
  Runs random operations and faults on real routers, and compares the results with a model.

  --minutes N          Start no step after this time (default: 10).
  --seed N             The seed of the first scenario; the next has N+1 (default: random).
  --sites              Run only the seeds with homes, clouds and outages: every fourth.
  --neighbours         Also start and stop Tailscale, wg-quick and other programs on the hosts.
  --replay FILE        Run only this saved scenario, to its end.
  --scenarios N        Stop after this many scenarios.
  --steps N            Steps in each scenario (default: 35).
  --jobs N             Scenarios that run at the same time (default: 2).
  --reduce-minutes N   Further time for shortening a failure (default: 10).
  --keep-going         Continue with the next seed after a failure, and don't shorten it.
  --ignore REGEXP      Ignore matching violations, to search past a known fault.
  --inspect            After a failure, open a shell while the hosts still exist.
  --shell              Only open a shell in an empty lab.
  --checkout DIR       Test the router of another built clone.
  --cluster            Test a Kubernetes cluster instead. Add --help for its options.
  --docker             Compare Docker networks with bridges instead. Add --help for its options.`;

const { values } = parseProgramOptions({
  options: {
    minutes: { type: 'string', default: '10' },
    seed: { type: 'string', default: `${randomInt(1e9)}` },
    sites: { type: 'boolean' },
    neighbours: { type: 'boolean' },
    replay: { type: 'string' },
    scenarios: { type: 'string', default: 'Infinity' },
    steps: { type: 'string', default: '35' },
    jobs: { type: 'string', default: '2' },
    'reduce-minutes': { type: 'string', default: '10' },
    'keep-going': { type: 'boolean' },
    ignore: { type: 'string' },
    inspect: { type: 'boolean' },
    shell: { type: 'boolean' },
    checkout: { type: 'string', default: projectRoot },
    help: { type: 'boolean', short: 'h' },
  },
});

function exitWith(code: number, message: string): never {
  console.log(message);
  process.exit(code);
}

function numberOption(
  name: 'minutes' | 'seed' | 'scenarios' | 'steps' | 'jobs' | 'reduce-minutes',
) {
  const value = Number(values[name]);
  return value >= 0 ? value : exitWith(2, `--${name}: expected a number, got "${values[name]}"`);
}

if (values.help) exitWith(0, HELP);
if (values.sites && values.neighbours) exitWith(2, '--sites and --neighbours exclude each other.');
if (isolation().kind !== 'root') exitWith(2, 'The chaos test creates hosts, so run it as root.');

const checkout = resolve(values.checkout);
const ignore = values.ignore === undefined ? undefined : new RegExp(values.ignore, 's');
const saved =
  values.replay === undefined ? null : parseScenario(readFileSync(values.replay, 'utf8'));
const firstSeed = saved?.seed ?? numberOption('seed');
const length = numberOption('steps');
let scenariosLeft = saved ? 1 : numberOption('scenarios');
const reduceMs = numberOption('reduce-minutes') * 60_000;
const runs: RunResult[] = [];
const failures: { scenario: Scenario; result: RunResult }[] = [];
let nextSeed = firstSeed;
let deadlineMs = saved ? Infinity : numberOption('minutes') * 60_000;

function printProgress(text: string): void {
  console.log(`${new Date(performance.now()).toISOString().slice(11, 19)} ${text}`);
}

/** Saves each router's log and diagnosis in one file, and returns its path. */
async function saveLogs(sandbox: Sandbox, seed: number): Promise<string> {
  const { output } = await sandbox.run(`cd "$LAB"; for host in host?; do
      echo "=== $host"; cat $host/log/weave.log; on $host weave doctor
    done`);
  return saveFile(`chaos-${seed}.log`, `${output}\n`);
}

function saveFile(name: string, text: string): string {
  const path = resolve(projectRoot, '.tmp', name);
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(path, text);
  return path;
}

/** Prints a failure, and saves the steps that led to it as a scenario. */
function reportFailure(scenario: Scenario, failure: RunResult, suffix = ''): void {
  const text = formatScenario({ ...scenario, steps: failure.steps });
  console.log(formatFailure(saveFile(`chaos-${scenario.seed}${suffix}.json`, text), failure));
  console.log(`To keep it as a regression test, copy that file to ${SCENARIO_DIRECTORY}/.`);
}

async function runScenarios(): Promise<void> {
  while (scenariosLeft-- > 0 && performance.now() < deadlineMs) {
    while (values.sites && !saved && !isOutageSeed(nextSeed)) nextSeed++;
    const seed = nextSeed++;
    const scenario = saved ?? generateScenario(seed, length, values.neighbours);
    const result = await runScenario(scenario, {
      checkout,
      ignore,
      shouldStop: () => performance.now() > deadlineMs,
      onStep({ operation, title, isRepeated }, elapsedMs, setback) {
        const [last] = setback?.violations ?? [];
        const waited = ((setback?.atMs ?? 0) / 1000).toFixed(1);
        const detail = last?.detail.split('\n')[0];
        const wait = last ? `; until ${waited} s, ${last.kind}: ${last.subject}: ${detail}` : '';
        const seconds = (elapsedMs / 1000).toFixed(1);
        printProgress(
          `seed ${seed}: ${operation} ${title}${isRepeated ? ', repeated' : ''}${wait} (${seconds} s)`,
        );
      },
      async onViolation(sandbox, failure) {
        reportFailure(scenario, failure);
        console.log(`The routers' logs are in ${await saveLogs(sandbox, seed)}.`);
        if (values.inspect) sandbox.runInteractiveShell();
      },
    });
    runs.push(result);
    if (result.violations.length === 0) continue;
    failures.push({ scenario, result });
    if (!values['keep-going']) deadlineMs = 0;
  }
}

async function reduce(scenario: Scenario, failure: RunResult): Promise<RunResult> {
  const endMs = performance.now() + reduceMs;
  const shouldStop = (): boolean => performance.now() > endMs;
  let shortest = failure;
  const attempt = async (steps: readonly StepReference[]) => {
    printProgress(
      `seed ${scenario.seed}: trying ${steps.length} of ${shortest.steps.length} steps`,
    );
    const result = await runScenario({ ...scenario, steps }, { checkout, ignore, shouldStop });
    if (!result.violations.some(({ kind }) => kind === failure.violations[0]?.kind)) return null;
    shortest = result;
    return result.steps;
  };
  await reduceSteps(failure.steps, attempt, () => !shouldStop());
  return shortest;
}

if (values.shell) {
  const sandbox = await Sandbox.create(checkout, values.neighbours);
  sandbox.runInteractiveShell();
  await sandbox.close();
  process.exit();
}

printProgress(`starting with seed ${firstSeed}`);
await Promise.all(Array.from({ length: numberOption('jobs') }, runScenarios));
const searchMs = performance.now();
const [first] = failures;
if (first !== undefined && !values['keep-going'] && !values.inspect && reduceMs > 0) {
  reportFailure(first.scenario, await reduce(first.scenario, first.result), '-reduced');
}
const seeds = failures.map(({ scenario }) => scenario.seed).join(', ');
console.log(formatCoverage(runs, searchMs));
exitWith(Number(first !== undefined), first ? `FAILED with seeds ${seeds}` : 'No violations.');
