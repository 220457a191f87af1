/**
 * Saves something shortly after it has changed, so that many changes need only one write, and
 * without blocking the program: a disk may take half a minute. For what may lack the last changes
 * after a power failure.
 */

import { errorText } from '../errors.js';
import type { Health } from '../health.js';

/** Writing takes at most a tenth of the time: the slower the last write, the longer the delay. */
const MIN_SAVE_DELAY_MS = 5;
const SAVE_DELAY_FACTOR = 9;
/** Commands wait for what they have changed, also on a disk that takes half a minute. */
const MAX_SAVE_DELAY_MS = 1_000;
/** After a failure. */
const RETRY_MS = 10_000;

export interface DelayedSaveModules {
  /** Called for each write, and not again before that is over; may reject. */
  readonly save: () => Promise<void>;
  readonly health: Health;
}

export class DelayedSave {
  readonly #what: string;
  readonly #modules: DelayedSaveModules;
  /** Since the last write has begun. */
  #isChanged = false;
  /** Of the next write. */
  #timer: NodeJS.Timeout | null = null;
  #retryTimer: NodeJS.Timeout | null = null;
  #writing: Promise<void> | null = null;
  #fault: string | null = null;
  /** BOUNDED by the requests of the API. */
  readonly #waiting: ((fault: string | null) => void)[] = [];
  #lastSaveMs = 0;
  #isEnded = false;

  /** @param what is saved, in the plural, e.g. `names`. */
  constructor(what: string, modules: DelayedSaveModules) {
    this.#what = what;
    this.#modules = modules;
  }

  /** Why the last write failed; null: it did not. */
  get fault(): string | null {
    return this.#fault;
  }

  /** @returns why the present content is not on disk, null if it is. Waits for a pending write. */
  async saved(): Promise<string | null> {
    if (this.#isChanged) return await new Promise((resolve) => this.#waiting.push(resolve));
    await this.#writing;
    return this.#fault;
  }

  /** To be called after each change. */
  touch(): void {
    if (this.#isEnded) return;
    this.#isChanged = true;
    // Otherwise the end of that write leads to the next.
    if (this.#writing === null) this.#schedule();
  }

  /**
   * Writes now what is not on disk. A failure is logged; the content remains in memory, and is
   * written as soon as that is possible.
   */
  async flush(): Promise<void> {
    await this.#writing;
    if (this.#isChanged || this.#fault !== null) this.#write();
    await this.#writing;
  }

  /** Pending and later changes are not written. Resolves when no write is under way any more. */
  async end(): Promise<void> {
    this.#isEnded = true;
    this.#isChanged = false;
    this.#stopTimers();
    await this.#writing;
    this.#answer(this.#waiting.splice(0));
  }

  #schedule(): void {
    const delayMs = Math.max(MIN_SAVE_DELAY_MS, SAVE_DELAY_FACTOR * this.#lastSaveMs);
    this.#timer ??= setTimeout(() => this.#write(), Math.min(delayMs, MAX_SAVE_DELAY_MS));
  }

  #write(): void {
    if (!this.#isEnded) this.#writing ??= this.#save();
  }

  async #save(): Promise<void> {
    this.#stopTimers();
    this.#isChanged = false;
    const waiting = this.#waiting.splice(0);
    const startedMs = performance.now();
    try {
      await this.#modules.save();
      this.#noteFault(null);
    } catch (error) {
      this.#noteFault(errorText(error));
      if (!this.#isEnded) this.#retryTimer = setTimeout(() => this.#write(), RETRY_MS).unref();
    }
    this.#lastSaveMs = performance.now() - startedMs;
    this.#writing = null;
    this.#answer(waiting);
    if (this.#isChanged) this.#schedule();
  }

  #noteFault(fault: string | null): void {
    const text = `${this.#what} would be lost at a restart, they cannot be saved: ${fault}`;
    this.#modules.health.set(this.#what, fault === null ? null : text);
    this.#fault = fault;
  }

  #stopTimers(): void {
    for (const timer of [this.#timer, this.#retryTimer]) if (timer !== null) clearTimeout(timer);
    this.#timer = null;
    this.#retryTimer = null;
  }

  #answer(waiting: readonly ((fault: string | null) => void)[]): void {
    for (const resolve of waiting) resolve(this.#fault);
  }
}
