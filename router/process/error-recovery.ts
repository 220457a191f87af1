/**
 * Replaces a router in which an error went uncaught, without stopping its traffic. The faulty
 * router keeps forwarding and answering, but saves nothing, and so gives out no address. Its
 * successor starts from the state that was saved before the error.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { ALLOCATION_UNSAVED } from '../../ipam/problems.ts';
import type { Env } from '../../lib/core/env.ts';
import { errorText } from '../../lib/core/errors.ts';
import { freezeWrites, thawWrites } from '../../lib/core/io/write-freeze.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { CRASH_ADVICE, watchCrash } from './exit-reason-recorder.ts';

/** An input that causes the error again and again then pauses traffic only this often. */
const MIN_INTERVAL_MS = 60_000;
/** The damage may keep the faulty router from stopping. */
const RETIRE_LIMIT_MS = 10_000;
/** A start or a reset may wait for a write that the next error has frozen. */
const READY_LIMIT_MS = 60_000;
/** How often a router that is starting or handing over is looked at. */
const POLL_MS = 500;

interface RecoveredRouter {
  readonly isReady: boolean;
  retire(): Promise<void>;
  start(): Promise<void>;
}

interface RecoveryDeps extends Pick<Env, 'clock' | 'health' | 'log'> {
  readonly router: RecoveredRouter;
  /** Ends the process, because no successor could be started. */
  readonly giveUp: (fault: string) => void;
}

export class ErrorRecovery {
  readonly #deps: RecoveryDeps;
  /** The first error of the running router, or null if it has had none. */
  #fault: string | null = null;
  #notBeforeMs = -Infinity;
  #findLastCrash: () => Problem | null = () => null;

  constructor(deps: RecoveryDeps) {
    this.#deps = deps;
    deps.health.watch(() =>
      this.#fault === null
        ? this.#findLastCrash()
        : ALLOCATION_UNSAVED.create(
            'router/crash',
            `the router saves no changes until it restarts, within a minute, after an ${this.#fault}`,
            CRASH_ADVICE,
          ),
    );
  }

  /** @param fault A text that begins with `internal error`. */
  handleError(fault: string): void {
    if (this.#fault !== null) return;
    this.#fault = fault;
    freezeWrites('the router has had an internal error, and restarts within a minute');
    this.#recover(fault).catch((error: unknown) =>
      this.#deps.giveUp(`${fault}; the restart failed: ${errorText(error)}`),
    );
  }

  async #recover(fault: string): Promise<void> {
    const { router, clock, log, giveUp } = this.#deps;
    await delay(Math.max(0, this.#notBeforeMs - clock.nowMs()));
    {
      using _limit = setTimeout(() => giveUp(fault), READY_LIMIT_MS);
      while (!router.isReady) await delay(POLL_MS);
    }
    this.#notBeforeMs = clock.nowMs() + MIN_INTERVAL_MS;
    log.info('restarting the router from its saved state, while it keeps forwarding');
    {
      using _limit = setTimeout(() => giveUp(fault), RETIRE_LIMIT_MS);
      await router.retire();
    }
    thawWrites();
    this.#fault = null;
    this.#findLastCrash = watchCrash(fault, clock);
    using _limit = setTimeout(() => giveUp(fault), READY_LIMIT_MS);
    await router.start();
    log.info('ready');
  }
}
