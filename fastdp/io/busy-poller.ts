/**
 * Busy polling: polls for a short time before the thread sleeps, yielding the CPU after each poll.
 * Waking a thread on an idle CPU takes about 30 µs (more in a VM), and each round trip needs
 * several wake-ups.
 *
 *   sleeping ──────input arrives within BUSY_POLL_MS──────▶ spinning
 *        ▲───────MAX_MISSES consecutive empty spins───────┘
 *
 * A router with little or no traffic therefore sleeps. Heartbeats and probes do not trigger busy
 * polling, because they are not followed by more traffic.
 */
/**
 * How long to busy-poll before the thread sleeps. This is roughly the RTT between workloads on two
 * nearby hosts, so a reply usually arrives while the thread is still polling.
 */
export const BUSY_POLL_MS = 0.2;
/** Busy polling stops after this many consecutive polling periods without input. */
const MAX_MISSES = 3;

export interface BusyPollerDeps {
  /**
   * Waits for file descriptors to become ready, like poll(2), and returns how many are ready.
   * `timeoutMs` must be an integer. A timeout of 0 returns immediately.
   */
  readonly poll: (timeoutMs: number) => number;
  /** Yields the CPU to other threads. */
  readonly yield: () => void;
  /** High-resolution clock, in milliseconds. */
  readonly preciseMs: () => number;
}

export class BusyPoller {
  /** Number of times that busy polling found input before the thread had to sleep. */
  hits = 0;
  readonly #deps: BusyPollerDeps;
  #isSpinning = false;
  #consecutiveMisses = 0;

  constructor(deps: BusyPollerDeps) {
    this.#deps = deps;
  }

  /**
   * Waits for input. If packets have been arriving in quick succession, it busy-polls before it
   * sleeps.
   * @param timeoutMs A positive integer.
   * @param hasTraffic Whether any frames were processed since the last wait.
   */
  wait(timeoutMs: number, hasTraffic: boolean): void {
    if (!hasTraffic) {
      this.#deps.poll(timeoutMs);
      return;
    }
    if (this.#isSpinning && this.#spin()) return;
    const { poll, preciseMs } = this.#deps;
    const beganMs = preciseMs();
    if (poll(timeoutMs) === 0 || preciseMs() - beganMs >= BUSY_POLL_MS) return;
    this.#isSpinning = true;
    this.#consecutiveMisses = 0;
  }

  /** Polls for up to BUSY_POLL_MS. Returns false if no input arrived. */
  #spin(): boolean {
    const { poll, preciseMs, yield: yieldCpu } = this.#deps;
    const endMs = preciseMs() + BUSY_POLL_MS;
    do {
      if (poll(0) > 0) {
        this.#consecutiveMisses = 0;
        this.hits++;
        return true;
      }
      yieldCpu();
    } while (preciseMs() < endMs);
    this.#consecutiveMisses++;
    if (this.#consecutiveMisses >= MAX_MISSES) this.#isSpinning = false;
    return false;
  }
}
