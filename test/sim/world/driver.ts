/**
 * Drives a sans-IO state machine in simulated time. Like the `io/` layer of a real router, it
 * delivers inputs, performs actions and manages the timer.
 */
import type { EventQueue } from './event-queue.ts';

export interface DriverOptions {
  /** Returns the time at which `handleTimeout` is next due, or Infinity if no timer is set. */
  readonly dueMs: () => number;
  readonly handleTimeout: (nowMs: number) => void;
  /** Performs the state machine's pending actions. Called after every input. */
  readonly drain: (nowMs: number) => void;
  /** Returns the delay before the next input is processed. Defaults to no delay. */
  readonly lagMs?: (() => number) | undefined;
  /** Whether inputs are always processed asynchronously, as if on a separate thread. */
  readonly hasOwnThread?: boolean;
}

export class Driver {
  alive = true;
  readonly #events: EventQueue;
  readonly #options: DriverOptions;
  #inputAtMs = 0;
  /**
   * Identifies the latest timer. Scheduled events cannot be cancelled, so older timers are ignored.
   */
  #timerGeneration = 0;

  constructor(events: EventQueue, options: DriverOptions) {
    this.#events = events;
    this.#options = options;
  }

  /** Submits an input. Inputs are processed in order, and are discarded after `kill`. */
  input(feed: (nowMs: number) => void): void {
    const { nowMs } = this.#events;
    const { lagMs, hasOwnThread = false } = this.#options;
    this.#inputAtMs = Math.max(this.#inputAtMs, nowMs + (lagMs?.() ?? 0));
    if (hasOwnThread || this.#inputAtMs > nowMs) {
      this.#events.at(this.#inputAtMs, () => this.#process(feed));
    } else this.#process(feed);
  }

  kill(): void {
    this.alive = false;
  }

  #process(feed: (nowMs: number) => void): void {
    if (!this.alive) return;
    const { nowMs } = this.#events;
    feed(nowMs);
    this.#options.drain(nowMs);
    this.#setTimer();
  }

  #setTimer(): void {
    const generation = ++this.#timerGeneration;
    const dueMs = this.#options.dueMs();
    if (dueMs === Infinity) return;
    this.#events.at(dueMs, () => {
      if (generation === this.#timerGeneration) this.input(this.#options.handleTimeout);
    });
  }
}
