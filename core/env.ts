/** The facilities that every service of the daemon shares. Tests pass fakes for them. */
import type { Clock } from './clock.js';
import type { Health } from './health.js';
import type { Scheduler } from './io/scheduler.js';
import type { Logger } from './log.js';
import type { Random } from './random.js';

/**
 * A service receives this as `env` among its dependencies. State machines don't: they take the
 * time and their source of randomness as explicit parameters (docs/state-machines.md).
 */
export interface Env {
  readonly clock: Clock;
  readonly random: Random;
  readonly log: Logger;
  readonly health: Health;
  readonly scheduler: Scheduler;
}
