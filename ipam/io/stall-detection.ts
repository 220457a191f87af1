/**
 * Detects that the process stalled or the host was suspended. A stall shows up as a long gap
 * between inputs, or as another clock running ahead of the monotonic clock. The boot clock includes
 * time spent suspended. The wall clock steps forward after a virtual machine is paused, but NTP or
 * an administrator can also step it.
 */
import { uptime } from 'node:os';

export interface ClockReadings {
  readonly monotonicMs: number;
  /** Time since boot, including time spent suspended. */
  readonly bootMs: number;
  readonly wallMs: number;
}

export type StallVerdict = 'none' | 'possible' | 'certain';

/**
 * Shortest pause that counts as a stall. Peers' heartbeat timeout is longer, so shorter pauses are
 * harmless.
 */
export const STALL_THRESHOLD_MS = 15_000;

/** How long a boot clock reading is extrapolated, to avoid reading a file on every call. */
const EXTRAPOLATED_MS = 1_000;

let lastRead: ClockReadings = { monotonicMs: Number.NEGATIVE_INFINITY, bootMs: 0, wallMs: 0 };

export function readClocks(): ClockReadings {
  const monotonicMs = performance.now();
  const wallMs = Date.now();
  const passedMs = monotonicMs - lastRead.monotonicMs;
  // A suspend also steps the wall clock, so a step forces a new reading of the boot clock.
  const stepMs = Math.abs(wallMs - lastRead.wallMs - passedMs);
  if (passedMs < EXTRAPOLATED_MS && stepMs < EXTRAPOLATED_MS) {
    return { monotonicMs, bootMs: lastRead.bootMs + passedMs, wallMs };
  }
  lastRead = { monotonicMs, bootMs: uptime() * 1000, wallMs };
  return lastRead;
}

/**
 * Returns whether a stall occurred between two clock readings that should be at most a few seconds
 * apart.
 */
export function detectStall(before: ClockReadings, now: ClockReadings): StallVerdict {
  const passedMs = now.monotonicMs - before.monotonicMs;
  const pausedMs = now.bootMs - before.bootMs - passedMs;
  if (Math.max(passedMs, pausedMs) >= STALL_THRESHOLD_MS) return 'certain';
  const stepMs = now.wallMs - before.wallMs - passedMs;
  return stepMs >= STALL_THRESHOLD_MS ? 'possible' : 'none';
}
