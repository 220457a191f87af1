/** Builds the `Env` of a service under test. */
import { systemClock } from '../../core/clock.js';
import type { Env } from '../../core/env.js';
import { HealthTracker } from '../../core/health-tracker.js';
import { Scheduler } from '../../core/io/scheduler.js';
import { type Logger, silentLogger } from '../../core/log.js';
import { systemRandom } from '../../sys/random.js';

export const newHealth = (log: Logger = silentLogger): HealthTracker =>
  new HealthTracker({ clock: systemClock, log });

/** Returns an `Env` with the system clock, a silent log and a real scheduler, unless overridden. */
export function testEnv(overrides: Partial<Env> = {}): Env {
  const { clock = systemClock, log = silentLogger, random = systemRandom } = overrides;
  const { health = new HealthTracker({ clock, log }), scheduler = new Scheduler(health) } =
    overrides;
  return { clock, random, log, health, scheduler };
}
