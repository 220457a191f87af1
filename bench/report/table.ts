/** Formats benchmark results as text tables of measurements, ratios and targets. */
import {
  APPLICATION_METRIC_KEYS,
  BENCH_METRICS,
  type BenchMetricKey,
  type BenchSample,
  type CompetitorRelease,
  computeMedians,
} from '../sample.ts';
import type { SystemUnderTest } from '../system.ts';
import { ratioToBestCompetitor, ratioToVxlan } from './targets.ts';
import type { PerformanceTarget } from './verdict.ts';

const PERFORMANCE: readonly BenchMetricKey[] = [
  ...(['tcp1Mbps', 'tcp4Mbps', 'smallFps', 'largeFps', 'quicMbps'] as const),
  ...(['smallLossPercent', 'largeLossPercent'] as const),
];
const COST: readonly BenchMetricKey[] = [
  ...([
    'floodMeanMs',
    'pingP50Ms',
    'pingP99Ms',
    'cpuPerGb',
    'overlayCpuPerGb',
    'quicCpuPerGb',
  ] as const),
  ...(['residentIdleMb', 'privateIdleMb', 'residentLoadedMb', 'privateLoadedMb'] as const),
  'loopDelayP99Ms',
];

export function formatValue(value: number | null, digits: number): string {
  return value === null ? '–' : value.toFixed(digits);
}

/** Formats rows as a table. The first column is left-aligned and the others are right-aligned. */
export function alignColumns(rows: readonly (readonly string[])[]): string {
  const widths = (rows[0] ?? []).map((_, column) =>
    Math.max(...rows.map((row) => (row[column] ?? '').length)),
  );
  const line = (row: readonly string[]): string =>
    row
      .map((cell, column) =>
        column === 0 ? cell.padEnd(widths[0] ?? 0) : cell.padStart(widths[column] ?? 0),
      )
      .join('  ')
      .trimEnd();
  return rows.map(line).join('\n');
}

type Labelled = Pick<SystemUnderTest, 'id' | 'label'>;

function formatMedians(
  samples: readonly BenchSample[],
  systems: readonly Labelled[],
  keys: readonly BenchMetricKey[],
): string {
  const rows = systems.map(({ id, label }) => {
    const medians = computeMedians(samples, id);
    return [label, ...keys.map((key) => formatValue(medians[key], BENCH_METRICS[key].digits))];
  });
  const heads = ['median of all rounds', ...keys.map((key) => BENCH_METRICS[key].label)];
  const units = ['', ...keys.map((key) => BENCH_METRICS[key].unit)];
  return alignColumns([heads, units, ...rows]);
}

/**
 * Formats the results as ratios to kernel VXLAN and to the best competing overlay. Ratios depend
 * less on the machine than absolute values do.
 */
function formatRatios(samples: readonly BenchSample[], systems: readonly Labelled[]): string {
  const rows = systems.map(({ id, label }) => [
    label,
    formatValue(ratioToVxlan(samples, id, 'tcp1Mbps'), 2),
    formatValue(ratioToBestCompetitor(samples, id, 'tcp1Mbps'), 2),
    formatValue(ratioToVxlan(samples, id, 'smallFps'), 2),
    formatValue(ratioToBestCompetitor(samples, id, 'smallFps'), 2),
    formatValue(ratioToBestCompetitor(samples, id, 'floodMeanMs'), 2),
  ]);
  const heads = [
    'ratio',
    'TCP / VXLAN',
    'TCP / best competitor',
    '64 B / VXLAN',
    '64 B / best competitor',
  ];
  return alignColumns([[...heads, 'ping / best competitor'], ...rows]);
}

/** Formats the medians of the application tests, with one column per system. */
export function formatApplicationResults(samples: readonly BenchSample[]): string {
  const ids = [...new Set(samples.map(({ system }) => system))];
  const medians = ids.map((id) => computeMedians(samples, id));
  const rows = APPLICATION_METRIC_KEYS.map((key) => {
    const { label, unit, digits } = BENCH_METRICS[key];
    return [`${label}, ${unit}`, ...medians.map((values) => formatValue(values[key], digits))];
  });
  return alignColumns([['applications, median of all rounds', ...ids], ...rows]);
}

const VERDICT_TEXTS: Readonly<Record<PerformanceTarget['verdict'], string>> = {
  reached: 'reached',
  missed: 'GOAL MISSED',
  regressed: 'REGRESSION',
  'not measured': 'not measured',
};

export function formatTargets(targets: readonly PerformanceTarget[]): string {
  // Round the limits, because some are computed and have floating-point errors.
  const formatLimit = (limit: number): string => `${Number(limit.toFixed(3))}`;
  const rows = targets.map(({ what, comparison, goal, floor, value, verdict }) => [
    what,
    `${comparison} ${formatLimit(goal)}`,
    formatLimit(floor),
    formatValue(value, 2),
    VERDICT_TEXTS[verdict],
  ]);
  return alignColumns([['target', 'goal', 'floor', 'result', 'verdict'], ...rows]);
}

/**
 * Describes which version of a competing overlay is measured. If it is not the newest release, the
 * description includes the reason.
 */
export function formatCompetitorRelease(
  id: string,
  { version, origin, fallbackReason }: CompetitorRelease,
): string {
  const name = `${id} ${version ?? '(unknown version)'}`;
  const from = origin === 'source' ? 'built from source' : "the distribution's package";
  return fallbackReason === null
    ? `${name}: the newest release, ${from}`
    : `${name}: FALLBACK, ${from}, because ${fallbackReason}`;
}

/**
 * Appends the version to a competing overlay's label in tables and charts. Also appends
 * "(fallback)" if that version may not be the newest release.
 */
export function appendVersionToLabel(
  label: string,
  { version, fallbackReason }: CompetitorRelease,
): string {
  return `${label}, ${version ?? 'unknown version'}${fallbackReason === null ? '' : ' (fallback)'}`;
}

/**
 * Lists the measured version of each competing overlay, followed by any notes from its
 * measurements.
 */
export function formatCompetitorReleases(
  releases: Readonly<Record<string, CompetitorRelease>>,
  samples: readonly BenchSample[],
): string[] {
  return Object.entries(releases).flatMap(([id, release]) => {
    const notes = samples.flatMap((sample) => (sample.system === id ? sample.notes : []));
    return [
      formatCompetitorRelease(id, release),
      ...[...new Set(notes)].map((note) => `  ${note}`),
    ];
  });
}

export function formatSpeedResults(
  samples: readonly BenchSample[],
  systems: readonly Labelled[],
): string {
  const measured = systems.filter(({ id }) => samples.some(({ system }) => system === id));
  return [
    formatMedians(samples, measured, PERFORMANCE),
    formatMedians(samples, measured, COST),
    formatRatios(samples, measured),
  ].join('\n\n');
}
