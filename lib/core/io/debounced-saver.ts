/**
 * Saves state asynchronously shortly after it changes, coalescing many changes into one write. A
 * slow disk never blocks the program. The latest changes can be lost in a power failure, so use
 * this only where that is acceptable.
 */

import { errorText, WeaveError } from '../errors.ts';
import type { HealthTracker } from '../health-tracker.ts';
import { OPERATION_FAILED } from '../problems.ts';
import { type Committable, noteChange } from './commit-barrier.ts';

/**
 * Minimum delay before a change is written to disk. The actual delay is SAVE_DELAY_FACTOR times the
 * duration of the previous write, clamped between MIN_SAVE_DELAY_MS and MAX_SAVE_DELAY_MS. As a
 * result, the saver spends at most 10% of the time on writes that no caller is waiting for.
 */
const MIN_SAVE_DELAY_MS = 5;
const SAVE_DELAY_FACTOR = 9;
/** Upper limit on the save delay, which bounds the changes that a power failure can lose. */
const MAX_SAVE_DELAY_MS = 1_000;
/** Delay before retrying a failed write. */
const RETRY_MS = 10_000;

export interface DebouncedSaverDeps {
  /**
   * Writes the current state. Calls never overlap. If the promise rejects, the write is retried.
   */
  readonly save: () => Promise<void>;
  readonly health: HealthTracker;
}

export class DebouncedSaver implements Committable {
  readonly medium = 'disk';
  readonly #deps: DebouncedSaverDeps;
  /** Whether the state has changed since the last write started. */
  #isDirty = false;
  /** Timer for the next write. */
  #saveTimer: NodeJS.Timeout | null = null;
  #retryTimer: NodeJS.Timeout | null = null;
  #writeInProgress: Promise<void> | null = null;
  #saveError: string | null = null;
  /**
   * Callers waiting for the next write to finish. The size of the list is limited by the number of
   * concurrent API requests.
   */
  readonly #waiters: ((error: string | null) => void)[] = [];
  #lastSaveMs = 0;
  #isEnded = false;

  /**
   * Creates a saver.
   * @param what A plural noun that describes the state in warnings, such as `names`.
   */
  constructor(what: string, deps: DebouncedSaverDeps) {
    this.#deps = deps;
    deps.health.watch(() => {
      if (this.#saveError === null) return null;
      const text = `${what} cannot be saved and will be lost on restart: ${this.#saveError}`;
      return OPERATION_FAILED.create(`storage/${what}`, text);
    });
  }

  /**
   * Writes all changes made so far without the usual delay, including those of a write that has
   * failed. Concurrent callers share one write.
   * @throws {WeaveError} `state-unwritable`. The write is retried later.
   */
  async commit(): Promise<void> {
    const error = await this.#saveNow();
    if (error !== null) throw new WeaveError('state-unwritable', error);
  }

  /** Like `commit`, for a caller that carries on after a failure. A warning reports the failure. */
  async flush(): Promise<void> {
    await this.#saveNow();
  }

  /** Returns the error of the write that contains all changes so far, or null if it succeeded. */
  async #saveNow(): Promise<string | null> {
    const needsRetry = this.#saveError !== null && this.#writeInProgress === null;
    if (this.#isEnded || !(this.#isDirty || needsRetry)) {
      await this.#writeInProgress;
      return this.#saveError;
    }
    return await new Promise((resolve) => {
      this.#waiters.push(resolve);
      this.#write();
    });
  }

  /** Marks the state as changed and schedules a write. */
  markChanged(): void {
    if (this.#isEnded) return;
    this.#isDirty = true;
    noteChange(this);
    // If a write is already in progress, the next write is scheduled when it finishes.
    if (this.#writeInProgress === null) this.#schedule();
  }

  /**
   * Stops saving and discards pending changes. Resolves when any write in progress has finished.
   */
  async end(): Promise<void> {
    this.#isEnded = true;
    this.#isDirty = false;
    this.#stopTimers();
    await this.#writeInProgress;
    this.#resolveWaiters(this.#waiters.splice(0));
  }

  /** Allows saving again after `end`. */
  resume(): void {
    // `end` has discarded the changes that could not be written.
    if (this.#isEnded) this.#saveError = null;
    this.#isEnded = false;
  }

  #schedule(): void {
    const delayMs = Math.max(MIN_SAVE_DELAY_MS, SAVE_DELAY_FACTOR * this.#lastSaveMs);
    this.#saveTimer ??= setTimeout(() => this.#write(), Math.min(delayMs, MAX_SAVE_DELAY_MS));
  }

  #write(): void {
    if (!this.#isEnded) this.#writeInProgress ??= this.#save();
  }

  async #save(): Promise<void> {
    this.#stopTimers();
    this.#isDirty = false;
    const waiting = this.#waiters.splice(0);
    const startedMs = performance.now();
    try {
      await this.#deps.save();
      this.#saveError = null;
    } catch (error) {
      this.#saveError = errorText(error);
      // Log the problem now, because this may be the last write before the process exits.
      this.#deps.health.list();
      if (!this.#isEnded) this.#retryTimer = setTimeout(() => this.#write(), RETRY_MS).unref();
    }
    this.#lastSaveMs = performance.now() - startedMs;
    this.#writeInProgress = null;
    this.#resolveWaiters(waiting);
    if (this.#waiters.length > 0) this.#write();
    else if (this.#isDirty) this.#schedule();
  }

  #stopTimers(): void {
    for (const timer of [this.#saveTimer, this.#retryTimer])
      if (timer !== null) clearTimeout(timer);
    this.#saveTimer = null;
    this.#retryTimer = null;
  }

  #resolveWaiters(waiting: readonly ((error: string | null) => void)[]): void {
    for (const resolve of waiting) resolve(this.#saveError);
  }
}
