/** The facilities that every service of the daemon shares. Tests pass fakes for them. */
import type { Clock } from './clock.js';
import type { HealthTracker } from './health.js';
import type { Scheduler } from './io/scheduler.js';
import type { Logger } from './log.js';
import type { Random } from './random.js';

/**
 * The shared facilities that a service receives as its `env` dependency. State machines do not use
 * `Env`. They take the time and a random source as explicit parameters (see
 * docs/state-machines.md).
 */
export interface Env {
  readonly clock: Clock;
  readonly random: Random;
  readonly log: Logger;
  readonly health: HealthTracker;
  readonly scheduler: Scheduler;
}
