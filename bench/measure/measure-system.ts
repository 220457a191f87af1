/**
 * Benchmarks one overlay network once: creates the test hosts, starts the overlay and runs each
 * test in turn. If a test fails, its result is recorded as null with a note, and the remaining
 * tests still run.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { errorText } from '../../lib/core/errors.ts';
import { type BenchOptions, selectTestDurations, type TestDurations } from '../options.ts';
import {
  type BenchMetricKey,
  type BenchMetricValues,
  type BenchSample,
  emptyMetricValues,
} from '../sample.ts';
import { BenchNetwork } from '../setting.ts';
import type { RunningSystemUnderTest, SystemUnderTest } from '../system.ts';
import { runApplicationTests, type StepRunner } from './applications.ts';
import { measureLatency, waitReachable } from './latency.ts';
import { readMeanMemoryMb } from './processor.ts';
import { trackStealTime, waitForIdleCpu } from './quiet.ts';
import { measureTcp, startTcpServer } from './tcp.ts';
import {
  computeLargeUdpPayloadBytes,
  measureUdp,
  QUIC_TRAFFIC_PROFILE,
  SMALL_UDP_PAYLOAD_BYTES,
} from './udp.ts';

const WARM_UP_SECONDS = 3;
/** Covers the rest of the routers' first ten seconds, after they have connected. */
const START_SECONDS = 8;
const PACED_SHARE = 0.8;
/** The maximum time to wait for the CPUs to become idle before a measurement starts. */
const QUIET_LIMIT_MS = 6_000;
const QUICK_QUIET_LIMIT_MS = 2_000;

export interface BenchmarkOverlayDeps {
  readonly keepDirectory: string;
  /** Called with the name of each step when the step begins. */
  readonly progress: (step: string) => void;
  /** Runs a step when no other system is being measured. By default, it runs immediately. */
  readonly takeTurn?: <T>(work: () => Promise<T>) => Promise<T>;
}

/** Starts a system and the iperf3 server, and waits until the workloads reach each other. */
async function startSystem(
  system: SystemUnderTest,
  network: BenchNetwork,
): Promise<RunningSystemUnderTest> {
  try {
    const running = await system.start(network);
    await waitReachable(network.lab, running);
    await startTcpServer(network.lab, running);
    return running;
  } catch (error) {
    throw new Error(`${errorText(error)} — ${network.logTails()}`);
  }
}

/**
 * Starts a system on two new hosts and runs all tests against it.
 * @throws {Error} If the system fails to start. The message includes the tail of each log.
 */
export async function benchmarkOverlay(
  system: SystemUnderTest,
  round: number,
  options: BenchOptions,
  deps: BenchmarkOverlayDeps,
): Promise<BenchSample> {
  const { takeTurn = (work) => work() } = deps;
  deps.progress('waiting for the machine to become idle');
  const busyBefore = await waitForIdleCpu(options.quick ? QUICK_QUIET_LIMIT_MS : QUIET_LIMIT_MS);
  using network = new BenchNetwork(options, deps.keepDirectory);
  const values = emptyMetricValues();
  const durations = selectTestDurations(options);
  const running = await takeTurn(async () => {
    deps.progress('start');
    const started = await startSystem(system, network);
    deps.progress('settling');
    // The application tests measure CPU use late enough that they need no time to settle.
    if (options.appsOnly) return started;
    if (options.against === null) {
      await delay(durations.settleMs);
      values.residentIdleMb = readMeanMemoryMb(started.pids, 'residentMb');
      values.privateIdleMb = readMeanMemoryMb(started.pids, 'privateMb');
    } else {
      // Only a comparison measures the first seconds, which spoils the idle memory figures.
      const tcp = await measureTcp(network.lab, started, 1, START_SECONDS);
      values.startMbps = tcp.megabits;
      values.startCpuPerGb = tcp.overlaySecondsPerGb;
    }
    return started;
  });
  const notes = running.note === undefined ? [] : [running.note];
  const step: StepRunner = (name, take) =>
    takeTurn(async () => {
      deps.progress(name);
      try {
        Object.assign(values, await take());
      } catch (error) {
        notes.push(`${name} failed: ${errorText(error)}`);
      }
    });
  const stolenShare = trackStealTime();
  // Warm up first, so that JIT compilation and TCP slow start don't affect the results.
  await step('warm-up', async () => {
    await measureTcp(network.lab, running, 1, WARM_UP_SECONDS);
    return {};
  });
  if (!options.appsOnly) await runSpeedTests(network, running, durations, values, step);
  if (options.apps) await runApplicationTests(network, running, step);
  const otherShare = Math.max(busyBefore, stolenShare());
  return { system: system.id, round, values, otherShare, notes };
}

