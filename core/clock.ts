/**
 * The clock interface. Components receive a clock instead of reading the system time, so that tests
 * can control time.
 */
export interface Clock {
  /** Returns monotonic time in milliseconds. All state machine timers use this clock. */
  nowMs(): number;
  /**
   * Returns wall-clock time in milliseconds since the Unix epoch, for timestamps shown to users.
   */
  wallMs(): number;
}

export const systemClock: Clock = {
  nowMs: () => performance.now(),
  wallMs: () => Date.now(),
};

/** The time at which a state machine's `handleTimeout` must next be called. */
export interface TimerDeadline {
  readonly atMs: number;
  /** A constant label that names the timer in debugging traces, such as `heartbeat`. */
  readonly reason: string;
}

/** Returns the earlier of two timeouts, or null if both are null. */
export function earliestTimeout(
  a: TimerDeadline | null,
  b: TimerDeadline | null,
): TimerDeadline | null {
  if (a === null) return b;
  if (b === null) return a;
  return b.atMs < a.atMs ? b : a;
}
