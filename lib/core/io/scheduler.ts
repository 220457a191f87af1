/** Runs the daemon's background work, when a fact changes or, where nothing can tell, periodically. */

import { errorText } from '../errors.ts';
import type { HealthTracker } from '../health-tracker.ts';
import type { Problem } from '../problem.ts';
import { OPERATION_FAILED } from '../problems.ts';
import { noteChange } from './commit-barrier.ts';
import { Follower } from './follower.ts';
import { PeriodicTask } from './periodic-task.ts';

const describeFailure = (name: string, text: string): Problem =>
  OPERATION_FAILED.create(`router/${name}`, text);

export class Scheduler {
  readonly #health: HealthTracker;
  /** Each has the function that removes its warning, which would keep its owner in memory. */
  readonly #tasks = new Map<PeriodicTask, () => void>();
  readonly #followers = new Map<Follower, () => void>();

  constructor(health: HealthTracker) {
    this.#health = health;
  }

  /**
   * Calls `run` soon, and again whenever a fact that it has read changes (../facts.ts), or it has
   * failed. It must be idempotent. If it is synchronous, a request that changes such a fact waits
   * for it, and for the plans and files that it changes. Use the reconciler for the kernel's state.
   * @param name What is kept up to date. It appears in a warning if `run` fails twice in a row.
   */
  follow(name: string, run: () => unknown): Follower {
    const entry = { medium: 'firewall', commit: async () => follower.catchUp() } as const;
    const follower: Follower = new Follower(run, () => noteChange(entry));
    const unwatch = this.#health.watch(() => {
      const { failure, isStopped } = follower;
      if (failure === null || failure.count < 2 || isStopped) return null;
      const text = `failed to update ${name}: ${errorText(failure.error)}`;
      return describeFailure(name, text);
    });
    this.#followers.set(follower, unwatch);
    return follower;
  }

  /**
   * Calls `run` periodically. Prefer `follow` unless no event can replace the period. A call is skipped if the previous call has not finished yet.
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
    // Warn only after two consecutive failures, because a single failure may be caused by a
    // component that is shutting down.
    const unwatch = this.#health.watch(() =>
      failures > 1 ? describeFailure(name, `periodic check of ${name} failed: ${reason}`) : null,
    );
    this.#tasks.set(task, unwatch);
    if (runNow) void check();
    return () => {
      task.stop();
      this.#tasks.delete(task);
      unwatch();
    };
  }

  /** Starts each run of `follow` that is due, without its pause. One that keeps failing is left. */
  catchUp(): void {
    for (const follower of this.#followers.keys())
      if (follower.failure === null) follower.catchUp();
  }

  /** Like `every`, but only while `isNeeded`, a function of facts, returns true. */
  everyWhile(
    isNeeded: () => boolean,
    intervalMs: number,
    name: string,
    run: () => unknown,
  ): () => void {
    let stopTask: (() => void) | null = null;
    // A call may outlast its task, and the next task must not overlap it.
    let isRunning = false;
    const runAlone = (): unknown => {
      const result = isRunning ? undefined : run();
      if (!(result instanceof Promise)) return result;
      isRunning = true;
      return result.finally(() => {
        isRunning = false;
      });
    };
    const update = (isOn: boolean): void => {
      if (isOn === (stopTask !== null)) return;
      stopTask?.();
      stopTask = isOn ? this.every(intervalMs, name, runAlone) : null;
    };
    const follower = this.follow(name, () => update(isNeeded()));
    return () => {
      void follower.stop();
      update(false);
    };
  }

  stop(): void {
    for (const [work, unwatch] of [...this.#tasks, ...this.#followers]) {
      void work.stop();
      unwatch();
    }
    this.#tasks.clear();
    this.#followers.clear();
  }
}
