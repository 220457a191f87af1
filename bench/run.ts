#!/usr/bin/env node
/**
 * Implements `npm run bench`, which compares Weave Net with other overlays on one machine. The
 * benchmark measures each overlay in turn and then repeats, so that changes in background load
 * affect all overlays equally. See README.md.
 */
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { errorText } from '../lib/core/errors.ts';
import { projectRoot } from '../test/support/vectors.ts';
import { benchmarkAgainst } from './against.ts';
import {
  benchmarkImpairedLinks,
  evaluateImpairedTargets,
  formatImpairedResults,
  type ImpairedSample,
} from './impaired.ts';
import { describeMachine, formatMachineSummary } from './machine.ts';
import { benchmarkOverlay } from './measure/measure-system.ts';
import { IDLE_CPU_UTILISATION_THRESHOLD } from './measure/quiet.ts';
import { type MicrobenchmarkReport, runMicrobenchmarks } from './micro/run.ts';
import { addBuiltProgramsToPath, buildNewestCompetitorRelease } from './newest.ts';
import { type BenchOptions, parseBenchOptions, USAGE } from './options.ts';
import { drawChart, drawSummaryChart } from './report/chart.ts';
import {
  appendVersionToLabel,
  formatApplicationResults,
  formatCompetitorRelease,
  formatCompetitorReleases,
  formatSpeedResults,
  formatTargets,
  formatValue,
} from './report/table.ts';
import {
  evaluateApplicationTargets,
  evaluateMicrobenchmarkTargets,
  evaluateSpeedTargets,
} from './report/targets.ts';
import { hasRegression, type PerformanceTarget } from './report/verdict.ts';
import {
  type BenchSample,
  type CompetitorRelease,
  computeMedians,
  listFailedSystems,
  listFailures,
  type SkippedSystem,
} from './sample.ts';
import type { SystemUnderTest } from './system.ts';
import {
  describeMissingPrograms,
  IMPAIRED_SYSTEM_IDS,
  SYSTEMS_UNDER_TEST,
  selectSystemsUnderTest,
} from './systems/system-list.ts';

/** The load average above which the benchmark warns that its results are unreliable. */
const BUSY_LOAD = 0.5;
/** The time reserved for the microbenchmarks at the end of a run. */
const MICRO_MS = 60_000;
/** The time reserved for one round on impaired links. */
const IMPAIRED_MS = 120_000;

const keepFolder = mkdtempSync(join(tmpdir(), 'weave-bench-'));
process.on('exit', () => rmSync(keepFolder, { recursive: true, force: true }));

const startedMs = performance.now();
const elapsed = (): string => {
  const seconds = Math.round((performance.now() - startedMs) / 1000);
  return `${Math.floor(seconds / 60)}:${String(seconds % 60).padStart(2, '0')}`;
};

/** Shows the current step on a terminal, overwriting the previous step. */
function showStep(text: string): void {
  if (process.stderr.isTTY) process.stderr.write(`\r\x1b[2K${elapsed()} ${text}`);
}

function logProgress(text: string): void {
  if (process.stderr.isTTY) process.stderr.write('\r\x1b[2K');
  console.log(`${elapsed()} ${text}`);
}

async function selectRunnableSystems(
  systems: readonly SystemUnderTest[],
  options: BenchOptions,
  releases: ReadonlyMap<string, CompetitorRelease>,
  skipped: SkippedSystem[],
): Promise<SystemUnderTest[]> {
  const result: SystemUnderTest[] = [];
  for (const system of systems) {
    const obstacle = describeMissingPrograms(system) ?? (await system.refusal?.(options)) ?? null;
    if (obstacle === null) {
      result.push(system);
      continue;
    }
    const buildError = releases.get(system.id)?.fallbackReason ?? null;
    const reason = buildError === null ? obstacle : `${obstacle}; ${buildError}`;
    skipped.push({ system: system.id, reason });
    logProgress(`SKIPPED ${system.label}: ${reason}`);
  }
  return result;
}

function formatLoadWarning(otherShare: number): string {
  const other = Math.round(otherShare * 100);
  return otherShare > IDLE_CPU_UTILISATION_THRESHOLD
    ? ` (UNRELIABLE: background load used ${other}% of the CPU)`
    : '';
}

function summary(sample: BenchSample, options: BenchOptions): string {
  const { values, otherShare } = sample;
  const results = options.appsOnly
    ? `ping ${formatValue(values.cubicPingP50Ms, 2)} ms at ${formatValue(values.cubicMbps, 0)} Mbit/s, ` +
      `CPU ${formatValue(values.cpu8000PpsPercent, 0)}% at 8,000 packets/s, ` +
      `Redis ${formatValue(values.redis1Rps, 0)} / ${formatValue(values.redis50Rps, 0)} requests/s`
    : `${formatValue(values.tcp1Mbps, 0)} / ${formatValue(values.tcp4Mbps, 0)} Mbit/s, ` +
      `${formatValue(values.smallFps, 0)} small and ${formatValue(values.largeFps, 0)} large ` +
      `frames/s, ping ${formatValue(values.floodMeanMs, 3)} ms`;
  return [results + formatLoadWarning(otherShare), ...listFailures(sample)].join('; ');
}

