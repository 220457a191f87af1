/**
 * Collects the router's problems. It stores none of them: each is derived from its owner's state
 * whenever the list is read, so it cannot outlive its cause. A problem is logged when it first
 * appears, and when it goes away.
 */

import type { Clock } from './clock.ts';
import { errorText } from './errors.ts';
import { type Logger, RateLimitedLog } from './log.ts';
import {
  formatProblem,
  identifyProblem,
  type Problem,
  removeDuplicateProblems,
} from './problem.ts';
import { OPERATION_FAILED } from './problems.ts';

/** Derives problems from its owner's current state. It must be cheap, and must change nothing. */
type ProblemSource = () => Problem | readonly Problem[] | null;

/** An operation that its owner repeats. It has a problem while its latest attempt has failed. */
export interface WatchedOperation {
  /** Makes an attempt. Returns undefined if `run` throws. */
  attempt<T>(run: () => T): T | undefined;
  /** Makes an attempt. Resolves to undefined if `run` rejects. */
  attemptAsync<T>(run: () => Promise<T>): Promise<T | undefined>;
}

export class HealthTracker {
  readonly #deps: { readonly clock: Clock; readonly log: Logger };
  readonly #log: RateLimitedLog;
  readonly #parent: HealthTracker | null;
  /** Each source, with the problems that were last logged for it. */
  readonly #sources = new Map<ProblemSource, readonly Problem[]>();

  constructor(deps: { readonly clock: Clock; readonly log: Logger }, parent?: HealthTracker) {
    this.#deps = deps;
    this.#log = new RateLimitedLog(deps);
    this.#parent = parent ?? null;
  }

  /** Returns a tracker for one run of the router. It lists this tracker's problems too. */
  createChild(): HealthTracker {
    return new HealthTracker(this.#deps, this);
  }

  /** Adds a source of problems, usually in its owner's constructor. Returns a function to remove it. */
  watch(source: ProblemSource): () => void {
    this.#sources.set(source, []);
    return () => void this.#sources.delete(source);
  }

  /**
   * Watches an operation whose only state is the outcome of its latest attempt. The owner must keep
   * attempting it, even if there is nothing left to do.
   * @param describe Returns the problem for the text of an error.
   */
  watchOperation(describe: (reason: string) => Problem): WatchedOperation {
    let reason: string | null = null;
    const source = (): Problem | null => (reason === null ? null : describe(reason));
    this.watch(source);
    const finish = <T>(outcome: string | null, result?: T): T | undefined => {
      const isChanged = outcome !== reason;
      reason = outcome;
      // Log now, because the next attempt may succeed before the list is read.
      if (isChanged) this.#read(source);
      return result;
    };
    return {
      attempt(run) {
        try {
          return finish(null, run());
        } catch (error) {
          return finish(errorText(error));
        }
      },
      async attemptAsync(run) {
        try {
          return finish(null, await run());
        } catch (error) {
          return finish(errorText(error));
        }
      },
    };
  }

  /** Returns the current problems, and logs the changes since the previous call. */
  list(): Problem[] {
    const own = [...this.#sources.keys()].flatMap((source) => this.#read(source));
    return [...(this.#parent?.list() ?? []), ...own];
  }

  #read(source: ProblemSource): readonly Problem[] {
    const before = this.#sources.get(source) ?? [];
    const now = readSource(source);
    this.#sources.set(source, now);
    const nowMs = this.#deps.clock.nowMs();
    for (const problem of subtract(now, before))
      this.#log.warn(problem.code, formatProblem(problem), {}, nowMs);
    for (const { code, message } of subtract(before, now))
      this.#log.info(code, 'warning cleared', { was: message }, nowMs);
    return now;
  }
}

function readSource(source: ProblemSource): readonly Problem[] {
  try {
    return removeDuplicateProblems([source() ?? []].flat());
  } catch (error) {
    return [
      OPERATION_FAILED.create(
        'router/problem check',
        `failed to check for problems: ${errorText(error)}`,
      ),
    ];
  }
}

function subtract(problems: readonly Problem[], others: readonly Problem[]): Problem[] {
  const known = new Set(others.map(identifyProblem));
  return problems.filter((problem) => !known.has(identifyProblem(problem)));
}
