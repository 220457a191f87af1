/** Measures TCP throughput between two workloads with iperf3, and the CPU time that it uses. */
import { readFileSync } from 'node:fs';
import type { BackgroundProcess, Lab } from '../../test/support/lab/lab.ts';
import { waitFor } from '../../test/support/wait.ts';
import { WORKLOAD_MTU } from '../options.ts';
import type { RunningSystemUnderTest } from '../system.ts';
import { hasTcpListenerOnPort, parseIperfTcpResult } from './parse.ts';
import { readCpuTime } from './processor.ts';

const PORT = 5201;
const SERVER_DEADLINE_MS = 5_000;
/** The initial period that iperf3 omits from its result, to exclude TCP slow start. */
const OMIT_SECONDS = 1;
const GRACE_MS = 15_000;
/** The TCP payload per segment: the MTU minus the IP and TCP headers, including timestamps. */
const SEGMENT_BYTES = WORKLOAD_MTU - 52;

export interface TcpThroughputResult {
  readonly megabits: number;
  /** The total amount of data sent. */
  readonly gigabytes: number;
  readonly retransmits: number;
  /** The percentage of segments that were retransmitted, assuming the default MTU. */
  readonly resentPercent: number;
  readonly machineSecondsPerGb: number;
  /**
   * The CPU seconds that the overlay's own processes used per GB sent, or null if the overlay runs
   * entirely in the kernel.
   */
  readonly overlaySecondsPerGb: number | null;
}

export async function waitForTcpListener(
  name: string,
  server: BackgroundProcess,
  port: number,
): Promise<void> {
  await waitFor(`${name} server`, SERVER_DEADLINE_MS, () =>
    ['tcp', 'tcp6'].some((table) =>
      hasTcpListenerOnPort(readFileSync(`/proc/${server.pid}/net/${table}`, 'utf8'), port),
    ),
  );
}

/** Starts the iperf3 server, which runs until it is killed or the lab closes. */
export async function startTcpServer(
  lab: Lab,
  system: RunningSystemUnderTest,
): Promise<BackgroundProcess> {
  const server = lab.start(system.to.netns, ['iperf3', '-s'], { label: 'iperf3-server' });
  await waitForTcpListener('iperf3', server, PORT);
  return server;
}

/**
 * Runs an iperf3 TCP test that lasts `seconds` in total. The first second is a warm-up and does not
 * count towards the throughput.
 * @param congestionControl An algorithm such as `cubic`. Defaults to the system's setting.
 * @throws {Error} If iperf3 fails.
 */
export async function measureTcp(
  lab: Lab,
  system: RunningSystemUnderTest,
  streams: number,
  seconds: number,
  congestionControl?: string,
): Promise<TcpThroughputResult> {
  const { from, to, pids } = system;
  const argv = ['iperf3', '-J', '-c', to.address, '-P', `${streams}`, '-O', `${OMIT_SECONDS}`];
  argv.push('-t', `${seconds - OMIT_SECONDS}`, '--connect-timeout', '3000');
  if (congestionControl !== undefined) argv.push('-C', congestionControl);
  const before = readCpuTime(pids);
  const result = await lab.exec(from.netns, argv, { timeoutMs: seconds * 1000 + GRACE_MS });
  const after = readCpuTime(pids);
  if (result.code === null) throw new Error('iperf3 timed out');
  const { megabits, totalBytes, retransmits } = parseIperfTcpResult(result.stdout);
  const gigabytes = totalBytes / 1e9;
  return {
    megabits,
    gigabytes,
    retransmits,
    resentPercent:
      (100 * retransmits * SEGMENT_BYTES) / (megabits * 125_000 * (seconds - OMIT_SECONDS)),
    machineSecondsPerGb: (after.machineSeconds - before.machineSeconds) / gigabytes,
    overlaySecondsPerGb:
      pids.length === 0 ? null : (after.overlaySeconds - before.overlaySeconds) / gigabytes,
  };
}