async function runRounds(
  systems: readonly SystemUnderTest[],
  options: BenchOptions,
  skipped: SkippedSystem[],
): Promise<BenchSample[]> {
  const samples: BenchSample[] = [];
  const budgetMs =
    options.maxMinutes * 60_000 -
    (options.micro ? MICRO_MS : 0) -
    (options.impaired ? IMPAIRED_MS : 0);
  let longestRoundMs = 0;
  for (let round = 1; round <= options.rounds; round++) {
    const beganMs = performance.now();
    if (round > 1 && beganMs - startedMs + longestRoundMs > budgetMs) {
      logProgress(`skipping the remaining rounds to stay within ${options.maxMinutes} minutes`);
      break;
    }
    for (const [index, system] of systems.entries()) {
      const where = `round ${round}/${options.rounds}, ${index + 1}/${systems.length}`;
      const progress = (step: string): void => showStep(`${where} ${system.label}: ${step} …`);
      try {
        const sample = await benchmarkOverlay(system, round, options, {
          keepDirectory: keepFolder,
          progress,
        });
        samples.push(sample);
        logProgress(`${where} ${system.label}: ${summary(sample, options)}`);
      } catch (error) {
        const reason = `round ${round}: ${errorText(error)}`;
        skipped.push({ system: system.id, reason });
        logProgress(`${where} FAILED ${system.label}: ${reason}`);
      }
    }
    longestRoundMs = Math.max(longestRoundMs, performance.now() - beganMs);
  }
  return samples;
}

/** Measures the systems on impaired links. Rounds that would exceed the time budget are skipped. */
async function runImpairedRounds(
  systems: readonly SystemUnderTest[],
  options: BenchOptions,
): Promise<ImpairedSample[]> {
  const samples: ImpairedSample[] = [];
  const { rounds } = options;
  for (let round = 1; round <= rounds; round++) {
    const beganMs = performance.now();
    for (const system of systems) {
      const where = `impaired links, round ${round}/${rounds}, ${system.id}`;
      const sample = await benchmarkImpairedLinks(system, round, options, {
        keepDirectory: keepFolder,
        progress: (step) => showStep(`${where}: ${step} …`),
      });
      samples.push(sample);
      const speeds = Object.values(sample.megabits).map(Math.round).join(' / ');
      logProgress(`${where}: ${speeds} Mbit/s${formatLoadWarning(sample.otherShare)}`);
    }
    const roundMs = performance.now() - beganMs;
    if (performance.now() - startedMs + roundMs > options.maxMinutes * 60_000) break;
  }
  return samples;
}

interface Outcome {
  readonly date: string;
  readonly samples: readonly BenchSample[];
  readonly systems: readonly SystemUnderTest[];
  /** The measured version of each competitor, by system ID. */
  readonly releases: Readonly<Record<string, CompetitorRelease>>;
  readonly skipped: readonly SkippedSystem[];
  readonly targets: readonly PerformanceTarget[];
  readonly impaired: readonly ImpairedSample[];
  readonly micro: MicrobenchmarkReport | null;
  /** The formatted result tables. */
  readonly text: string;
}

function writeResults(options: BenchOptions, machine: object, caption: string, all: Outcome): void {
  const directory = options.outputDirectory ?? join(projectRoot, 'bench/results');
  const name = options.jumbo ? 'latest-jumbo' : 'latest';
  mkdirSync(directory, { recursive: true });
  const { date, samples, systems, releases, skipped, targets, micro, impaired } = all;
  const medians = Object.fromEntries(systems.map(({ id }) => [id, computeMedians(samples, id)]));
  const content = {
    date,
    machine,
    // Omit the output directory, because published results must not contain a local path.
    options: { ...options, outputDirectory: null },
    releases,
    targets,
    medians,
    skipped,
    micro,
    impaired,
    samples,
  };
  writeFileSync(join(directory, `${name}.json`), `${JSON.stringify(content, null, 1)}\n`);
  const stages = micro === null ? '' : `\nmicrobenchmarks\n${micro.text}\n`;
  const busy = samples.filter(
    ({ otherShare }) => otherShare > IDLE_CPU_UTILISATION_THRESHOLD,
  ).length;
  const quiet = `${busy} of ${samples.length} measurements were affected by background load`;
  writeFileSync(join(directory, `${name}.txt`), `${caption}\n${quiet}\n\n${all.text}${stages}`);
  if (samples.length > 0) {
    writeFileSync(join(directory, `${name}.svg`), drawChart(samples, systems, caption));
    writeFileSync(
      join(directory, `${name}-summary.svg`),
      drawSummaryChart(samples, systems, caption),
    );
  }
  logProgress(`results written to ${join(directory, name)}.json`);
}

