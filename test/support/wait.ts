/** Polling and timeout helpers for end-to-end tests. */
import { availableParallelism, loadavg } from 'node:os';
import { setTimeout as delay } from 'node:timers/promises';
import { errorText } from '../../lib/core/errors.ts';
import { SAFETY_VIOLATION } from './safety.ts';

const POLL_INTERVAL_MS = 50;
const MAX_INTERVAL_MS = 1000;
/** Polling interval for tests that measure elapsed time. */
export const FINE_INTERVAL_MS = 5;

/** Safety factor for deadlines, which state the typical duration on an idle machine. */
const TIMEOUT_FACTOR = 4;
/**
 * Upper limit on the load factor. A higher limit would hide failures until the test file times out.
 */
const MAX_LOAD = 5;

/**
 * Scales a duration by the current load per CPU. The result is in whole milliseconds, as Node's
 * `timeout` options require.
 */
export function underLoad(ms: number): number {
  const load = (loadavg()[0] ?? 0) / availableParallelism();
  return Math.ceil(ms * Math.min(Math.max(load, 1), MAX_LOAD));
}

/** Like `underLoad`, but in whole seconds, for programs such as `ping` and `dig`. */
export const secondsUnderLoad = (seconds: number): number =>
  Math.ceil(underLoad(seconds * 1000) / 1000);

/** Returns a generous, load-adjusted timeout for an operation that normally takes `ms`. */
export const generousTimeoutMs = (ms: number): number => TIMEOUT_FACTOR * underLoad(ms);

/**
 * Polls `probe` until it returns something other than null, undefined or false. The deadline is
 * generous, so tests of speed should measure the time and pass it to `reportDuration`.
 * @param deadlineMs Typical upper bound on an idle machine, which is scaled up to get the timeout.
 * @throws {Error} On timeout, with `what`, the elapsed time and the probe's last error. An error
 * that is marked as a safety violation ends the wait immediately.
 */
export async function waitFor<T>(
  what: string,
  deadlineMs: number,
  probe: () => Promise<T | null | undefined | false> | T | null | undefined | false,
  intervalMs = POLL_INTERVAL_MS,
): Promise<T> {
  const startedMs = performance.now();
  let lastError: unknown = 'nothing';
  while (performance.now() - startedMs < generousTimeoutMs(deadlineMs)) {
    const probedAtMs = performance.now();
    try {
      const value = await probe();
      if (value !== null && value !== undefined && value !== false) return value;
    } catch (error) {
      if (errorText(error).includes(SAFETY_VIOLATION)) throw error;
      lastError = error;
    }
    // Many probes spawn a process. Back off as the wait grows, and rest for as long as the probe
    // took, so that waiting tests leave CPU time for the routers that they are waiting for.
    const nowMs = performance.now();
    const restMs = intervalMs === POLL_INTERVAL_MS ? nowMs - probedAtMs : 0;
    await delay(Math.min(Math.max(intervalMs, restMs, (nowMs - startedMs) / 20), MAX_INTERVAL_MS));
  }
  const seconds = ((performance.now() - startedMs) / 1000).toFixed(1);
  throw new Error(
    `timed out after ${seconds} s waiting for ${what}; last error: ${errorText(lastError)}`,
    { cause: lastError },
  );
}

/** Like `waitFor`, for a rule or policy to take effect. A timeout is a leak, so it is not retried. */
export const waitForProtection: typeof waitFor = (...args) =>
  waitFor(...args).catch((error: unknown) => {
    throw new Error(`${SAFETY_VIOLATION}: ${errorText(error)}`);
  });

/** Sleeps for a duration that is part of the scenario, such as a one-minute partition. */
export async function holdFor(ms: number): Promise<void> {
  await delay(ms);
}
