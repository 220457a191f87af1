/** Summarises the transfers of `npm run bench -- paths`, and compares them with their targets. */
import { IDLE_CPU_UTILISATION_THRESHOLD } from '../measure/quiet.ts';
import { finiteValues, median } from '../report/statistics.ts';
import { alignColumns, formatValue } from '../report/table.ts';
import { PATH_LIMITS } from '../report/targets.ts';
import { atLeast, atMost, type PerformanceTarget } from '../report/verdict.ts';
import { type Counters, PATHS } from './network.ts';

const COLUMNS = [
  { key: 'megabits', title: 'Mbit/s', digits: 0 },
  { key: 'overlaySecondsPerGb', title: 'CPU s/GB', digits: 1 },
  { key: 'machineSecondsPerGb', title: 'machine s/GB', digits: 1 },
  { key: 'retransmits', title: 'retransmissions', digits: 0 },
  { key: 'pingP50Ms', title: 'ping p50, ms', digits: 1 },
  { key: 'pingP99Ms', title: 'p99', digits: 1 },
] as const;
type Metric = (typeof COLUMNS)[number]['key'];

export interface PathSample extends Readonly<Record<Metric, number | null>> {
  readonly path: string;
  /** `Weave Net`, `Tailscale`, or the commit that `--against` names. */
  readonly system: string;
  readonly round: number;
  /** The route that the data was seen to take. */
  readonly route: string;
  readonly drops: Counters;
  /** The share of the CPUs that background load or steal time took. */
  readonly otherShare: number;
}

type Samples = readonly PathSample[];

const select = (samples: Samples, path: string, system: string): Samples =>
  samples.filter((sample) => sample.path === path && sample.system === system);

export function computePathMedian(
  samples: Samples,
  path: string,
  system: string,
  key: Metric,
): number | null {
  return median(finiteValues(select(samples, path, system).map((sample) => sample[key])));
}

/** Returns the median over the rounds of our result divided by Tailscale's. */
function ratioToTailscale(samples: Samples, path: string, key: Metric): number | null {
  const ratios = select(samples, path, 'Weave Net').map((ours) => {
    const theirs = select(samples, path, 'Tailscale').find(({ round }) => round === ours.round);
    return (ours[key] ?? Number.NaN) / (theirs?.[key] ?? Number.NaN);
  });
  return median(finiteValues(ratios));
}

export function evaluatePathTargets(samples: Samples): PerformanceTarget[] {
  return Object.entries(PATH_LIMITS).flatMap(([path, { throughput, cpu, ping }]) => {
    const ratio = (key: Metric) => ratioToTailscale(samples, path, key);
    return [
      atLeast(`${path}, throughput / Tailscale`, throughput, ratio('megabits')),
      atMost(`${path}, CPU per GB / Tailscale`, cpu, ratio('overlaySecondsPerGb')),
      ...(ping ? [atMost(`${path}, ping p50 / Tailscale`, ping, ratio('pingP50Ms'))] : []),
    ];
  });
}

export function formatPathMedians(samples: Samples): string {
  const systems = [...new Set(samples.map(({ system }) => system))];
  const rows = PATHS.flatMap(({ id, title }) =>
    systems.map((system) => [
      `${title}, ${system}`,
      ...COLUMNS.map(({ key, digits }) =>
        formatValue(computePathMedian(samples, id, system, key), digits),
      ),
    ]),
  );
  return alignColumns([['medians', ...COLUMNS.map(({ title }) => title)], ...rows]);
}

export function formatPathSample(sample: PathSample): string {
  const { path, round, system, route, megabits, retransmits, pingP50Ms, otherShare } = sample;
  const parts = [
    `${formatValue(megabits, 0)} Mbit/s over ${route}`,
    `ping ${formatValue(pingP50Ms, 1)} ms`,
    `${retransmits} retransmissions`,
    ...Object.entries(sample.drops).map(([name, count]) => `${name}=${count}`),
  ];
  if (otherShare > IDLE_CPU_UTILISATION_THRESHOLD)
    parts.push(`UNRELIABLE: background load used ${Math.round(otherShare * 100)}% of the CPU`);
  return `${path}, round ${round}, ${system}: ${parts.join(', ')}`;
}
