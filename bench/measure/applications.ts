/**
 * Measures what applications experience between an idle link and a saturated one: request rates,
 * latency beside bulk transfers, CPU use at modest packet rates, and loss in multicast bursts.
 */
import { symlinkSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { findProgram } from '../../lib/core/io/developer-tools.ts';
import type { Lab } from '../../test/support/lab/lab.ts';
import { runSync } from '../../test/support/shell.ts';
import type { BenchMetricValues } from '../sample.ts';
import type { BenchNetwork } from '../setting.ts';
import type { RunningSystemUnderTest } from '../system.ts';
import { measureSparsePings } from './latency.ts';
import { parseIperfUdpDelivered, parseRedisRequestsPerSecond } from './parse.ts';
import { measureCpuPercent } from './processor.ts';
import { measureTcp, waitForTcpListener } from './tcp.ts';
import { measureMulticastLossPercent } from './udp.ts';

/** Runs one test and records its results. A failure is recorded too, and is not thrown. */
export type StepRunner = (
  name: string,
  take: () => Promise<Partial<BenchMetricValues>>,
) => Promise<void>;

const REDIS_PORT = 6379;
const CLIENT_TIMEOUT_MS = 20_000;
const STREAM_SECONDS = 5;
/** How long the TCP streams run before the first ping, so that they have left slow start. */
const SLOW_START_MS = 1_500;
const PACED_SECONDS = 2;
const PACED_PAYLOAD_BYTES = 200;
/** The share of the paced datagrams that must arrive for their CPU cost to be meaningful. */
const MIN_DELIVERED_SHARE = 0.9;
/** The costliest periodic tasks run every 30 s, so a shorter reading depends on their phase. */
const IDLE_MS = 30_000;
/** A 100 Mbit/s uplink with a 120 ms FIFO queue, like that of a home router. */
const SLOW_UPLINK = 'root tbf rate 100mbit burst 32k limit 1500k';

async function startRedisServer(lab: Lab, { to }: RunningSystemUnderTest): Promise<void> {
  // Debian's redis-server package would start a system service. redis-tools has the same binary
  // under another name, and it runs as the server if it is called redis-server.
  const binary = findProgram('redis-check-rdb');
  if (binary === null) throw new Error('Redis is not installed (Debian package redis-tools)');
  const path = join(lab.folder, 'redis-server');
  symlinkSync(binary, path);
  const argv = [path, '--protected-mode', 'no', '--save', ''];
  await waitForTcpListener('Redis', lab.start(to.netns, argv, { label: 'redis' }), REDIS_PORT);
}

/** Returns the rate of GET requests per second. Each client has one request in flight. */
async function measureRedis(
  lab: Lab,
  { from, to }: RunningSystemUnderTest,
  clients: number,
  requests: number,
): Promise<number> {
  const argv = ['redis-benchmark', '-h', to.address, '-t', 'get', '--csv'];
  argv.push('-c', `${clients}`, '-n', `${requests}`);
  const { stdout, stderr } = await lab.exec(from.netns, argv, { timeoutMs: CLIENT_TIMEOUT_MS });
  return parseRedisRequestsPerSecond(stdout + stderr);
}

async function measurePingBesideStreams(
  lab: Lab,
  running: RunningSystemUnderTest,
  streams: number,
  congestionControl: string,
) {
  const tcp = measureTcp(lab, running, streams, STREAM_SECONDS, congestionControl);
  const pings = delay(SLOW_START_MS).then(() => measureSparsePings(lab, running));
  // Wait for both even if one fails, so that its traffic cannot disturb the next test.
  await Promise.allSettled([tcp, pings]);
  return { megabits: (await tcp).megabits, ...(await pings) };
}

/**
 * Sends evenly spaced datagrams. This uses iperf3, because udp-agent.ts sends a batch every
 * millisecond, which costs an overlay less.
 */
async function sendPaced(
  lab: Lab,
  { from, to }: RunningSystemUnderTest,
  packetsPerSecond: number,
): Promise<void> {
  const argv = ['iperf3', '-J', '-u', '-c', to.address, '-l', `${PACED_PAYLOAD_BYTES}`];
  argv.push('-b', `${packetsPerSecond * PACED_PAYLOAD_BYTES * 8}`, '-t', `${PACED_SECONDS}`);
  argv.push('--pacing-timer', `${Math.floor(800_000 / packetsPerSecond)}`);
  const { stdout } = await lab.exec(from.netns, argv, { timeoutMs: CLIENT_TIMEOUT_MS });
  const delivered = parseIperfUdpDelivered(stdout);
  const expected = packetsPerSecond * PACED_SECONDS;
  if (delivered < expected * MIN_DELIVERED_SHARE) {
    throw new Error(`only ${delivered} of ${expected} datagrams arrived`);
  }
}

/**
 * Runs the application tests, which take about 35 seconds. The iperf3 server must be running. These
 * tests must come last, because they leave the first host's uplink limited to 100 Mbit/s.
 */
export async function runApplicationTests(
  { lab, hosts }: BenchNetwork,
  running: RunningSystemUnderTest,
  step: StepRunner,
): Promise<void> {
  await step('Redis', async () => {
    await startRedisServer(lab, running);
    // Warm up the code for small packets.
    await measureRedis(lab, running, 10, 15_000);
    return {
      redis1Rps: await measureRedis(lab, running, 1, 8_000),
      redis50Rps: await measureRedis(lab, running, 50, 40_000),
    };
  });
  for (const algorithm of ['cubic', 'bbr'] as const) {
    await step(`ping beside 16 ${algorithm.toUpperCase()} streams`, async () => {
      const result = await measurePingBesideStreams(lab, running, 16, algorithm);
      return {
        [`${algorithm}PingP50Ms`]: result.p50Ms,
        [`${algorithm}PingP99Ms`]: result.p99Ms,
        [`${algorithm}PingLossPercent`]: result.lossPercent,
        [`${algorithm}Mbps`]: result.megabits,
      };
    });
  }
  const measureCpu = (work: () => Promise<void>) => measureCpuPercent(running.pids, work);
  await step('CPU at modest packet rates', async () => ({
    cpu8000PpsPercent: await measureCpu(() => sendPaced(lab, running, 8_000)),
    cpu1000PpsPercent: await measureCpu(() => sendPaced(lab, running, 1_000)),
  }));
  if (running.isRouted !== true) {
    await step('multicast bursts', async () => ({
      multicastLossPercent: await measureMulticastLossPercent(lab, running),
    }));
  }
  await step('ping on a slow uplink', async () => {
    runSync(['tc', '-n', hosts[0].netns, ...`qdisc add dev eth0 ${SLOW_UPLINK}`.split(' ')]);
    const result = await measurePingBesideStreams(lab, running, 4, 'cubic');
    return {
      uplinkPingP50Ms: result.p50Ms,
      uplinkPingP99Ms: result.p99Ms,
      uplinkPingLossPercent: result.lossPercent,
      uplinkMbps: result.megabits,
    };
  });
  await step('idle CPU', async () => ({ cpuIdlePercent: await measureCpu(() => delay(IDLE_MS)) }));
}
