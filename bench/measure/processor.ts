/**
 * Reads CPU time and memory usage from /proc, for the whole machine and for the overlay's
 * processes.
 */
import { readFileSync } from 'node:fs';
import {
  type ProcessMemory,
  parseCpuBusySeconds,
  parseProcessCpuSeconds,
  parseProcessMemory,
} from './parse.js';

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
