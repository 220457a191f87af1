/** Does for a machine what its `io/` does in a router: feeds it, acts for it and keeps its timer. */
import type { EventQueue } from './event-queue.js';

export interface DriverOptions {
  /** When the machine wants `handleTimeout`; Infinity: never. */
  readonly dueMs: () => number;
  readonly handleTimeout: (nowMs: number) => void;
  /** Carries out what the machine asks for; called after every input. */
  readonly drain: (nowMs: number) => void;
  /** How long the machine takes to come to its next input; 0 unless given. */
  readonly lagMs?: (() => number) | undefined;
  /** It never takes an input in the midst of the caller's work. */
  readonly hasOwnThread?: boolean;
}

export class Driver {
  alive = true;
  readonly #events: EventQueue;
  readonly #options: DriverOptions;
  #inputAtMs = 0;
  /** Events can't be cancelled, so only the latest timer counts. */
  #timerGeneration = 0;

  constructor(events: EventQueue, options: DriverOptions) {
    this.#events = events;
    this.#options = options;
  }

  /** Inputs are taken in their order, and only while the process lives. */
  input(feed: (nowMs: number) => void): void {
    const { nowMs } = this.#events;
    const { lagMs, hasOwnThread = false } = this.#options;
    this.#inputAtMs = Math.max(this.#inputAtMs, nowMs + (lagMs?.() ?? 0));
    if (hasOwnThread || this.#inputAtMs > nowMs) {
      this.#events.at(this.#inputAtMs, () => this.#take(feed));
    } else this.#take(feed);
  }

  kill(): void {
    this.alive = false;
  }

  #take(feed: (nowMs: number) => void): void {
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
