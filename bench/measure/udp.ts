/** Measures the UDP frame rate and packet loss between two workloads. */
import { readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import type { Lab } from '../../test/support/lab/lab.js';
import { waitFor } from '../../test/support/wait.js';
import type { RunningSystemUnderTest } from '../system.js';
import { readCpuTime } from './processor.js';
import type { UdpReceiverReport, UdpSenderReport } from './udp-agent.js';

export const UDP_AGENT_PATH = join(dirname(fileURLToPath(import.meta.url)), 'udp-agent.js');
const READY_DEADLINE_MS = 10_000;
const END_LIMIT_MS = 20_000;
/** The combined size of the Ethernet, IPv4 and UDP headers, excluding the Ethernet FCS. */
const FRAME_HEADER_BYTES = 14 + 20 + 8;
const ETHERNET_HEADER_BYTES = 14;
const SMALL_FRAME_BYTES = 64;
const LARGE_FRAME_BYTES = 1400;

export interface UdpTrafficProfile {
  readonly payloadBytes: number;
  /** The number of datagrams per GSO buffer. A value of 1 disables GSO and GRO. */
  readonly group: number;
}

/** QUIC-like traffic: minimum-size QUIC datagrams (1,200 bytes), sent in GSO batches of 32. */
export const QUIC_TRAFFIC_PROFILE: UdpTrafficProfile = { payloadBytes: 1200, group: 32 };

export interface UdpThroughputResult {
  /**
   * The number of frames received per second, measured between the first and the last received
   * frame.
   */
  readonly framesPerSecond: number;
  readonly lossPercent: number;
  /** The received payload throughput in Mbit/s. */
  readonly megabits: number;
  readonly machineSecondsPerGb: number;
}

export const SMALL_UDP_PAYLOAD_BYTES = SMALL_FRAME_BYTES - FRAME_HEADER_BYTES;

/**
 * Returns the UDP payload size for a 1400-byte frame, or for the largest frame that fits the MTU.
 */
export function computeLargeUdpPayloadBytes(workloadMtu: number): number {
  const frameBytes = Math.min(LARGE_FRAME_BYTES, workloadMtu + ETHERNET_HEADER_BYTES);
  return frameBytes - FRAME_HEADER_BYTES;
}

let nextPort = 7000;

/** Runs a UDP test at `rate` datagrams per second, or as fast as possible if `rate` is 0. */
export async function measureUdp(
  lab: Lab,
  { from, to, pids }: RunningSystemUnderTest,
  { payloadBytes, group }: UdpTrafficProfile,
  seconds: number,
  rate: number,
): Promise<UdpThroughputResult> {
  // Use a new port, so that late datagrams from the previous test are not counted.
  const port = nextPort++;
  const counter = lab.start(
    to.netns,
    [process.execPath, UDP_AGENT_PATH, 'count', `${port}`, `${group}`],
    {
      label: `udp-${port}`,
    },
  );
  const printed = (): string => readFileSync(counter.logPath, 'utf8');
  await waitFor('ready message from the UDP receiver', READY_DEADLINE_MS, () =>
    printed().startsWith('ready'),
  );
  const load = [payloadBytes, seconds, Math.floor(rate), group].map(String);
  const argv = [process.execPath, UDP_AGENT_PATH, 'send', to.address, `${port}`, ...load];
  const before = readCpuTime(pids);
  const timeoutMs = seconds * 1000 + END_LIMIT_MS;
  const result = await lab.exec(from.netns, argv, { timeoutMs });
  if (result.code !== 0) throw new Error(`UDP sender failed: ${result.stderr.slice(-200)}`);
  const code = await counter.ended;
  if (code !== 0) throw new Error(`UDP receiver failed: ${printed().slice(-200)}`);
  const after = readCpuTime(pids);
  const { sent } = JSON.parse(result.stdout) as UdpSenderReport;
  const lines = printed().trim().split('\n');
  const { received, seconds: counted } = JSON.parse(lines.at(-1) ?? '') as UdpReceiverReport;
  if (received === 0 || counted === 0) throw new Error('no UDP datagrams were received');
  const gigabytes = (received * payloadBytes) / 1e9;
  return {
    megabits: (gigabytes * 8000) / counted,
    machineSecondsPerGb: (after.machineSeconds - before.machineSeconds) / gigabytes,
    framesPerSecond: received / counted,
    lossPercent: Math.max(0, 100 * (1 - received / sent)),
  };
}
