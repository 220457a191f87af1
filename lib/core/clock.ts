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
