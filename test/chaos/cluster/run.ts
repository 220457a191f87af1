#!/usr/bin/env node
/** Implements `npm run chaos -- --cluster`. See ../README.md. */
import { randomInt } from 'node:crypto';
import { appendFileSync, mkdirSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { parseProgramOptions } from '../../../lib/core/io/developer-tools.ts';
import { requirePrograms } from '../../support/cluster/programs.ts';
import { Lab } from '../../support/lab/lab.ts';
import { projectRoot } from '../../support/vectors.ts';
import { createRandom } from '../random.ts';
import { createModel } from './model.ts';
import { OPERATIONS, pickStep, planStep, type Step } from './operations.ts';
import { formatFailure, formatLogLine, formatRecoveries, formatStep } from './report.ts';
import { RouterLogs } from './router-logs.ts';
import { Session, type StepResult } from './session.ts';
import { Testbed } from './testbed.ts';

const HELP = `npm run chaos -- --cluster [OPTION...]
  Runs random operations and faults on a Kubernetes cluster, and checks them against a model.

  --minutes N          Start no step after this time, except to end faults (default: 10).
  --seed N             The seed of the steps (default: random).
  --first NAME,...     Begin with these operations. With --minutes 0, run only them.
  --keep-going         Continue after a violation, and ignore its kind for the next ten steps.
  --ignore REGEXP      Ignore matching violations, to search past a known fault.

Operations: ${Object.keys(OPERATIONS).join(', ')}`;

const MUTED_STEPS = 10;
/** A longer recovery is explained with the timers and the routers' logs. */
const EXPLAINED_MS = 10_000;

const { values } = parseProgramOptions({
  options: {
    cluster: { type: 'boolean' },
    minutes: { type: 'string', default: '10' },
    seed: { type: 'string', default: `${randomInt(1e9)}` },
    first: { type: 'string' },
    'keep-going': { type: 'boolean' },
    ignore: { type: 'string' },
    help: { type: 'boolean', short: 'h' },
  },
});

function exitWith(code: number, message: string): never {
  console.log(message);
  process.exit(code);
}

if (values.help) exitWith(0, HELP);
const [minutes = 0, seed = 0] = [values.minutes, values.seed].map(Number);
if (!(minutes >= 0 && seed >= 0)) exitWith(2, '--minutes and --seed expect a number');
const script = ['create-pods', 'create-pods', ...(values.first?.split(',') ?? [])];
const unknown = script.find((name) => !Object.hasOwn(OPERATIONS, name));
if (unknown !== undefined) exitWith(2, `--first: "${unknown}" is not an operation; see --help`);
const ignore = values.ignore === undefined ? null : new RegExp(values.ignore, 's');
const programs =
  requirePrograms({ skip: (reason) => console.log(`The cluster mode ${reason}.`) }) ??
  process.exit(2);

const logPath = join(projectRoot, `.tmp/cluster-chaos-${seed}.log`);
mkdirSync(dirname(logPath), { recursive: true });
writeFileSync(logPath, '');
const record = (text: string): void => appendFileSync(logPath, `${text}\n`);
const now = (): string => new Date().toISOString().slice(11, 19);
function print(text: string): void {
  console.log(`${now()} ${text}`);
  record(`${now()} ${text}`);
}

print(`starting a cluster for seed ${seed}; the steps and the routers' logs go to ${logPath}`);
const random = createRandom(seed);
const testbed = await Testbed.start(new Lab(), programs, createModel());
const logs = new RouterLogs(testbed.cluster.nodes, (line) => record(formatLogLine(line)));
setInterval(() => logs.poll(), 1000);
const session = new Session(testbed, createModel());
const startedMs = performance.now();
const results = new Map<string, StepResult[]>();
/** The number of the last step at which each kind of violation was reported. */
const reportedAt = new Map<string, number>();
let count = 0;

function nextStep(): Step | null {
  const { model } = session;
  const name = script.shift();
  if (name !== undefined) {
    return planStep(name, model, random) ?? exitWith(2, `--first: ${name} is impossible now`);
  }
  const isEnding = performance.now() - startedMs > minutes * 60_000;
  return isEnding && model.faults.length === 0 ? null : pickStep(model, random, isEnding);
}

for (let step = nextStep(); step !== null; step = nextStep()) {
  const stepStartedMs = Date.now();
  record(`${now()} step ${++count} begins: ${step.operation} ${step.title}`);
  const result = await session.run(step, ({ kind, subject, detail }) => {
    const isMuted = count <= (reportedAt.get(kind) ?? -Infinity) + MUTED_STEPS;
    return !isMuted && !ignore?.test(`${kind}: ${subject}: ${detail}`);
  });
  results.set(step.operation, [...(results.get(step.operation) ?? []), result]);
  print(`step ${count}: ${formatStep(step, result)}`);
  if (result.recoveryMs > EXPLAINED_MS) {
    const silence = logs.describeLongestSilence(stepStartedMs + result.actionMs);
    print(`    timers: ${result.timers.join(', ') || 'none'}; ${silence}`);
  }
  if (result.violations.length === 0) continue;
  for (const { kind } of result.violations) reportedAt.set(kind, count);
  print(await formatFailure(testbed, result.violations, logs.since(stepStartedMs - 5000)));
  if (!values['keep-going']) break;
}
session.stop();
const elapsed = ((performance.now() - startedMs) / 60_000).toFixed(1);
print(`${count} steps and ${testbed.prober.count} probes in ${elapsed} minutes`);
console.log(formatRecoveries(results));
if (reportedAt.size === 0) exitWith(0, 'No violations.');
const first = values.first === undefined ? '' : ` --first ${values.first}`;
exitWith(
  1,
  `FAILED with ${[...reportedAt.keys()].join(', ')}. To run it again: npm run chaos -- --cluster --seed ${seed} --minutes ${minutes}${first}`,
);
