/** Defines the metrics collected for each system and the result types stored in latest.json. */
import { finiteValues, median } from './report/statistics.ts';

interface MetricDefinition {
  readonly label: string;
  readonly unit: string;
  readonly digits: number;
  readonly better: 'more' | 'less';
}

const MILLISECONDS = { unit: 'ms', digits: 2, better: 'less' } as const;
const LOSS = { unit: '%', digits: 2, better: 'less' } as const;
const THROUGHPUT = { unit: 'Mbit/s', digits: 0, better: 'more' } as const;
const CPU_SHARE = { unit: '% of a core', digits: 2, better: 'less' } as const;
const REQUEST_RATE = { unit: 'requests/s', digits: 0, better: 'more' } as const;

/** The metrics of measure/applications.ts, in table order. */
const APPLICATION_METRICS = {
  cubicPingP50Ms: { label: '16 CUBIC streams, ping p50', ...MILLISECONDS },
  cubicPingP99Ms: { label: '16 CUBIC streams, ping p99', ...MILLISECONDS },
  cubicPingLossPercent: { label: '16 CUBIC streams, ping loss', ...LOSS },
  cubicMbps: { label: '16 CUBIC streams, throughput', ...THROUGHPUT },
  bbrPingP50Ms: { label: '16 BBR streams, ping p50', ...MILLISECONDS },
  bbrPingP99Ms: { label: '16 BBR streams, ping p99', ...MILLISECONDS },
  bbrPingLossPercent: { label: '16 BBR streams, ping loss', ...LOSS },
  bbrMbps: { label: '16 BBR streams, throughput', ...THROUGHPUT },
  uplinkPingP50Ms: { label: 'full 100 Mbit/s uplink, ping p50', ...MILLISECONDS },
  uplinkPingP99Ms: { label: 'full 100 Mbit/s uplink, ping p99', ...MILLISECONDS },
  uplinkPingLossPercent: { label: 'full 100 Mbit/s uplink, ping loss', ...LOSS },
  uplinkMbps: { label: 'full 100 Mbit/s uplink, throughput', ...THROUGHPUT },
  cpu8000PpsPercent: { label: 'CPU per host, 8,000 packets/s', ...CPU_SHARE },
  cpu1000PpsPercent: { label: 'CPU per host, 1,000 packets/s', ...CPU_SHARE },
  cpuIdlePercent: { label: 'CPU per host, idle', ...CPU_SHARE },
  redis1Rps: { label: 'Redis, 1 client', ...REQUEST_RATE },
  redis50Rps: { label: 'Redis, 50 clients', ...REQUEST_RATE },
  multicastLossPercent: { label: 'multicast bursts, loss', ...LOSS },
} as const;

export const BENCH_METRICS = {
  tcp1Mbps: { label: 'TCP 1 stream', unit: 'Mbit/s', digits: 0, better: 'more' },
  tcp4Mbps: { label: 'TCP 4 streams', unit: 'Mbit/s', digits: 0, better: 'more' },
  smallFps: { label: 'UDP 64 B', unit: 'frames/s', digits: 0, better: 'more' },
  largeFps: { label: 'UDP 1400 B', unit: 'frames/s', digits: 0, better: 'more' },
  quicMbps: { label: 'QUIC-like UDP', unit: 'Mbit/s', digits: 0, better: 'more' },
  smallLossPercent: { label: '64 B loss, 80 %', unit: '%', digits: 2, better: 'less' },
  largeLossPercent: { label: '1400 B loss, 80 %', unit: '%', digits: 2, better: 'less' },
  floodMeanMs: { label: 'flood ping', unit: 'ms mean', digits: 3, better: 'less' },
  pingP50Ms: { label: 'ping p50', unit: 'ms', digits: 3, better: 'less' },
  pingP99Ms: { label: 'ping p99', unit: 'ms', digits: 3, better: 'less' },
  cpuPerGb: { label: 'CPU, machine', unit: 's/GB', digits: 2, better: 'less' },
  overlayCpuPerGb: { label: 'CPU, overlay', unit: 's/GB', digits: 2, better: 'less' },
  startMbps: { label: 'TCP, first 10 s', unit: 'Mbit/s', digits: 0, better: 'more' },
  startCpuPerGb: { label: 'CPU, overlay, first 10 s', unit: 's/GB', digits: 2, better: 'less' },
  quicCpuPerGb: { label: 'CPU, QUIC-like', unit: 's/GB', digits: 2, better: 'less' },
  residentIdleMb: { label: 'RSS idle', unit: 'MB/host', digits: 1, better: 'less' },
  residentLoadedMb: { label: 'RSS loaded', unit: 'MB/host', digits: 1, better: 'less' },
  privateIdleMb: { label: 'private idle', unit: 'MB/host', digits: 1, better: 'less' },
  privateLoadedMb: { label: 'private loaded', unit: 'MB/host', digits: 1, better: 'less' },
  loopDelayP99Ms: { label: 'loop delay p99', unit: 'ms', digits: 1, better: 'less' },
  ...APPLICATION_METRICS,
} as const satisfies Record<string, MetricDefinition>;

