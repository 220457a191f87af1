/**
 * Defines the project's performance targets. Absolute results depend on the machine, so most
 * targets are ratios between Weave Net and another overlay on the same machine. A ratio is computed
 * for each repetition of the benchmark, and the median is reported. bench/README.md lists the
 * targets that were relaxed, and the reasons.
 */
import type { BenchMetricKey, BenchSample } from '../sample.js';
import { finiteValues, median } from './statistics.js';

/** The userspace overlays that Weave Net is compared with. */
const COMPETITOR_IDS = ['tinc', 'openvpn', 'vpncloud', 'nebula', 'wireguard-go'] as const;

export interface PerformanceTarget {
  readonly what: string;
  /** The threshold as text, such as `at least 0.3`. */
  readonly wanted: string;
  /** The measured value, or null if this run did not measure it. */
  readonly value: number | null;
  readonly digits: number;
  readonly reached: boolean | null;
}

/** The microbenchmark results that have targets. A value is null if it was not measured. */
export interface MicrobenchmarkResults {
  readonly heapMbPerMillionFrames: number | null;
  readonly privateMbIdle: number | null;
  readonly privateMbHundredPeers: number | null;
}

type Denominator = (round: readonly BenchSample[], key: BenchMetricKey) => number | null;

const findResult = (
  round: readonly BenchSample[],
  system: string,
  key: BenchMetricKey,
): number | null => round.find((sample) => sample.system === system)?.values[key] ?? null;

const of =
  (system: string): Denominator =>
  (round, key) =>
    findResult(round, system, key);

/**
 * Returns a function that selects the best result among the competing overlays in one benchmark
 * round.
 */
const bestCompetitor =
  (better: 'more' | 'less'): Denominator =>
  (round, key) => {
    const values = finiteValues(COMPETITOR_IDS.map((system) => findResult(round, system, key)));
    if (values.length === 0) return null;
    return better === 'more' ? Math.max(...values) : Math.min(...values);
  };

/**
 * Compares an overlay's result with a reference result, such as that of VXLAN. The function
 * computes the ratio for each repetition (round) of the benchmark, and returns the median. Returns
 * null if no repetition has both results.
 */
function computeMedianRatio(
  samples: readonly BenchSample[],
  system: string,
  key: BenchMetricKey,
  denominator: Denominator,
): number | null {
  const rounds = [...new Set(samples.map((sample) => sample.round))];
  const ratios = rounds.map((number) => {
    const round = samples.filter((sample) => sample.round === number);
    const top = findResult(round, system, key);
    const bottom = denominator(round, key);
    return top === null || bottom === null || bottom === 0 ? null : top / bottom;
  });
  return median(finiteValues(ratios));
}

export const computeRatioBetweenSystems = (
  samples: readonly BenchSample[],
  system: string,
  key: BenchMetricKey,
  other: string,
) => computeMedianRatio(samples, system, key, of(other));
export const ratioToVxlan = (
  samples: readonly BenchSample[],
  system: string,
  key: BenchMetricKey,
) => computeRatioBetweenSystems(samples, system, key, 'vxlan');
export const ratioToBestCompetitor = (
  samples: readonly BenchSample[],
  system: string,
  key: BenchMetricKey,
  better: 'more' | 'less',
) => computeMedianRatio(samples, system, key, bestCompetitor(better));

const atLeast = (what: string, limit: number, value: number | null): PerformanceTarget => ({
  what,
  value,
  digits: 2,
  wanted: `at least ${limit}`,
  reached: value === null ? null : value >= limit,
});

const atMost = (what: string, limit: number, value: number | null): PerformanceTarget => ({
  what,
  value,
  digits: 2,
  wanted: `at most ${limit}`,
  reached: value === null ? null : value <= limit,
});

const below = (
  what: string,
  limit: number,
  value: number | null,
  digits: number,
): PerformanceTarget => ({
  what,
  value,
  digits,
  wanted: `below ${limit}`,
  reached: value === null ? null : value < limit,
});

/**
 * Returns the worst result among all Weave Net configurations, for a metric where lower is better.
 * The result of a configuration is the median of its samples. Returns null if no configuration was
 * measured.
 */
function worstWeaveResult(samples: readonly BenchSample[], key: BenchMetricKey): number | null {
  const weaveSystemIds = [...new Set(samples.map(({ system }) => system))].filter((system) =>
    system.startsWith('ours'),
  );
  const medians = weaveSystemIds.map((system) =>
    median(finiteValues(samples.filter((s) => s.system === system).map((s) => s.values[key]))),
  );
  const values = finiteValues(medians);
  return values.length === 0 ? null : Math.max(...values);
}

export function evaluatePerformanceTargets(
  samples: readonly BenchSample[],
  micro: MicrobenchmarkResults,
): PerformanceTarget[] {
  const flood = ratioToBestCompetitor(samples, 'ours-aes', 'floodMeanMs', 'less');
  const toBestCompetitor = (system: string, key: BenchMetricKey) =>
    ratioToBestCompetitor(samples, system, key, 'more');
  return [
    atLeast('AES, TCP 1 stream / VXLAN', 0.2, ratioToVxlan(samples, 'ours-aes', 'tcp1Mbps')),
    atLeast('AES, TCP 1 stream / best competitor', 1.4, toBestCompetitor('ours-aes', 'tcp1Mbps')),
    atLeast('AES, TCP 4 streams / best competitor', 1.4, toBestCompetitor('ours-aes', 'tcp4Mbps')),
    atLeast('AEGIS, TCP 1 stream / best competitor', 2, toBestCompetitor('ours-aegis', 'tcp1Mbps')),
    atLeast('plain, TCP 1 stream / VXLAN', 0.4, ratioToVxlan(samples, 'ours-plain', 'tcp1Mbps')),
    atLeast('kernel, TCP 1 stream / VXLAN', 0.65, ratioToVxlan(samples, 'ours-kernel', 'tcp1Mbps')),
    atMost(
      'kernel, flood ping mean / VXLAN',
      1.5,
      ratioToVxlan(samples, 'ours-kernel', 'floodMeanMs'),
    ),
    atLeast(
      'NaCl, TCP 1 stream / tinc',
      2.5,
      computeMedianRatio(samples, 'ours-nacl', 'tcp1Mbps', of('tinc')),
    ),
    ...['ours-aes', 'ours-kernel'].map((id) =>
      atLeast(
        `${id}, TCP 1 stream, over IPv6 / IPv4`,
        0.95,
        computeMedianRatio(samples, `${id}-ipv6`, 'tcp1Mbps', of(id)),
      ),
    ),
    atLeast(
      'AES, 64-byte frame rate relative to the best competitor',
      2,
      toBestCompetitor('ours-aes', 'smallFps'),
    ),
    atMost('AES, flood ping mean / best competitor', 1.5, flood),
    below(
      'p99 event loop delay at full load, ms',
      20,
      worstWeaveResult(samples, 'loopDelayP99Ms'),
      1,
    ),
    below('heap growth per million frames, MB', 2, micro.heapMbPerMillionFrames, 2),
    atMost('private memory, idle, MB', 55, micro.privateMbIdle),
    atMost('private memory, 100 peers, MB', 90, micro.privateMbHundredPeers),
  ];
}