async function main(options: BenchOptions): Promise<void> {
  const machine = describeMachine();
  const date = new Date().toISOString().slice(0, 10);
  console.log(formatMachineSummary(machine, date));
  if (machine.loadBefore > BUSY_LOAD) {
    logProgress(
      `the load average is already ${machine.loadBefore.toFixed(1)}, so the results may be unreliable`,
    );
  }
  const skipped: SkippedSystem[] = [];
  const chosen = selectSystemsUnderTest(options);
  if (chosen.length === 0 && !options.microOnly) {
    console.error(
      `--only ${options.only.join(',')} does not match any system; use --list to see the available systems`,
    );
    process.exitCode = 2;
    return;
  }
  addBuiltProgramsToPath();
  const prepared = new Map<string, CompetitorRelease>();
  for (const system of chosen.filter(({ group }) => group === 'field')) {
    showStep(`building ${system.id} …`);
    prepared.set(system.id, buildNewestCompetitorRelease(system));
  }
  const releases: Record<string, CompetitorRelease> = {};
  const systems = (await selectRunnableSystems(chosen, options, prepared, skipped)).map(
    (system) => {
      const release = prepared.get(system.id);
      if (release === undefined) return system;
      releases[system.id] = release;
      logProgress(formatCompetitorRelease(system.id, release));
      return { ...system, label: appendVersionToLabel(system.label, release) };
    },
  );
  if (options.against !== null) {
    const deps = { keepDirectory: keepFolder, progress: showStep };
    const hasRegressed = await benchmarkAgainst(options.against, systems, options, deps);
    process.exitCode = skipped.length > 0 || (options.check && hasRegressed) ? 1 : 0;
    return;
  }
  /** Prints the results of `apps` or `impaired`, which write no files. */
  const printPart = (table: string, targets: PerformanceTarget[], hasFailed: boolean): void => {
    console.log(`\n${table}\n\n${formatTargets(targets)}`);
    process.exitCode = hasFailed || (options.check && hasRegression(targets)) ? 1 : 0;
  };
  if (options.impairedOnly) {
    const impaired = await runImpairedRounds(systems, options);
    const hasFailed = impaired.some(({ failures }) => failures.length > 0);
    printPart(formatImpairedResults(impaired), evaluateImpairedTargets(impaired), hasFailed);
    return;
  }
  const samples = await runRounds(systems, options, skipped);
  if (options.appsOnly) {
    const hasFailed = skipped.length > 0 || samples.flatMap(listFailures).length > 0;
    printPart(formatApplicationResults(samples), evaluateApplicationTargets(samples), hasFailed);
    return;
  }
  const impairedSystems = systems.filter(({ id }) => IMPAIRED_SYSTEM_IDS.includes(id));
  const impaired = options.impaired ? await runImpairedRounds(impairedSystems, options) : [];
  const micro = options.micro ? await runMicrobenchmarks(showStep) : null;
  const disturbed = samples.filter(
    ({ otherShare }) => otherShare > IDLE_CPU_UTILISATION_THRESHOLD,
  ).length;
  if (disturbed > 0) {
    logProgress(`${disturbed} of ${samples.length} measurements were affected by background load`);
  }
  const targets = [
    ...evaluateSpeedTargets(samples),
    ...evaluateApplicationTargets(samples),
    ...evaluateImpairedTargets(impaired),
    ...(micro === null ? [] : evaluateMicrobenchmarkTargets(micro)),
  ];
  if (micro !== null) logProgress(`microbenchmarks\n${micro.text}`);
  const lines: string[] = [];
  if (samples.length > 0) lines.push(formatSpeedResults(samples, systems), '');
  if (samples.length > 0 && options.apps) lines.push(formatApplicationResults(samples), '');
  if (impaired.length > 0) lines.push(formatImpairedResults(impaired), '');
  lines.push(formatTargets(targets), '');
  lines.push(...formatCompetitorReleases(releases, samples));
  for (const { system, reason } of skipped) lines.push(`skipped ${system}: ${reason}`);
  const text = `${lines.join('\n')}\n`;
  console.log(`\n${text}`);
  const all: Outcome = {
    date,
    samples,
    systems,
    releases,
    skipped,
    targets,
    micro,
    impaired,
    text,
  };
  writeResults(options, machine, formatMachineSummary(machine, date), all);
  const failed = listFailedSystems(skipped, samples, impaired);
  const ownFailures = systems.filter(({ id, group }) => group === 'ours' && failed.has(id));
  for (const { label } of ownFailures) logProgress(`FAILED ${label}: its results are incomplete`);
  process.exitCode = ownFailures.length > 0 || (options.check && hasRegression(targets)) ? 1 : 0;
}

const request = parseBenchOptions(process.argv.slice(2));
if (request.kind === 'usage') {
  console.log(request.error === null ? USAGE : `${request.error}\n${USAGE}`);
  process.exitCode = request.error === null ? 0 : 2;
} else if (request.kind === 'list') {
  for (const { id, group, label, needs } of SYSTEMS_UNDER_TEST) {
    const packages = [...new Set(Object.values(needs))].join(', ');
    console.log(`${id.padEnd(22)}${group.padEnd(10)}${label.padEnd(48)}${packages}`);
  }
} else if (process.getuid?.() !== 0) {
  console.error('The benchmark must run as root because it creates network namespaces.');
  process.exitCode = 2;
} else {
  await main(request.options);
}
