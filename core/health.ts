/**
 * Tracks the current health warnings, which appear in `weave status`, the metrics and `weave
 * doctor`. A warning is logged only when it first appears, so a periodic check can set the same
 * warning repeatedly without flooding the log.
 */
import type { Clock } from './clock.js';
import type { Logger } from './log.js';
import { formatProblem, type Problem } from './problem.js';
import { RateLimitedLog } from './rate-limited-log.js';

export class HealthTracker {
  readonly #clock: Clock;
  readonly #log: RateLimitedLog;
  /**
   * The current warnings, keyed by subject. The map stays small, because all keys are constants.
   */
  readonly #warnings = new Map<string, readonly string[]>();

  constructor({ clock, log }: { readonly clock: Clock; readonly log: Logger }) {
    this.#clock = clock;
    this.#log = new RateLimitedLog({ log });
  }

  /**
   * Replaces the warnings that are stored under a key.
   * @param key A constant string that names the subject, for example `state file`.
   * @param warnings One or more sentences without a full stop, each giving the cause and the fix.
   *   Null or undefined clears the key.
   */
  set(
    key: string,
    warnings: string | Problem | readonly (string | Problem)[] | null | undefined,
  ): void {
    const before = this.get(key);
    const now = [warnings ?? []]
      .flat()
      .map((one) => (typeof one === 'string' ? one : formatProblem(one)));
    const nowMs = this.#clock.nowMs();
    for (const text of now) if (!before.includes(text)) this.#log.warn(key, text, {}, nowMs);
    if (now.length > 0) this.#warnings.set(key, now);
    else if (this.#warnings.delete(key)) {
      this.#log.info(key, 'warning cleared', { was: before.join('; ') }, nowMs);
    }
  }

  get(key: string): readonly string[] {
    return this.#warnings.get(key) ?? [];
  }

  /** All current warnings, in the order in which their keys were first set. */
  get all(): readonly string[] {
    return [...this.#warnings.values()].flat();
  }
}
