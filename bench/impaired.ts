/**
 * Measures TCP throughput over an emulated link with packet loss, delay and reordering. The link is
 * also measured without an overlay, which shows the limits of the emulator and of TCP itself.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { errorText } from '../lib/core/errors.ts';
import type { Impairments } from '../test/support/lab/impairments.ts';
import { waitReachable } from './measure/latency.ts';
import type { BenchmarkOverlayDeps } from './measure/measure-system.ts';
import { trackStealTime, waitForIdleCpu } from './measure/quiet.ts';
import { measureTcp, startTcpServer } from './measure/tcp.ts';
import type { BenchOptions } from './options.ts';
import { finiteValues, median } from './report/statistics.ts';
import { alignColumns, formatValue } from './report/table.ts';
import { REORDERING_LIMITS } from './report/targets.ts';
import { atLeast, type PerformanceTarget } from './report/verdict.ts';
import { BenchNetwork } from './setting.ts';
import type { SystemUnderTest } from './system.ts';

const LOSS = { lossPercent: 1 };
const DELAY = { delayMs: 25 };
const REORDERING = { reorderPercent: 1 };
const BOTH = ['cubic', 'bbr'];

/** When a late impairment starts, which is just after the second that iperf3 leaves out. */
const LATE_MS = 1_200;

/**
 * Each link's name, its impairments, the congestion control algorithms to measure on it, and how
 * long each transfer runs before the impairments start.
 */
const LINKS: readonly (readonly [string, Impairments, readonly string[], number?])[] = [
  ['no impairment', {}, BOTH],
  ['0.01% loss', { lossPercent: 0.01 }, BOTH],
  ['1% loss from mid-transfer', LOSS, BOTH, LATE_MS],
  ['1% loss', LOSS, BOTH],
  ['1% reordering', REORDERING, BOTH],
  ['50 ms RTT', DELAY, BOTH],
  // Loss and delay together limit CUBIC to a few Mbit/s, even without an overlay (RFC 9438, 5.1).
  ['all three', { ...LOSS, ...DELAY, ...REORDERING }, ['bbr']],
];
const TESTS = LINKS.flatMap(([link, impairments, algorithms, startMs = 0]) =>
  algorithms.map((algorithm) => ({
    name: `${link}, ${algorithm.toUpperCase()}`,
    impairments,
    algorithm,
    startMs,
    seconds: impairments.delayMs === undefined ? 3 : 4,
  })),
);
const WARM_UP_SECONDS = 2;
const QUIET_LIMIT_MS = 2_000;
/**
 * The minimum, default and maximum TCP buffer sizes. The kernel's usual 4 MiB limit on the send
 * buffer would cap throughput at about 500 Mbit/s at an RTT of 50 ms.
 */
const TCP_BUFFER_LIMITS = `4096 131072 ${32 << 20}`;

export interface ImpairedSample {
  readonly system: string;
  readonly round: number;
  /** The throughput in Mbit/s, by test name. Failed tests are omitted. */
  readonly megabits: Readonly<Record<string, number>>;
  readonly failures: readonly string[];
  /** The fraction of CPU capacity (0 to 1) that background load used. */
  readonly otherShare: number;
}

/**
 * Starts the system under test on two new hosts, and measures its throughput with each link
 * impairment. Errors are recorded in `failures`.
 */
export async function benchmarkImpairedLinks(
  system: SystemUnderTest,
  round: number,
  options: BenchOptions,
  { keepDirectory, progress, takeTurn = (work) => work() }: BenchmarkOverlayDeps,
): Promise<ImpairedSample> {
  const busyBefore = await waitForIdleCpu(QUIET_LIMIT_MS);
  const stolenShare = trackStealTime();
  const megabits: Record<string, number> = {};
  const failures: string[] = [];
  using network = new BenchNetwork(options, keepDirectory);
  const { lab } = network;
  try {
    progress('start');
    const link = await network.useImpairedLink(round);
    const running = await takeTurn(() => system.start(network));
    await waitReachable(lab, running);
    lab.sysctl(running.from.netns, 'net/ipv4/tcp_wmem', TCP_BUFFER_LIMITS);
    lab.sysctl(running.to.netns, 'net/ipv4/tcp_rmem', TCP_BUFFER_LIMITS);
    // Keep each connection from inheriting the RTT and reordering estimates of the previous test.
    lab.sysctl(running.from.netns, 'net/ipv4/tcp_no_metrics_save', '1');
    const measure = async (seconds: number, algorithm: string): Promise<number> => {
      // Start a new server for each test. On an impaired link, the previous server may still be
      // waiting for its test to finish.
      const server = await startTcpServer(lab, running);
      try {
        return (await measureTcp(lab, running, 1, seconds, algorithm)).megabits;
      } finally {
        server.kill('SIGKILL');
        await server.ended;
      }
    };
    await takeTurn(() => measure(WARM_UP_SECONDS, 'cubic'));
    for (const { name, impairments, algorithm, seconds, startMs } of TESTS) {
      await takeTurn(async () => {
        progress(name);
        await link.impair(startMs === 0 ? impairments : {});
        const late = delay(startMs).then(() => (startMs === 0 ? null : link.impair(impairments)));
        try {
          megabits[name] = await measure(seconds, algorithm);
        } catch (error) {
          failures.push(`${name}: ${errorText(error)}`);
        }
        await late;
      });
    }
  } catch (error) {
    failures.push(`${errorText(error)} — ${network.logTails()}`);
  }
  const otherShare = Math.max(busyBefore, stolenShare());
  return { system: system.id, round, megabits, failures, otherShare };
}

/** Formats the median of all rounds as a table with one column per system, and lists failures. */
export function formatImpairedResults(samples: readonly ImpairedSample[]): string {
  const ids = [...new Set(samples.map(({ system }) => system))];
  const formatCell = (id: string, name: string): string => {
    const rounds = samples.filter(({ system }) => system === id);
    return formatValue(median(finiteValues(rounds.map((s) => s.megabits[name] ?? null))), 0);
  };
  const table = alignColumns([
    [
      'impaired links, one TCP stream, Mbit/s',
      ...ids.map((id) => (id === 'veth' ? 'no overlay' : id)),
    ],
    ...TESTS.map(({ name }) => [name, ...ids.map((id) => formatCell(id, name))]),
  ]);
  const failed = samples.flatMap(({ system, round, failures }) =>
    failures.map((failure) => `FAILED ${system}, round ${round}: ${failure}`),
  );
  return [table, ...failed].join('\n');
}

export function evaluateImpairedTargets(samples: readonly ImpairedSample[]): PerformanceTarget[] {
  const name = '1% reordering, CUBIC';
  const ratios = samples
    .filter(({ system }) => system === 'ours-aes')
    .map(({ round, megabits }) => {
      const rival = samples.find(
        (other) => other.system === 'wireguard-go' && other.round === round,
      );
      return (megabits[name] ?? Number.NaN) / (rival?.megabits[name] ?? Number.NaN);
    });
  return [atLeast(`AES, ${name} / wireguard-go`, REORDERING_LIMITS, median(finiteValues(ratios)))];
}
