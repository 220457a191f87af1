#!/usr/bin/env node
/** Implements `npm run chaos -- --docker`. See ../README.md. */
import { randomInt } from 'node:crypto';
import { copyFileSync, existsSync, mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { parseProgramOptions } from '../../../lib/core/io/developer-tools.ts';
import { ENGINE_NAMES, findEngine } from '../../support/lab/docker-engines.ts';
import { projectRoot } from '../../support/vectors.ts';
import { holdFor } from '../../support/wait.ts';
import { createRandom } from '../random.ts';
import { formatSafetyNotice, type Violation } from '../violation.ts';
import { formatApplication, generateApplication, HOSTS } from './application.ts';
import { listAddresses } from './checks.ts';
import { Comparison, type Counts, type StepResult } from './comparison.ts';
import { generateSteps, OPERATIONS, type Step } from './steps.ts';
import { installCompose, Testbed } from './testbed.ts';

const DEFAULT_ENGINES = '26,29,29-nftables,29';

const HELP = `npm run chaos -- --docker [OPTION...]
  Runs generated Compose applications on Weave Net and on Docker's bridges, and compares them.

  --minutes N          Start no application after this time (default: 10).
  --applications N     Run at least this many applications (default: 1).
  --seed N             The seed of the first application; the next has N+1 (default: random).
  --steps N            Steps for each application (default: 4).
  --first NAME,...     Begin each application's steps with these operations.
  --engines A,B,C,D    The engines of the three hosts and of the reference, or one for all
                       (default: ${DEFAULT_ENGINES}).
  --inspect            After a violation, keep the hosts until this program is interrupted.

Engines: ${ENGINE_NAMES.join(', ')}
Operations: ${Object.keys(OPERATIONS).join(', ')}`;

const MAX_SHOWN_PER_KIND = 8;
const INSPECTION_MS = 24 * 3600_000;
const DEPLOY: Step = {
  operation: 'deploy',
  title: '',
  change: (site) => site.deploy(),
  timers: ['gossip'],
};

const { values } = parseProgramOptions({
  options: {
    docker: { type: 'boolean' },
    minutes: { type: 'string', default: '10' },
    applications: { type: 'string', default: '1' },
    seed: { type: 'string', default: `${randomInt(1e9)}` },
    steps: { type: 'string', default: '4' },
    first: { type: 'string' },
    engines: { type: 'string', default: DEFAULT_ENGINES },
    inspect: { type: 'boolean' },
    help: { type: 'boolean', short: 'h' },
  },
});

function exitWith(code: number, message: string): never {
  console.log(message);
  process.exit(code);
}

function numberOption(name: 'minutes' | 'applications' | 'seed' | 'steps'): number {
  const value = Number(values[name]);
  return value >= 0 ? value : exitWith(2, `--${name}: expected a number, got "${values[name]}"`);
}

if (values.help) exitWith(0, HELP);
const firstSeed = numberOption('seed');
const endSeed = firstSeed + numberOption('applications');
const durationMs = numberOption('minutes') * 60_000;
const stepCount = numberOption('steps');
const first = values.first?.split(',') ?? [];
const unknown = first.find((name) => !Object.hasOwn(OPERATIONS, name));
if (unknown !== undefined) exitWith(2, `--first: "${unknown}" is not an operation; see --help`);
if (process.getuid?.() !== 0) exitWith(2, 'The chaos test creates hosts, so run it as root.');
const wanted = values.engines.split(',');
const engines = [...HOSTS, 'reference'].map((_, index) => {
  const name =
    ENGINE_NAMES.find((known) => known === wanted[wanted.length === 1 ? 0 : index]) ??
    exitWith(2, '--engines: expected one or four engines; see --help');
  const engine = findEngine(name);
  return typeof engine === 'string' ? exitWith(2, `The Docker mode ${engine}.`) : name;
});
const composeFolder =
  installCompose() ?? exitWith(2, 'The Docker mode needs micromamba, to install Docker Compose.');

const print = (text: string): void =>
  console.log(`${new Date().toISOString().slice(11, 19)} ${text}`);
const seconds = (ms: number): string => (ms / 1000).toFixed(1);
const indent = (text: string): string => `    ${text.trim().replaceAll('\n', '\n    ')}`;

const counts: Counts = {
  connection: 0,
  lookup: 0,
  'reverse-lookup': 0,
  attack: 0,
  interface: 0,
  client: 0,
};
/** The recovery times of each operation. */
const recoveries = new Map<string, number[]>();
const failedSeeds = new Set<number>();
let testbed = await Testbed.start(composeFolder, engines);

function formatViolations(violations: readonly Violation[]): string {
  const kinds = new Set(violations.map(({ kind }) => kind));
  const lines = [...kinds].flatMap((kind) => {
    const all = violations.filter((each) => each.kind === kind);
    const hidden = all.length - MAX_SHOWN_PER_KIND;
    return [
      ...all
        .slice(0, MAX_SHOWN_PER_KIND)
        .map(({ subject, detail }) => `VIOLATION ${kind}: ${subject}: ${indent(detail).trim()}`),
      ...(hidden > 0 ? [`… and ${hidden} more of this kind`] : []),
    ];
  });
  return [...formatSafetyNotice(violations), ...lines].join('\n');
}

function saveLogs(seed: number): string {
  const folder = join(projectRoot, `.tmp/docker-chaos-${seed}`);
  mkdirSync(folder, { recursive: true });
  for (const { name, host } of [...Object.values(testbed.hosts), testbed.reference]) {
    for (const log of ['weave.log', 'dockerd.log']) {
      const path = host.pathOf(`/var/log/${log}`);
      if (existsSync(path)) copyFileSync(path, join(folder, `${name}-${log}`));
    }
  }
  return folder;
}

async function runApplication(seed: number): Promise<void> {
  const random = createRandom(seed);
  const application = generateApplication(random);
  const steps = [DEPLOY, ...generateSteps(application, random, stepCount, first)];
  const comparison = new Comparison(testbed, application, counts);
  /** Runs and reports one step, and returns whether it passed. */
  const report = async (operation: string, title: string, run: () => Promise<StepResult>) => {
    const startedMs = performance.now();
    const { recoveryMs, waitedFor: last, violations } = await run();
    recoveries.set(operation, [...(recoveries.get(operation) ?? []), recoveryMs]);
    const cause = last && `${last.kind}: ${last.subject}: ${last.detail.split('\n')[0]}`;
    const wait = cause ? `; until ${seconds(recoveryMs)} s, ${cause.slice(0, 200)}` : '';
    const took = seconds(performance.now() - startedMs);
    print(`seed ${seed}: ${`${operation} ${title}`.trim()} (${took} s)${wait}`);
    if (violations.length === 0) return true;
    failedSeeds.add(seed);
    const addresses = [...listAddresses(comparison.weave)].map((pair) => pair.join(' has '));
    console.log(formatViolations(violations));
    console.log(indent([formatApplication(application), ...addresses].join('\n')));
    print(`the logs of the routers and engines are in ${saveLogs(seed)}`);
    if (values.inspect) await waitForInspection();
    return false;
  };
  for (const step of steps) {
    // Doctor is slow, so it runs only at the end, on one host in turn.
    const doctorHost = step === steps.at(-1) ? HOSTS[seed % HOSTS.length] : undefined;
    if (!(await report(step.operation, step.title, () => comparison.run(step, doctorHost)))) break;
  }
  if (await report('remove', '', () => comparison.remove())) return;
  // What remains of this application would also fail the next one.
  testbed.close();
  testbed = await Testbed.start(composeFolder, engines);
}

async function waitForInspection(): Promise<void> {
  for (const { name, host } of [...Object.values(testbed.hosts), testbed.reference]) {
    print(`to enter ${name}: nsenter --all --target ${host.pathOf('').split('/')[2]}`);
  }
  await holdFor(INSPECTION_MS);
}

print(`starting with seed ${firstSeed} and the engines ${engines.join(', ')}`);
const startedMs = performance.now();
let seed = firstSeed;
while (seed < endSeed || performance.now() - startedMs < durationMs) await runApplication(seed++);

const minutes = ((performance.now() - startedMs) / 60_000).toFixed(1);
const questions = Object.entries(counts).map(([kind, count]) => `${count} ${kind}s`);
const totals = `${seed - firstSeed} applications and ${[...recoveries.values()].flat().length} steps`;
print(`${totals} in ${minutes} minutes, with ${questions.join(', ')}`);
const row = (name: string, ...cells: (string | number)[]): string =>
  name.padEnd(20) + cells.map((cell) => `${cell}`.padStart(12)).join('');
console.log(row('operation', 'steps', 'median (s)', 'longest (s)'));
for (const [operation, times] of [...recoveries].sort(([a], [b]) => a.localeCompare(b))) {
  times.sort((a, b) => a - b);
  const figures = [times[times.length >> 1] ?? 0, times.at(-1) ?? 0];
  console.log(row(operation, times.length, ...figures.map(seconds)));
}
if (failedSeeds.size === 0) exitWith(0, 'No violations.');
exitWith(
  1,
  `FAILED with seeds ${[...failedSeeds].join(', ')}. To repeat one, keep the other options and pass --minutes 0 --applications 1 --seed SEED.`,
);
