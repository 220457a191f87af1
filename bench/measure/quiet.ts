/** Detects background load on the machine, which would make an overlay appear slower than it is. */
import { readFileSync } from 'node:fs';
import { availableParallelism } from 'node:os';
import { setTimeout as delay } from 'node:timers/promises';
import { parseCpuBusySeconds, parseStealSeconds } from './parse.ts';

const WINDOW_MS = 400;
/** The highest CPU utilisation at which the machine is considered idle. */
export const IDLE_CPU_UTILISATION_THRESHOLD = 0.1;

/**
 * Starts tracking one of the CPU time counters in /proc/stat. Returns a function that reports the
 * CPU time counted since then, as a fraction (0 to 1) of total CPU capacity.
 */
function startShare(parse: (stat: string) => number): () => number {
  const read = (): number => parse(readFileSync('/proc/stat', 'utf8'));
  const beganMs = performance.now();
  const before = read();
  return () => {
    const seconds = (performance.now() - beganMs) / 1000;
    return Math.min(1, Math.max(0, (read() - before) / seconds / availableParallelism()));
  };
}

/**
 * Starts tracking CPU steal time, which is time that the hypervisor gives to other VMs while this
 * VM wants to run. Returns a function that reports the steal time so far as a fraction of CPU
 * capacity. Track it during a test, because an idle VM accumulates no steal time.
 */
export const trackStealTime = (): (() => number) => startShare(parseStealSeconds);

async function busyShare(): Promise<number> {
  const share = startShare(parseCpuBusySeconds);
  await delay(WINDOW_MS);
  return share();
}

/**
 * Waits up to `limitMs` for the machine to become idle, and returns the last CPU utilisation (0 to
 * 1). Call this only while no benchmark processes are running.
 */
export async function waitForIdleCpu(limitMs: number): Promise<number> {
  const endMs = performance.now() + limitMs;
  let share = await busyShare();
  while (share > IDLE_CPU_UTILISATION_THRESHOLD && performance.now() < endMs)
    share = await busyShare();
  return share;
}
