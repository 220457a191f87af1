/**
 * Defines the dependencies that all of the daemon's services share, such as the clock and the
 * logger. Tests replace them with fakes.
 */
import type { Clock } from './clock.ts';
import type { HealthTracker } from './health-tracker.ts';
import type { Scheduler } from './io/scheduler.ts';
import type { Logger } from './log.ts';
import type { Random } from './random.ts';

/**
 * The shared facilities that a service receives as its `env` dependency. State machines do not use
 * `Env`. They take the time and a random source as explicit parameters (see
 * docs/development/state-machines.md).
 */
export interface Env {
  readonly clock: Clock;
  readonly random: Random;
  readonly log: Logger;
  readonly health: HealthTracker;
  readonly scheduler: Scheduler;
}
