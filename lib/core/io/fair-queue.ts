/**
 * Shares the main thread among the clients of a listener by the CPU time that their requests take,
 * with deficit round robin (Shreedhar and Varghese, 1995). A limit on the number of requests cannot
 * do that, because one request can cost a thousand times as much as another.
 *
 * A client that needs less than its share is served almost immediately, whatever the others send.
 * All clients together hold the thread for one slice at a time, and get about half of its time.
 */

/** The CPU time that each waiting source is credited with in one round. */
const QUANTUM_MS = 0.2;
/** How long the queue runs before it pauses for the same time. */
const SLICE_MS = 5;
/**
 * The most that one turn is charged. Turns are timed by the clock, so without this limit a client
 * would pay for a stall of the whole process.
 */
const MAX_CHARGE_MS = 50;
/** Beyond this many waiting requests, the source with the most loses its oldest one. */
const MAX_WAITING = 2048;

interface Flow {
  readonly waiting: ((isAdmitted: boolean) => void)[];
  /** The CPU time that the source may still use in this round. It is negative after an overrun. */
  creditMs: number;
}

export class FairQueue {
  /** The sources that have waiting requests or a debt, in the order of their next turns. */
  readonly #flows = new Map<string, Flow>();
  #waitingCount = 0;

  /**
   * Resolves to true when it is the source's turn, or to false if the request is dropped because
   * too many are waiting. The source is charged for all that the caller does until it next waits
   * for I/O.
   */
  waitForTurn(source: string): Promise<boolean> {
    const flow = this.#flows.get(source) ?? { waiting: [], creditMs: 0 };
    if (this.#flows.size === 0) this.#scheduleSlice();
    this.#flows.set(source, flow);
    const turn = new Promise<boolean>((resolve) => flow.waiting.push(resolve));
    if (++this.#waitingCount > MAX_WAITING) this.#dropFromLongest(flow);
    return turn;
  }

  #dropFromLongest(newest: Flow): void {
    let longest = newest;
    for (const flow of this.#flows.values())
      if (flow.waiting.length > longest.waiting.length) longest = flow;
    this.#waitingCount--;
    longest.waiting.shift()?.(false);
  }

  /**
   * A slice must not run in a timer's callback. Node polls for I/O only when no timer is due, so two
   * busy queues would take turns and starve every socket.
   */
  #scheduleSlice(): void {
    setImmediate(() => this.#runSlice());
  }

  async #runSlice(): Promise<void> {
    const endMs = performance.now() + SLICE_MS;
    // The loop also visits the flows that it moves to the end of the map.
    for (const [source, flow] of this.#flows) {
      if (performance.now() >= endMs) return void setTimeout(() => this.#scheduleSlice(), SLICE_MS);
      flow.creditMs += QUANTUM_MS;
      while (flow.creditMs > 0 && flow.waiting.length > 0) {
        const startedMs = performance.now();
        this.#waitingCount--;
        flow.waiting.shift()?.(true);
        // From within a promise callback, the next tick comes after all other promise callbacks.
        await Promise.resolve().then(() => new Promise((resolve) => process.nextTick(resolve)));
        flow.creditMs -= Math.min(performance.now() - startedMs, MAX_CHARGE_MS);
      }
      this.#flows.delete(source);
      if (flow.waiting.length > 0 || flow.creditMs < 0) this.#flows.set(source, flow);
    }
  }
}
