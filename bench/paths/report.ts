/** Summarises the transfers of `npm run bench -- paths`, and compares them with their targets. */
import { IDLE_CPU_UTILISATION_THRESHOLD } from '../measure/quiet.js';
import { finiteValues, median } from '../report/statistics.js';
import { alignColumns, formatValue } from '../report/table.js';
import { atLeast, atMost, type PerformanceTarget } from '../report/verdict.js';
import { type Counters, PATHS } from './network.js';

const SYSTEMS = ['Weave Net', 'Tailscale'] as const;
const COLUMNS = [
  { key: 'megabits', title: 'Mbit/s', digits: 0 },
  { key: 'overlaySecondsPerGb', title: 'CPU s/GB', digits: 1 },
  { key: 'machineSecondsPerGb', title: 'machine s/GB', digits: 1 },
  { key: 'retransmits', title: 'retransmissions', digits: 0 },
  { key: 'pingP50Ms', title: 'ping p50, ms', digits: 1 },
  { key: 'pingP99Ms', title: 'p99', digits: 1 },
] as const;
type Metric = (typeof COLUMNS)[number]['key'];

/** The floors for the ratios of our results to Tailscale's, by path. */
const FLOORS: Readonly<Record<string, { throughput: number; cpu: number }>> = {
  direct: { throughput: 1.4, cpu: 0.65 },
  relayed: { throughput: 1.4, cpu: 0.7 },
  'no-udp': { throughput: 2.5, cpu: 0.5 },
  line: { throughput: 0.9, cpu: 0.7 },
  modem: { throughput: 0.9, cpu: 0.9 },
};
const THROUGHPUT_GOALS: Readonly<Record<string, number>> = { direct: 2.5, relayed: 1.6 };

export interface PathSample extends Readonly<Record<Metric, number | null>> {
  readonly path: string;
  readonly system: (typeof SYSTEMS)[number];
  readonly round: number;
  /** The route that the data was seen to take. */
  readonly route: string;
  readonly drops: Counters;
  /** The share of the CPUs that background load or steal time took. */
  readonly otherShare: number;
}

type Samples = readonly PathSample[];

const select = (samples: Samples, path: string, system: PathSample['system']): Samples =>
  samples.filter((sample) => sample.path === path && sample.system === system);

export function computePathMedian(
  samples: Samples,
  path: string,
  system: PathSample['system'],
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
  return Object.entries(FLOORS).flatMap(([path, { throughput, cpu }]) => [
    atLeast(
      `${path}, throughput / Tailscale`,
      { goal: THROUGHPUT_GOALS[path] ?? Math.max(1, throughput), floor: throughput },
      ratioToTailscale(samples, path, 'megabits'),
    ),
    atMost(
      `${path}, CPU per GB / Tailscale`,
      { goal: 0.5, floor: cpu },
      ratioToTailscale(samples, path, 'overlaySecondsPerGb'),
    ),
  ]);
}

export function formatPathMedians(samples: Samples): string {
  const rows = PATHS.flatMap(({ id, title }) =>
    SYSTEMS.map((system) => [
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
