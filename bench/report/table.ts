/** Formats benchmark results as text tables of measurements, ratios and targets. */
import { MEASURES, type MeasureKey, mediansOf, type Release, type Sample } from '../sample.js';
import type { System } from '../system.js';
import { ratioToField, ratioToVxlan, type Target } from './targets.js';

const PERFORMANCE: readonly MeasureKey[] = [
  ...(['tcp1Mbps', 'tcp4Mbps', 'smallFps', 'largeFps', 'quicMbps'] as const),
  ...(['smallLossPercent', 'largeLossPercent'] as const),
];
const COST: readonly MeasureKey[] = [
  ...([
    'floodMeanMs',
    'pingP50Ms',
    'pingP99Ms',
    'cpuPerGb',
    'overlayCpuPerGb',
    'quicCpuPerGb',
  ] as const),
  ...(['residentIdleMb', 'residentLoadedMb', 'loopDelayP99Ms'] as const),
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

type Labelled = Pick<System, 'id' | 'label'>;

function figures(
  samples: readonly Sample[],
  systems: readonly Labelled[],
  keys: readonly MeasureKey[],
): string {
  const rows = systems.map(({ id, label }) => {
    const medians = mediansOf(samples, id);
    return [label, ...keys.map((key) => formatValue(medians[key], MEASURES[key].digits))];
  });
  const heads = ['median of all rounds', ...keys.map((key) => MEASURES[key].label)];
  const units = ['', ...keys.map((key) => MEASURES[key].unit)];
  return alignColumns([heads, units, ...rows]);
}

/**
 * Formats the results relative to VXLAN and to the best competitor. Ratios depend less on the
 * machine than absolute values do.
 */
function ratios(samples: readonly Sample[], systems: readonly Labelled[]): string {
  const rows = systems.map(({ id, label }) => [
    label,
    formatValue(ratioToVxlan(samples, id, 'tcp1Mbps'), 2),
    formatValue(ratioToField(samples, id, 'tcp1Mbps', 'more'), 2),
    formatValue(ratioToVxlan(samples, id, 'smallFps'), 2),
    formatValue(ratioToField(samples, id, 'smallFps', 'more'), 2),
    formatValue(ratioToField(samples, id, 'floodMeanMs', 'less'), 2),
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

export function formatTargets(targets: readonly Target[]): string {
  const verdict = { true: 'reached', false: 'NOT REACHED', null: 'not measured' } as const;
  const rows = targets.map(({ what, wanted, value, digits, reached }) => [
    what,
    wanted,
    formatValue(value, digits),
    verdict[`${reached}`],
  ]);
  return alignColumns([['target', 'limit', 'result', 'verdict'], ...rows]);
}

/**
 * Describes which version of a competitor is measured, with the reason if it is not the newest
 * release.
 */
export function formatRelease(id: string, { version, origin, fallbackReason }: Release): string {
  const name = `${id} ${version ?? '(unknown version)'}`;
  const from = origin === 'source' ? 'built from source' : "the distribution's package";
  return fallbackReason === null
    ? `${name}: the newest release, ${from}`
    : `${name}: FALLBACK, ${from}, because ${fallbackReason}`;
}

/** Adds the version to a competitor's label in tables and charts, and marks a fallback. */
export function labelWithRelease(label: string, { version, fallbackReason }: Release): string {
  return `${label}, ${version ?? 'unknown version'}${fallbackReason === null ? '' : ' (fallback)'}`;
}

/** Lists the measured version of each competitor, with the notes of its samples. */
export function formatReleases(
  releases: Readonly<Record<string, Release>>,
  samples: readonly Sample[],
): string[] {
  return Object.entries(releases).flatMap(([id, release]) => {
    const notes = samples.flatMap((sample) => (sample.system === id ? sample.notes : []));
    return [formatRelease(id, release), ...[...new Set(notes)].map((note) => `  ${note}`)];
  });
}

export function formatResults(
  samples: readonly Sample[],
  systems: readonly Labelled[],
  targets: readonly Target[],
): string {
  const measured = systems.filter(({ id }) => samples.some(({ system }) => system === id));
  const parts = [formatTargets(targets)];
  if (measured.length > 0) {
    parts.unshift(
      figures(samples, measured, PERFORMANCE),
      figures(samples, measured, COST),
      ratios(samples, measured),
    );
  }
  return parts.join('\n\n');
}
