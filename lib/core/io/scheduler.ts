/** Runs the periodic checks of the daemon. All of them share one timer. */

import { errorText } from '../errors.js';
import type { HealthTracker } from '../health-tracker.js';
import { OPERATION_FAILED } from '../problems.js';
import { PeriodicTask } from './periodic-task.js';

export class Scheduler {
  readonly #health: HealthTracker;
  readonly #tasks = new Set<PeriodicTask>();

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

  stop(): void {
    for (const task of this.#tasks) task.stop();
    this.#tasks.clear();
  }
}
