/** Measures the UDP frame rate and packet loss between two workloads. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import type { Lab } from '../../test/support/lab/lab.ts';
import { waitFor } from '../../test/support/wait.ts';
import type { RunningSystemUnderTest } from '../system.ts';
import { readCpuTime } from './processor.ts';
import type { UdpReceiverReport, UdpSenderReport } from './udp-agent.ts';

export const UDP_AGENT_PATH = join(import.meta.dirname, 'udp-agent.ts');
const READY_DEADLINE_MS = 10_000;
const END_LIMIT_MS = 20_000;
/** The combined size of the Ethernet, IPv4 and UDP headers, excluding the Ethernet FCS. */
const FRAME_HEADER_BYTES = 14 + 20 + 8;
const ETHERNET_HEADER_BYTES = 14;
const SMALL_FRAME_BYTES = 64;
const LARGE_FRAME_BYTES = 1400;
const MULTICAST_ADDRESS = '239.77.0.1';
/** How long to wait for the receiver's IGMP report to reach the sending host. */
const MULTICAST_JOIN_MS = 300;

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

/**
 * Starts a receiving agent and waits until it listens. Returns its port, and a function that waits
 * for its report.
 */
async function startReceiver(lab: Lab, netns: string, args: readonly string[]) {
  // Use a new port, so that late datagrams from the previous test are not counted.
  const port = `${nextPort++}`;
  const argv = [process.execPath, UDP_AGENT_PATH, 'count', port, ...args];
  const counter = lab.start(netns, argv, { label: `udp-${port}` });
  const printed = (): string => readFileSync(counter.logPath, 'utf8');
  await waitFor('ready message from the UDP receiver', READY_DEADLINE_MS, () =>
    printed().startsWith('ready'),
  );
  const waitForReport = async (): Promise<UdpReceiverReport> => {
    if ((await counter.ended) !== 0) {
      throw new Error(`UDP receiver failed: ${printed().slice(-200)}`);
    }
    return JSON.parse(printed().trim().split('\n').at(-1) ?? '') as UdpReceiverReport;
  };
  return { port, waitForReport };
}

async function runSender(
  lab: Lab,
  netns: string,
  args: readonly string[],
  timeoutMs: number,
): Promise<UdpSenderReport> {
  const result = await lab.exec(netns, [process.execPath, UDP_AGENT_PATH, ...args], { timeoutMs });
  if (result.code !== 0) throw new Error(`UDP sender failed: ${result.stderr.slice(-200)}`);
  return JSON.parse(result.stdout) as UdpSenderReport;
}

/** Sends bursts of multicast at full speed, as a camera does, and returns the loss. */
export async function measureMulticastLossPercent(
  lab: Lab,
  { from, to }: RunningSystemUnderTest,
): Promise<number> {
  const receiver = await startReceiver(lab, to.netns, ['1', MULTICAST_ADDRESS, to.address]);
  await delay(MULTICAST_JOIN_MS);
  const args = ['bursts', MULTICAST_ADDRESS, receiver.port, from.address];
  const { sent } = await runSender(lab, from.netns, args, END_LIMIT_MS);
  const { received } = await receiver.waitForReport();
  if (sent === 0) throw new Error('no multicast datagrams could be sent');
  return Math.max(0, 100 * (1 - received / sent));
}

/** Runs a UDP test at `rate` datagrams per second, or as fast as possible if `rate` is 0. */
export async function measureUdp(
  lab: Lab,
  { from, to, pids }: RunningSystemUnderTest,
  { payloadBytes, group }: UdpTrafficProfile,
  seconds: number,
  rate: number,
): Promise<UdpThroughputResult> {
  const receiver = await startReceiver(lab, to.netns, [`${group}`]);
  const load = [payloadBytes, seconds, Math.floor(rate), group].map(String);
  const args = ['send', to.address, receiver.port, ...load];
  const before = readCpuTime(pids);
  const { sent } = await runSender(lab, from.netns, args, seconds * 1000 + END_LIMIT_MS);
  const { received, seconds: counted } = await receiver.waitForReport();
  const after = readCpuTime(pids);
  if (received === 0 || counted === 0) throw new Error('no UDP datagrams were received');
  const gigabytes = (received * payloadBytes) / 1e9;
  return {
    megabits: (gigabytes * 8000) / counted,
    machineSecondsPerGb: (after.machineSeconds - before.machineSeconds) / gigabytes,
    framesPerSecond: received / counted,
    lossPercent: Math.max(0, 100 * (1 - received / sent)),
  };
}
