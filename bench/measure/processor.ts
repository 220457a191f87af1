/**
 * Reads CPU time and memory usage from /proc, for the whole machine and for the overlay's
 * processes.
 */
import { readdirSync, readFileSync } from 'node:fs';
import {
  type ProcessMemory,
  parseCpuBusySeconds,
  parseProcessCpuSeconds,
  parseProcessMemory,
} from './parse.ts';

export interface CpuTimeSample {
  /** The CPU time of the whole machine, including iperf3 and unrelated processes. */
  readonly machineSeconds: number;
  /** The CPU time of the overlay's processes, or 0 if it has none. */
  readonly overlaySeconds: number;
}

export function readCpuTime(pids: readonly number[]): CpuTimeSample {
  const machineSeconds = parseCpuBusySeconds(readFileSync('/proc/stat', 'utf8'));
  let overlaySeconds = 0;
  for (const pid of pids) {
    overlaySeconds += parseProcessCpuSeconds(readFileSync(`/proc/${pid}/stat`, 'utf8'));
  }
  return { machineSeconds, overlaySeconds };
}

/**
 * Returns the CPU time of each thread of the processes, by thread ID. It reads schedstat, which
 * counts nanoseconds, because the 10 ms ticks in /proc/PID/stat are too coarse for an idle process.
 */
function readThreadCpuMs(pids: readonly number[]): Map<string, number> {
  const times = new Map<string, number>();
  for (const pid of pids) {
    for (const thread of readdirSync(`/proc/${pid}/task`)) {
      try {
        const schedstat = readFileSync(`/proc/${pid}/task/${thread}/schedstat`, 'utf8');
        times.set(thread, Number.parseInt(schedstat, 10) / 1e6);
      } catch (error) {
        // Any other thread may have exited since the directory was read.
        if (thread === `${pid}`) throw error;
      }
    }
  }
  return times;
}

/**
 * Returns the mean CPU use of the processes while `work` runs, as a percentage of one core. Threads
 * that exit meanwhile are not counted. If `pids` is empty, it returns null without running `work`.
 */
export async function measureCpuPercent(
  pids: readonly number[],
  work: () => Promise<void>,
): Promise<number | null> {
  if (pids.length === 0) return null;
  const before = readThreadCpuMs(pids);
  const beganMs = performance.now();
  await work();
  let cpuMs = 0;
  for (const [thread, ms] of readThreadCpuMs(pids)) cpuMs += ms - (before.get(thread) ?? 0);
  return (100 * cpuMs) / (performance.now() - beganMs) / pids.length;
}

/** Returns the resident and private memory of a running process. */
export function readProcessMemory(pid: number): ProcessMemory {
  return parseProcessMemory(readFileSync(`/proc/${pid}/status`, 'utf8'));
}

/** Returns the mean memory usage of the processes in MiB, or null if `pids` is empty. */
export function readMeanMemoryMb(
  pids: readonly number[],
  kind: keyof ProcessMemory,
): number | null {
  if (pids.length === 0) return null;
  return pids.reduce((sum, pid) => sum + readProcessMemory(pid)[kind], 0) / pids.length;
}
