/**
 * Parses the output of iperf3, ping and redis-benchmark, and files in /proc. Sources: iperf3(1),
 * ping(8), proc(5).
 */
import { percentile } from '../report/statistics.ts';

/** The result of one iperf3 run. */
export interface IperfTcpResult {
  /** The throughput at the server in Mbit/s, excluding the omitted warm-up period. */
  readonly megabits: number;
  /** The total bytes sent, including the warm-up period. Used to calculate CPU time per GB. */
  readonly totalBytes: number;
  readonly retransmits: number;
}

interface IperfOutput {
  readonly error?: string;
  readonly intervals?: readonly { readonly sum: { readonly bytes: number } }[];
  readonly end?: {
    readonly sum_sent?: { readonly retransmits?: number };
    readonly sum_received?: { readonly bits_per_second: number };
    readonly sum?: { readonly packets: number; readonly lost_packets: number };
  };
}

function parseIperfOutput(json: string): IperfOutput {
  let output: IperfOutput;
  try {
    output = JSON.parse(json) as IperfOutput;
  } catch {
    throw new Error(`iperf3 output is not valid JSON: ${json.slice(0, 200)}`);
  }
  if (output.error !== undefined) throw new Error(`iperf3: ${output.error}`);
  return output;
}

/**
 * Parses the output of `iperf3 -J -c`.
 * @throws {Error} With iperf3's error message if the run failed.
 */
export function parseIperfTcpResult(json: string): IperfTcpResult {
  const output = parseIperfOutput(json);
  const received = output.end?.sum_received;
  if (received === undefined) throw new Error('iperf3: no result');
  const totalBytes = (output.intervals ?? []).reduce((sum, { sum: { bytes } }) => sum + bytes, 0);
  return {
    megabits: received.bits_per_second / 1e6,
    totalBytes,
    retransmits: output.end?.sum_sent?.retransmits ?? 0,
  };
}

/**
 * Returns the number of datagrams that arrived, given the output of `iperf3 -J -u -c`.
 * @throws {Error} With iperf3's error message if the run failed.
 */
export function parseIperfUdpDelivered(json: string): number {
  const sum = parseIperfOutput(json).end?.sum;
  if (sum === undefined) throw new Error('iperf3: no result');
  return sum.packets - sum.lost_packets;
}

/**
 * Returns the request rate from the output of `redis-benchmark -t get --csv`.
 * @throws {Error} If the output has no result.
 */
export function parseRedisRequestsPerSecond(output: string): number {
  const match = /^"GET","([\d.]+)"/m.exec(output);
  if (match === null) throw new Error(`redis-benchmark printed no result: ${output.slice(-200)}`);
  return Number(match[1]);
}

/**
 * Returns the mean RTT in milliseconds from the output of `ping -q`.
 * @throws {Error} If ping received no replies.
 */
export function parsePingMeanRttMs(output: string): number {
  const match = /^rtt min\/avg\/max\/mdev = [\d.]+\/([\d.]+)\//m.exec(output);
  if (match === null) throw new Error(`ping received no replies: ${output.slice(-200)}`);
  return Number(match[1]);
}

/** Returns the RTT of each reply in ping's output, in milliseconds. */
export function parsePingRttsMs(output: string): number[] {
  return [...output.matchAll(/\btime=([\d.]+) ms/g)].map((match) => Number(match[1]));
}

export interface PingSummary {
  /** The median RTT, or null if every ping was lost. */
  readonly p50Ms: number | null;
  readonly p99Ms: number | null;
  readonly lossPercent: number;
}

/**
 * Combines the outputs of several ping processes.
 * @throws {Error} If a process did not print its statistics.
 */
export function summarisePings(outputs: readonly string[]): PingSummary {
  let sent = 0;
  let received = 0;
  for (const output of outputs) {
    const match = /^(\d+) packets transmitted, (\d+) received/m.exec(output);
    if (match === null) throw new Error(`ping printed no statistics: ${output.slice(-200)}`);
    sent += Number(match[1]);
    received += Number(match[2]);
  }
  const times = outputs.flatMap(parsePingRttsMs);
  return {
    p50Ms: percentile(times, 50),
    p99Ms: percentile(times, 99),
    lossPercent: (100 * (sent - received)) / sent,
  };
}

/**
 * The number of clock ticks per second in the CPU times in /proc (USER_HZ). It is 100 on every
 * Linux platform that Node supports.
 */
const TICKS_PER_SECOND = 100;

/**
 * Returns the CPU tick counters in /proc/stat: user, nice, system, idle, iowait, irq, softirq and
 * steal. The guest counters that follow are already included in user and nice.
 */
function parseTicks(stat: string): number[] {
  const fields = /^cpu +(.*)$/m.exec(stat)?.[1]?.split(/\s+/).map(Number);
  if (fields === undefined) throw new Error('/proc/stat has no cpu line');
  return fields;
}

/** Returns the total busy time of all CPUs since boot, given the contents of /proc/stat. */
export function parseCpuBusySeconds(stat: string): number {
  const [user = 0, nice = 0, system = 0, , , irq = 0, softirq = 0] = parseTicks(stat);
  return (user + nice + system + irq + softirq) / TICKS_PER_SECOND;
}

/** Returns the total CPU steal time since boot, given the contents of /proc/stat. */
export const parseStealSeconds = (stat: string): number =>
  (parseTicks(stat)[7] ?? 0) / TICKS_PER_SECOND;

/** Returns a process's user and system CPU time, given the contents of /proc/PID/stat. */
export function parseProcessCpuSeconds(stat: string): number {
  // Skip past the process name, which may contain spaces and parentheses.
  const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
  return (Number(fields[11]) + Number(fields[12])) / TICKS_PER_SECOND;
}

/** The memory usage of a process, in MiB. */
export interface ProcessMemory {
  /** The resident set size (RSS), which includes the mapped pages of executables and libraries. */
  readonly residentMb: number;
  /** The anonymous part of the RSS, which the kernel can neither share nor reload from a file. */
  readonly privateMb: number;
}

/** Returns a process's memory usage, given the contents of /proc/PID/status. */
export function parseProcessMemory(status: string): ProcessMemory {
  const readMb = (field: RegExp): number => Number(field.exec(status)?.[1]) / 1024;
  return { residentMb: readMb(/^VmRSS:\s+(\d+) kB/m), privateMb: readMb(/^RssAnon:\s+(\d+) kB/m) };
}

/**
 * Returns the value of a series in Prometheus text output, or null if it is absent. `labels` must
 * match the output exactly, including the braces.
 */
export function parseMetric(metricsText: string, name: string, labels = ''): number | null {
  const prefix = `${name}${labels} `;
  const line = metricsText.split('\n').find((candidate) => candidate.startsWith(prefix));
  return line === undefined ? null : Number(line.slice(prefix.length).split(' ')[0]);
}

/**
 * Reports whether a socket is listening on `port`, given the contents of /proc/PID/net/tcp or tcp6.
 */
export function hasTcpListenerOnPort(table: string, port: number): boolean {
  const hex = port.toString(16).toUpperCase().padStart(4, '0');
  return new RegExp(`^\\s*\\d+: [0-9A-F]+:${hex} [0-9A-F]+:0000 0A `, 'm').test(table);
}
