/**
 * Defines the project's performance targets. Absolute results depend on the machine, so most
 * targets are ratios between Weave Net and another overlay on the same machine. A ratio is computed
 * for each repetition of the benchmark, and the median is reported.
 */
import { BENCH_METRICS, type BenchMetricKey, type BenchSample, computeMedians } from '../sample.ts';
import { finiteValues, median } from './statistics.ts';
import { atLeast, atMost, below, type Limits, type PerformanceTarget } from './verdict.ts';

/** The userspace overlays that Weave Net is compared with. */
const COMPETITOR_IDS = ['tinc', 'openvpn', 'vpncloud', 'nebula', 'wireguard-go'] as const;

/** The limits for the ratios of our results to Tailscale's, by path. */
export const PATH_LIMITS: Readonly<
  Record<string, { throughput: Limits; cpu: Limits; ping?: Limits }>
> = {
  direct: { throughput: { goal: 2.5, floor: 1.5 }, cpu: { goal: 0.5, floor: 0.65 } },
  relayed: { throughput: { goal: 1.6, floor: 1.6 }, cpu: { goal: 0.5, floor: 0.7 } },
  'no-udp': {
    throughput: { goal: 2.5, floor: 2.5 },
    cpu: { goal: 0.5, floor: 0.5 },
    ping: { goal: 1, floor: 4 },
  },
  line: { throughput: { goal: 1, floor: 0.9 }, cpu: { goal: 0.5, floor: 0.7 } },
  modem: { throughput: { goal: 1, floor: 0.9 }, cpu: { goal: 0.5, floor: 0.9 } },
};

/** The limits for CUBIC's throughput with 1% reordering, relative to wireguard-go's. */
export const REORDERING_LIMITS: Limits = { goal: 2, floor: 2 };

/** The limits on a small network: two ratios to a baseline, and a join without the router's start. */
export const INTERFACE_LIMITS = {
  dockerRun: { goal: 1.2, floor: 1.8 },
  versionCpu: { goal: 2, floor: 2.25 },
  joinMs: { goal: 1000, floor: 1200 },
} satisfies Record<string, Limits>;

