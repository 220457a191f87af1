/** Builds the `Env` of a service under test. */
import { systemClock } from '../../lib/core/clock.ts';
import type { Env } from '../../lib/core/env.ts';
import { HealthTracker } from '../../lib/core/health-tracker.ts';
import { Scheduler } from '../../lib/core/io/scheduler.ts';
import { type Logger, silentLogger } from '../../lib/core/log.ts';
import { systemRandom } from '../../lib/sys/random.ts';

export const newHealth = (log: Logger = silentLogger): HealthTracker =>
  new HealthTracker({ clock: systemClock, log });

/** Returns an `Env` with the system clock, a silent log and a real scheduler, unless overridden. */
export function testEnv(overrides: Partial<Env> = {}): Env {
  const { clock = systemClock, log = silentLogger, random = systemRandom } = overrides;
  const { health = new HealthTracker({ clock, log }), scheduler = new Scheduler(health) } =
    overrides;
  return { clock, random, log, health, scheduler };
}