/** Measures an overlay with a saturated link and with an idle one. */
async function runSpeedTests(
  network: BenchNetwork,
  running: RunningSystemUnderTest,
  durations: TestDurations,
  values: BenchMetricValues,
  step: StepRunner,
): Promise<void> {
  const { lab } = network;
  /** Runs a test once for each turn, and keeps the means of its results. */
  const inTurns: StepRunner = async (name, take) => {
    const results: Partial<BenchMetricValues>[] = [];
    for (let turn = 0; turn < durations.turns; turn++)
      await step(name, async () => {
        results.push(await take());
        return {};
      });
    for (const key of Object.keys(results[0] ?? {}) as BenchMetricKey[]) {
      const all = results.flatMap((result) => result[key] ?? []);
      values[key] = all.length === 0 ? null : all.reduce((a, b) => a + b) / all.length;
    }
  };
  await inTurns('TCP', async () => {
    // Discard one reading of the event loop delay. Each reading resets the statistic, so the next
    // reading covers only the TCP test.
    await running.loopDelayP99Ms?.();
    const tcp = await measureTcp(lab, running, 1, durations.tcpSeconds);
    return {
      tcp1Mbps: tcp.megabits,
      cpuPerGb: tcp.machineSecondsPerGb,
      overlayCpuPerGb: tcp.overlaySecondsPerGb,
      loopDelayP99Ms: (await running.loopDelayP99Ms?.()) ?? null,
    };
  });
  await inTurns('TCP x4', async () => {
    const { megabits } = await measureTcp(lab, running, 4, durations.manyStreamsSeconds);
    return { tcp4Mbps: megabits };
  });
  await step('latency', async () => {
    const { floodMeanMs, p50Ms, p99Ms } = await measureLatency(lab, running, durations.pings);
    return { floodMeanMs, pingP50Ms: p50Ms, pingP99Ms: p99Ms };
  });
  const udpPair = async (
    payloadBytes: number,
    fps: BenchMetricKey,
    loss: BenchMetricKey,
  ): Promise<void> => {
    const datagrams = { payloadBytes, group: 1 };
    await inTurns(`UDP ${payloadBytes}`, async () => {
      const flood = await measureUdp(lab, running, datagrams, durations.floodSeconds, 0);
      return { [fps]: flood.framesPerSecond };
    });
    const rate = values[fps];
    if (rate === null) return;
    await step(`UDP ${payloadBytes} paced`, async () => {
      const pace = rate * PACED_SHARE;
      const paced = await measureUdp(lab, running, datagrams, durations.pacedSeconds, pace);
      return { [loss]: paced.lossPercent };
    });
  };
  await udpPair(SMALL_UDP_PAYLOAD_BYTES, 'smallFps', 'smallLossPercent');
  await udpPair(computeLargeUdpPayloadBytes(network.workloadMtu), 'largeFps', 'largeLossPercent');
  await step('batched UDP', async () => {
    const flood = await measureUdp(lab, running, QUIC_TRAFFIC_PROFILE, durations.floodSeconds, 0);
    // Measure the CPU cost at 80% of the maximum rate, where few or no datagrams are lost. A real
    // protocol with congestion control would send at a similar rate.
    const pace = flood.framesPerSecond * PACED_SHARE;
    const paced = await measureUdp(
      lab,
      running,
      QUIC_TRAFFIC_PROFILE,
      2 * durations.pacedSeconds,
      pace,
    );
    return { quicMbps: flood.megabits, quicCpuPerGb: paced.machineSecondsPerGb };
  });
  values.residentLoadedMb = readMeanMemoryMb(running.pids, 'residentMb');
  values.privateLoadedMb = readMeanMemoryMb(running.pids, 'privateMb');
}
