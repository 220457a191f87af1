/**
 * A liveness timestamp in shared memory. The data plane thread writes the start time of each loop
 * iteration, and the main thread reads its age. Each thread has a different performance.now()
 * origin, so both threads convert their times to the system's monotonic clock.
 */
export class LoopLivenessTimestamp {
  readonly buffer: SharedArrayBuffer;
  readonly #lastAliveMs: Float64Array;
  readonly #clockOffsetMs = monotonicMs() - performance.now();

  /** Creates a timestamp, or attaches to another thread's timestamp if given its buffer. */
  constructor(buffer = new SharedArrayBuffer(8)) {
    this.buffer = buffer;
    this.#lastAliveMs = new Float64Array(buffer);
  }

  /** Records that the loop is alive. `nowMs` is the calling thread's performance.now(). */
  markAlive(nowMs: number): void {
    this.#lastAliveMs[0] = nowMs + this.#clockOffsetMs;
  }

  /** Returns the milliseconds since the last `markAlive`, or Infinity if there has been none. */
  ageMs(): number {
    const last = this.#lastAliveMs[0] as number;
    if (last === 0) return Number.POSITIVE_INFINITY;
    return Math.max(0, monotonicMs() - last);
  }
}

const monotonicMs = (): number => Number(process.hrtime.bigint()) / 1e6;