/** The microbenchmark results that have targets. A value is null if it was not measured. */
export interface MicrobenchmarkResults {
  readonly heapMbPerMillionFrames: number | null;
  readonly naclHeapMbPerMillionFrames: number | null;
  readonly privateMbIdle: number | null;
  readonly privateMbHundredPeers: number | null;
  readonly residentMbHundredPeers: number | null;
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
const bestCompetitor: Denominator = (round, key) => {
  const values = finiteValues(COMPETITOR_IDS.map((system) => findResult(round, system, key)));
  if (values.length === 0) return null;
  return BENCH_METRICS[key].better === 'more' ? Math.max(...values) : Math.min(...values);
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

const computeRatioBetweenSystems = (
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
) => computeMedianRatio(samples, system, key, bestCompetitor);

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

export function evaluateSpeedTargets(samples: readonly BenchSample[]): PerformanceTarget[] {
  const toBest = (system: string, key: BenchMetricKey) =>
    ratioToBestCompetitor(samples, system, key);
  const tcpTo = (system: string, other: string) =>
    computeRatioBetweenSystems(samples, system, 'tcp1Mbps', other);
  return [
    atLeast('AES, TCP 1 stream / VXLAN', { goal: 0.42, floor: 0.25 }, tcpTo('ours-aes', 'vxlan')),
    atLeast(
      'AES, TCP 1 stream / best competitor',
      { goal: 4.5, floor: 1.4 },
      toBest('ours-aes', 'tcp1Mbps'),
    ),
    atLeast(
      'AES, TCP 4 streams / best competitor',
      { goal: 2, floor: 1.4 },
      toBest('ours-aes', 'tcp4Mbps'),
    ),
    atLeast(
      'AEGIS, TCP 1 stream / best competitor',
      { goal: 2, floor: 2 },
      toBest('ours-aegis', 'tcp1Mbps'),
    ),
    atLeast(
      'AES, TCP 1 stream / wireguard-go',
      { goal: 4, floor: 1.8 },
      tcpTo('ours-aes', 'wireguard-go'),
    ),
    atLeast(
      'AEGIS, TCP 1 stream / wireguard-go',
      { goal: 4, floor: 2.2 },
      tcpTo('ours-aegis', 'wireguard-go'),
    ),
    atLeast(
      'plain, TCP 1 stream / VXLAN',
      { goal: 0.65, floor: 0.4 },
      tcpTo('ours-plain', 'vxlan'),
    ),
    atLeast(
      'kernel, TCP 1 stream / VXLAN',
      { goal: 0.85, floor: 0.65 },
      tcpTo('ours-kernel', 'vxlan'),
    ),
    atLeast(
      'kernel, 64-byte frame rate / VXLAN',
      { goal: 0.85, floor: 0.6 },
      ratioToVxlan(samples, 'ours-kernel', 'smallFps'),
    ),
    atMost(
      'kernel, flood ping mean / VXLAN',
      { goal: 1.5, floor: 1.5 },
      ratioToVxlan(samples, 'ours-kernel', 'floodMeanMs'),
    ),
    atLeast(
      'NaCl, TCP 1 stream / wireguard-go',
      { goal: 2, floor: 1.3 },
      tcpTo('ours-nacl', 'wireguard-go'),
    ),
    atLeast('NaCl, TCP 1 stream / tinc', { goal: 2.5, floor: 2.5 }, tcpTo('ours-nacl', 'tinc')),
    ...['ours-aes', 'ours-kernel'].map((id) =>
      atLeast(
        `${id}, TCP 1 stream, over IPv6 / IPv4`,
        { goal: 0.95, floor: 0.95 },
        tcpTo(`${id}-ipv6`, id),
      ),
    ),
    atLeast(
      'AES, 64-byte frame rate / best competitor',
      { goal: 3, floor: 2 },
      toBest('ours-aes', 'smallFps'),
    ),
    atMost(
      'AES, flood ping mean / best competitor',
      { goal: 1, floor: 1.5 },
      toBest('ours-aes', 'floodMeanMs'),
    ),
    below(
      'p99 event loop delay at full load, ms',
      { goal: 20, floor: 20 },
      worstWeaveResult(samples, 'loopDelayP99Ms'),
    ),
    below(
      'resident memory, 1 peer, MB',
      { goal: 80, floor: 125 },
      worstWeaveResult(samples, 'residentIdleMb'),
    ),
  ];
}

export function evaluateApplicationTargets(samples: readonly BenchSample[]): PerformanceTarget[] {
  const medians = computeMedians(samples, 'ours-aes');
  const name = (key: BenchMetricKey): string => `AES, ${BENCH_METRICS[key].label}`;
  const toBest = (key: BenchMetricKey) => ratioToBestCompetitor(samples, 'ours-aes', key);
  const ping = (key: BenchMetricKey, floor: number) =>
    atMost(`${name(key)} / best competitor`, { goal: 0.5, floor }, toBest(key));
  const loss = (key: BenchMetricKey, floor: number) =>
    below(`${name(key)}, %`, { goal: 0.5, floor }, medians[key]);
  const cpu = (key: BenchMetricKey, floor: number) =>
    atMost(
      `${name(key)} / Nebula`,
      { goal: 1, floor },
      computeRatioBetweenSystems(samples, 'ours-aes', key, 'nebula'),
    );
  const redis = (key: BenchMetricKey, goal: number, floor: number) =>
    atLeast(`${name(key)} / best competitor`, { goal, floor }, toBest(key));
  return [
    ping('cubicPingP50Ms', 1),
    loss('cubicPingLossPercent', 2),
    ping('bbrPingP50Ms', 1),
    loss('bbrPingLossPercent', 2),
    cpu('cpu8000PpsPercent', 1.3),
    cpu('cpu1000PpsPercent', 1.5),
    cpu('cpuIdlePercent', 10),
    redis('redis1Rps', 1, 0.7),
    redis('redis50Rps', 1.5, 1),
    atMost(
      `${name('multicastLossPercent')}, %`,
      { goal: 0, floor: 1 },
      medians.multicastLossPercent,
    ),
  ];
}

export function evaluateMicrobenchmarkTargets(micro: MicrobenchmarkResults): PerformanceTarget[] {
  return [
    below(
      'heap growth per million frames, MB',
      { goal: 1, floor: 2 },
      micro.heapMbPerMillionFrames,
    ),
    // sodium-native takes no offsets, so sealing and opening a datagram each need two short-lived
    // views. Calling libsodium directly would need a second copy of it.
    below(
      'heap growth per million frames, NaCl, MB',
      { goal: 1, floor: 160 },
      micro.naclHeapMbPerMillionFrames,
    ),
    atMost('private memory, idle, MB', { goal: 55, floor: 55 }, micro.privateMbIdle),
    atMost('private memory, 100 peers, MB', { goal: 90, floor: 90 }, micro.privateMbHundredPeers),
    below(
      'resident memory, 100 peers, MB',
      { goal: 140, floor: 150 },
      micro.residentMbHundredPeers,
    ),
  ];
}
