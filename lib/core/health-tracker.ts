/**
 * Stores the problems that features have found in the background, until the router adds them to its
 * report. A problem is logged only when it first appears, so a periodic check can set the same
 * problem repeatedly without flooding the log.
 */

import type { Clock } from './clock.js';
import type { Logger } from './log.js';
import {
  formatProblem,
  identifyProblem,
  type Problem,
  removeDuplicateProblems,
} from './problem.js';
import { RateLimitedLog } from './rate-limited-log.js';

export class HealthTracker {
  readonly #clock: Clock;
  readonly #log: RateLimitedLog;
  /** The current problems, by check. The map stays small, because all keys are constants. */
  readonly #problems = new Map<string, readonly Problem[]>();

  constructor({ clock, log }: { readonly clock: Clock; readonly log: Logger }) {
    this.#clock = clock;
    this.#log = new RateLimitedLog({ log });
  }

  /**
   * Replaces the problems that a check has found.
   * @param check A constant string that names the check, for example `state file`.
   * @param problems Null if the check found nothing.
   */
  set(check: string, problems: Problem | readonly Problem[] | null): void {
    // Dozens of periodic checks report no problem every second, so keep that case cheap.
    if (problems === null && !this.#problems.has(check)) return;
    const before = this.#problems.get(check) ?? [];
    const now = removeDuplicateProblems([problems ?? []].flat());
    const known = new Set(before.map(identifyProblem));
    const nowMs = this.#clock.nowMs();
    for (const problem of now) {
      if (!known.has(identifyProblem(problem)))
        this.#log.warn(check, formatProblem(problem), {}, nowMs);
    }
    if (now.length > 0) this.#problems.set(check, now);
    else if (this.#problems.delete(check)) {
      const was = before.map(({ message }) => message).join('; ');
      this.#log.info(check, 'warning cleared', { was }, nowMs);
    }
  }

  /** All current problems, in the order in which their checks first found one. */
  get all(): readonly Problem[] {
    return [...this.#problems.values()].flat();
  }
}
