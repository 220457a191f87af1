/** Runs the periodic checks of the daemon. All of them share one timer. */

import { errorText } from '../errors.ts';
import type { HealthTracker } from '../health-tracker.ts';
import { OPERATION_FAILED } from '../problems.ts';
import { PeriodicTask, TICK_MS } from './periodic-task.ts';

/** How often a check runs after each change. Some repairs need a second look. */
const RUNS_PER_CHANGE = 3;
/** The interval of the checks on an unchanged host, in case a change was not announced. */
const SWEEP_MS = 60_000;

export class Scheduler {
  readonly #health: HealthTracker;
  readonly #tasks = new Set<PeriodicTask>();
  #countHostChanges = (): number => Number.NaN;

  constructor(health: HealthTracker) {
    this.#health = health;
  }

  /**
   * Calls `run` periodically. A call is skipped if the previous call has not finished yet.
   * @param intervalMs The interval between calls. It is rounded up to a multiple of 500 ms.
   * @param name What is being checked, for example `the bridge`. The name appears in the health
   *   warning that is raised when `run` fails twice in a row.
   * @param runNow Whether to make the first call immediately.
   * @returns A function that stops the periodic calls and clears their warning.
   */
  every(intervalMs: number, name: string, run: () => unknown, runNow = false): () => void {
    let isRunning = false;
    let failures = 0;
    let reason = '';
    const check = async (): Promise<void> => {
      if (isRunning) return;
      isRunning = true;
      try {
        // Most checks are synchronous, and an `await` costs an idle router more than they do.
        const result = run();
        if (result instanceof Promise) await result;
        failures = 0;
      } catch (error) {
        failures += 1;
        reason = errorText(error);
      }
      isRunning = false;
    };
    const task = new PeriodicTask(intervalMs, () => void check());
    this.#tasks.add(task);
    // Warn only after two consecutive failures, because a single failure may be caused by a
    // component that is shutting down.
    const unwatch = this.#health.watch(() =>
      failures > 1 && this.#tasks.has(task)
        ? OPERATION_FAILED.create(`router/${name}`, `periodic check of ${name} failed: ${reason}`)
        : null,
    );
    if (runNow) void check();
    return () => {
      task.stop();
      this.#tasks.delete(task);
      unwatch();
    };
  }

  /** Sets the source of changes for `afterHostChanges`. Without it, the host is always changing. */
  watchHost(countChanges: () => number): void {
    this.#countHostChanges = countChanges;
  }

  /**
   * Like `every`, for a check of the host's network configuration. While the kernel announces no
   * changes to it and the check succeeds, it runs only once a minute.
   * @param isNeeded Is called instead of `run` on an unchanged host. If it returns true, `run` is
   *   called after all.
   */
  afterHostChanges(
    intervalMs: number,
    name: string,
    run: () => unknown,
    isNeeded: () => boolean,
  ): () => void {
    let seenChangeCount = -1;
    let runsLeft = 0;
    let skippedMs = 0;
    const check = async (): Promise<void> => {
      skippedMs = 0;
      // A check that throws stays due.
      runsLeft = Math.max(runsLeft, 1);
      await run();
      runsLeft -= 1;
    };
    return this.every(intervalMs, name, () => {
      const changeCount = this.#countHostChanges();
      if (changeCount !== seenChangeCount) runsLeft = RUNS_PER_CHANGE;
      seenChangeCount = changeCount;
      skippedMs += Math.max(intervalMs, TICK_MS);
      return runsLeft > 0 || skippedMs >= SWEEP_MS || isNeeded() ? check() : undefined;
    });
  }

  stop(): void {
    for (const task of this.#tasks) task.stop();
    this.#tasks.clear();
  }
}