export type BenchMetricKey = keyof typeof BENCH_METRICS;
const BENCH_METRIC_KEYS = Object.keys(BENCH_METRICS) as BenchMetricKey[];
export const APPLICATION_METRIC_KEYS = Object.keys(APPLICATION_METRICS) as BenchMetricKey[];

/**
 * The value of each metric, or null if the metric does not apply or its test failed. Failures are
 * listed in `BenchSample.notes`.
 */
export type BenchMetricValues = Record<BenchMetricKey, number | null>;

export function emptyMetricValues(): BenchMetricValues {
  return Object.fromEntries(BENCH_METRIC_KEYS.map((key) => [key, null])) as BenchMetricValues;
}

export interface BenchSample {
  readonly system: string;
  /** The repetition of the benchmark in which this sample was taken, starting at 1. */
  readonly round: number;
  readonly values: BenchMetricValues;
  /**
   * An estimate of how much CPU capacity unrelated work consumed, from 0 to 1. It is the higher of
   * two values: the CPU utilisation just before the test, and the hypervisor steal time during the
   * test.
   */
  readonly otherShare: number;
  /**
   * Error messages from failed tests, and the settings that the overlay negotiated, such as its
   * cipher.
   */
  readonly notes: readonly string[];
}

export interface MachineInfo {
  readonly cpu: string;
  readonly processors: number;
  readonly kernel: string;
  readonly node: string;
  readonly memoryMb: number;
  /** The one-minute load average at the start of the run. Above 0.5, results are unreliable. */
  readonly loadBefore: number;
}

/** The version of a competing overlay that was measured in a benchmark run. */
export interface CompetitorRelease {
  /**
   * The version number, or the commit date if the project has no releases. It is null if the
   * version is unknown.
   */
  readonly version: string | null;
  readonly origin: 'source' | 'distribution';
  /**
   * Null if the measured version is the newest release. Otherwise, a message that explains why an
   * older version may have been used.
   */
  readonly fallbackReason: string | null;
}

export interface SkippedSystem {
  readonly system: string;
  readonly reason: string;
}

export const listFailures = ({ notes }: BenchSample): string[] =>
  notes.filter((note) => note.includes(' failed: '));

/** Returns the IDs of the systems that did not start in some round, or failed a measurement. */
export function listFailedSystems(
  skipped: readonly SkippedSystem[],
  samples: readonly BenchSample[],
  impaired: readonly { readonly system: string; readonly failures: readonly string[] }[],
): Set<string> {
  const failed = [
    ...skipped,
    ...samples.filter((sample) => listFailures(sample).length > 0),
    ...impaired.filter(({ failures }) => failures.length > 0),
  ];
  return new Set(failed.map(({ system }) => system));
}

/** Returns the median of each metric over all rounds for one system. */
export function computeMedians(samples: readonly BenchSample[], system: string): BenchMetricValues {
  const systemSamples = samples.filter((sample) => sample.system === system);
  const values = emptyMetricValues();
  for (const key of BENCH_METRIC_KEYS) {
    values[key] = median(finiteValues(systemSamples.map((sample) => sample.values[key])));
  }
  return values;
}
