/**
 * Runs a function again whenever a fact that it has read changes (../facts.ts), or it has failed.
 * This is the only loop behind the reconciler's plans and `Scheduler.follow`.
 *
 * One run is in progress at a time, and it sees all changes so far. A caller of `settle` gets the
 * outcome of the first run that starts after its call, and so never waits for later changes.
 */
import { nextBackoffMs } from '../backoff.ts';
import { WeaveError } from '../errors.ts';
import { forgetFailures, TrackedFunction } from '../facts.ts';
import { RequestGroup } from './commit-barrier.ts';

const RETRY_BACKOFF = { firstMs: 50, maxMs: 10_000 };
/**
 * After a run, the next one that no caller waits for is delayed by this multiple of the time for
 * which it blocked the thread. A flood of changes thus takes at most a quarter of the thread.
 */
const PACING = { factor: 3, maxMs: 500 };

export interface Failure {
  readonly error: unknown;
  /** The number of runs in a row that have failed. */
  readonly count: number;
}

/** Slows down the runs that no caller waits for. */
export interface Pace {
  /** The time from a change to its run. */
  readonly delayMs: number;
  /** The least time between two runs. */
  readonly intervalMs: number;
}

const stopping = (): WeaveError => new WeaveError('stopping', 'the router is stopping');

export class Follower {
  /** Null if the last run succeeded. */
  failure: Failure | null = null;
  /** When the oldest change that the current run includes happened, by `performance.now`. */
  changedAtMs = 0;
  readonly #function: TrackedFunction<unknown>;
  readonly #pace: Pace;
  /** The requests that have changed a fact since the last run. They wait for its effects too. */
  readonly #requests = new RequestGroup();
  /** Since when the next run is due, and whether even unchanged facts need it. */
  #due: { readonly sinceMs: number; isForced: boolean } | null = null;
  #waiters: PromiseWithResolvers<void> | null = null;
  #running: Promise<void> | null = null;
  #timer: NodeJS.Timeout | undefined;
  #immediate: NodeJS.Immediate | undefined;
  #notBeforeMs = 0;
  #backoffMs = 0;
  #isStopped = false;

  /**
   * Schedules the first run.
   * @param onChange Called from within each change to a fact, and so on behalf of its request.
   */
  constructor(
    run: () => unknown,
    onChange: () => void,
    pace: Pace = { delayMs: 0, intervalMs: 0 },
  ) {
    this.#pace = pace;
    this.#function = new TrackedFunction(run, () => {
      this.#requests.addCurrent();
      onChange();
      this.#markDue(false);
    });
    this.#markDue(true);
  }

  /** Whether the last run succeeded, and no fact has changed since. */
  get isSettled(): boolean {
    return this.#due === null && this.#running === null;
  }

  get isStopped(): boolean {
    return this.#isStopped;
  }

  /** Starts a run now if one is due, unless one is in progress. */
  catchUp(): void {
    if (this.#running !== null || this.#isStopped) return;
    if (this.failure !== null) forgetFailures();
    this.#cancelTimers();
    const [due, waiters] = [this.#due, this.#waiters];
    [this.#due, this.#waiters] = [null, null];
    if (due === null) {
      this.#requests.run(() => waiters?.resolve());
      return;
    }
    const { promise, resolve } = Promise.withResolvers<void>();
    const finish = (failure: { readonly error: unknown } | null): void => {
      this.#running = null;
      this.#noteOutcome(failure);
      if (failure === null) waiters?.resolve();
      else waiters?.reject(failure.error);
      resolve();
      this.#schedule();
    };
    const fail = (error: unknown): void => finish({ error });
    this.#running = promise;
    this.changedAtMs = due.sinceMs;
    try {
      const result = this.#requests.run(() => this.#run(due.isForced));
      if (result instanceof Promise) result.then(() => finish(null), fail);
      else finish(null);
    } catch (error) {
      fail(error);
    }
  }

  /**
   * Resolves once a run has seen every change that was made before the call. It skips any pause.
   * @throws The run's error, or `stopping`.
   */
  settle(): Promise<void> {
    if (this.#isStopped) return Promise.reject(stopping());
    this.#requests.addCurrent();
    this.#waiters ??= Promise.withResolvers();
    this.#schedule();
    return this.#waiters.promise;
  }

  /** Resolves once the run in progress has ended. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    this.#function.stop();
    this.#cancelTimers();
    this.#waiters?.reject(stopping());
    await this.#running;
  }

  #run(isForced: boolean): unknown {
    const startedMs = performance.now();
    try {
      if (!isForced && !this.#function.isOutdated) return undefined;
      const result = this.#function.run();
      // A function is not told of the changes that it makes itself.
      if (this.#function.isOutdated) this.#markDue(false);
      return result;
    } finally {
      const nowMs = performance.now();
      const pauseMs = Math.min(PACING.factor * (nowMs - startedMs), PACING.maxMs);
      this.#notBeforeMs = nowMs + Math.max(pauseMs, this.#pace.intervalMs);
    }
  }

  #noteOutcome(failure: { readonly error: unknown } | null): void {
    this.failure = failure && { ...failure, count: (this.failure?.count ?? 0) + 1 };
    this.#backoffMs = failure === null ? 0 : nextBackoffMs(RETRY_BACKOFF, this.#backoffMs);
    if (failure === null) return;
    this.#notBeforeMs = performance.now() + this.#backoffMs;
    this.#due = { sinceMs: this.changedAtMs, isForced: true };
  }

  #markDue(isForced: boolean): void {
    this.#due ??= { sinceMs: performance.now(), isForced };
    this.#schedule();
  }

  #schedule(): void {
    if (this.#running !== null || this.#isStopped || this.#immediate !== undefined) return;
    if (this.#due === null && this.#waiters === null) return;
    const earliestMs = this.#due?.isForced === false ? this.#due.sinceMs + this.#pace.delayMs : 0;
    const atMs = this.#waiters === null ? Math.max(this.#notBeforeMs, earliestMs) : 0;
    const delayMs = atMs - performance.now();
    if (delayMs < 1) this.#immediate = setImmediate(() => this.catchUp());
    else this.#timer ??= setTimeout(() => this.catchUp(), delayMs).unref();
  }

  #cancelTimers(): void {
    clearTimeout(this.#timer);
    clearImmediate(this.#immediate);
    [this.#timer, this.#immediate] = [undefined, undefined];
  }
}
