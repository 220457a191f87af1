/**
 * Detects that the process stalled or the host was suspended. There are three signs of a stall:
 * - A long time has passed since the allocator last ran.
 * - The boot clock has advanced more than the monotonic clock. This happens during a suspend.
 * - The wall clock has jumped forward. This happens when a paused virtual machine resumes, but NTP
 *   or an administrator can also cause it.
 */
import { uptime } from 'node:os';

export interface ClockReadings {
  readonly monotonicMs: number;
  /** Time since boot, including time spent suspended. */
  readonly sinceBootMs: number;
  readonly wallMs: number;
}

export type StallDetectionResult = 'none' | 'possible' | 'certain';

/**
 * The shortest pause that counts as a process stall. Shorter pauses are harmless, because they are
 * well within the heartbeat timeout of other peers.
 */
export const STALL_THRESHOLD_MS = 15_000;

/**
 * How long a reading of /proc/uptime is reused. Within this period, the uptime is estimated by
 * adding the elapsed monotonic time to the last reading.
 */
const EXTRAPOLATED_MS = 1_000;

let lastRead: ClockReadings = { monotonicMs: Number.NEGATIVE_INFINITY, sinceBootMs: 0, wallMs: 0 };

export function readClocks(): ClockReadings {
  const monotonicMs = performance.now();
  const wallMs = Date.now();
  const passedMs = monotonicMs - lastRead.monotonicMs;
  // Resuming from suspend makes the wall clock jump, so reread the boot clock whenever the wall
  // clock has jumped.
  const stepMs = Math.abs(wallMs - lastRead.wallMs - passedMs);
  if (passedMs < EXTRAPOLATED_MS && stepMs < EXTRAPOLATED_MS) {
    return { monotonicMs, sinceBootMs: lastRead.sinceBootMs + passedMs, wallMs };
  }
  lastRead = { monotonicMs, sinceBootMs: uptime() * 1000, wallMs };
  return lastRead;
}

/**
 * Compares two sets of clock readings to find out whether the process stalled between them. In
 * normal operation, the readings are at most a few seconds apart. The result is `possible` if only
 * the wall clock has jumped.
 */
export function detectStall(before: ClockReadings, now: ClockReadings): StallDetectionResult {
  const passedMs = now.monotonicMs - before.monotonicMs;
  const pausedMs = now.sinceBootMs - before.sinceBootMs - passedMs;
  if (Math.max(passedMs, pausedMs) >= STALL_THRESHOLD_MS) return 'certain';
  const stepMs = now.wallMs - before.wallMs - passedMs;
  return stepMs >= STALL_THRESHOLD_MS ? 'possible' : 'none';
}
