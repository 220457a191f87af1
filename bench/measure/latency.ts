/**
 * Measures RTT with ping. It reports the mean RTT of a flood ping, and RTT percentiles from pings
 * that are sent one at a time.
 */
import type { Lab } from '../../test/support/lab/lab.ts';
import { waitFor } from '../../test/support/wait.ts';
import { median, percentile } from '../report/statistics.ts';
import type { RunningSystemUnderTest } from '../system.ts';
import { type PingSummary, parsePingMeanRttMs, parsePingRttsMs, summarisePings } from './parse.ts';

const FIRST_ANSWER_MS = 20_000;
const PING_LIMIT_MS = 60_000;
/**
 * How many times `ping -f` is run. The median is reported, because each run is so short that a
 * single scheduling delay can skew its result.
 */
const FLOODS = 5;
/**
 * The sparse pings come from several slow processes. One fast process would compete with the
 * overlay for a CPU, because ping spins if its interval is shorter than 10 ms.
 */
const SPARSE_PING_PROCESSES = 12;
const SPARSE_PING_FLAGS = ['-c', '50', '-i', '0.05', '-W', '1'];

/** Waits for the first ping reply. Some tunnels only exchange keys once traffic starts. */
export async function waitReachable(lab: Lab, { from, to }: RunningSystemUnderTest): Promise<void> {
  const argv = ['ping', '-n', '-q', '-c', '1', '-W', '1', to.address];
  await waitFor(
    'ping reply over the overlay',
    FIRST_ANSWER_MS,
    async () => (await lab.exec(from.netns, argv)).code === 0,
  );
}

export interface LatencyResult {
  /**
   * The mean RTT that `ping -f` reports. The command is run several times, and this is the median
   * of those results.
   */
  readonly floodMeanMs: number | null;
  readonly p50Ms: number | null;
  readonly p99Ms: number | null;
}

export async function measureLatency(
  lab: Lab,
  { from, to }: RunningSystemUnderTest,
  count: number,
): Promise<LatencyResult> {
  const ping = async (...flags: string[]): Promise<string> => {
    const argv = ['ping', '-n', '-c', `${count}`, ...flags, to.address];
    return (await lab.exec(from.netns, argv, { timeoutMs: PING_LIMIT_MS })).stdout;
  };
  const means: number[] = [];
  for (let flood = 0; flood < FLOODS; flood++)
    means.push(parsePingMeanRttMs(await ping('-f', '-q')));
  // Flood mode doesn't print individual RTTs, so use adaptive mode, which sends a request after
  // each reply.
  const times = parsePingRttsMs(await ping('-A'));
  return { floodMeanMs: median(means), p50Ms: percentile(times, 50), p99Ms: percentile(times, 99) };
}

/** Sends 600 pings in 2.5 seconds, which is enough to resolve a loss of 0.5%. */
export async function measureSparsePings(
  lab: Lab,
  { from, to }: RunningSystemUnderTest,
): Promise<PingSummary> {
  const argv = ['ping', '-n', ...SPARSE_PING_FLAGS, to.address];
  const results = await Promise.all(
    Array.from({ length: SPARSE_PING_PROCESSES }, () => lab.exec(from.netns, argv)),
  );
  return summarisePings(results.map(({ stdout, stderr }) => stdout + stderr));
}
