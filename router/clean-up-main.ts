/**
 * A helper program that the CLI runs when no router is running. It lists the resources, such as
 * interfaces and firewall rules, that a stopped router has left on this host. With
 * `--remove DB_PREFIX…`, it removes them instead, and prints a line for each one that it could not.
 */

import { removeDockerLeftovers } from '../features/docker/index.ts';
import {
  createHostDeps,
  describeLeftoverResources,
  listRemovableHostResources,
  removeLeftoverResources,
} from '../host/index.ts';
import { DEFAULT_BRIDGE_NAME } from '../lib/api/host-resource-names.ts';
import { systemClock } from '../lib/core/clock.ts';
import { errorText } from '../lib/core/errors.ts';
import { HealthTracker } from '../lib/core/health-tracker.ts';
import { findHostRootForNetns } from '../lib/core/io/netns-resolv-conf.ts';
import { Scheduler } from '../lib/core/io/scheduler.ts';
import { silentLogger as log } from '../lib/core/log.ts';
import { systemRandom } from '../lib/sys/random.ts';
import { createContainerEngines } from '../workloads/index.ts';

const health = new HealthTracker({ clock: systemClock, log });
const scheduler = new Scheduler(health);
const env = { clock: systemClock, random: systemRandom, log, health, scheduler };
const deps = createHostDeps({ engines: createContainerEngines([]) }, env);
const leftovers = listRemovableHostResources(DEFAULT_BRIDGE_NAME, deps);
const [option, ...dbPrefixes] = process.argv.slice(2);
const isRemoval = option === '--remove';
// A reset inside another network namespace must not affect the host's Docker engine.
const isHost = findHostRootForNetns(deps.netns.host.inode) !== null;
try {
  const lines = isRemoval
    ? [
        ...(isHost ? await removeDockerLeftovers(dbPrefixes) : []),
        ...(await removeLeftoverResources(leftovers)),
      ]
    : describeLeftoverResources(leftovers);
  process.stdout.write(lines.map((line) => `${line}\n`).join(''));
} catch (error) {
  process.stderr.write(`${errorText(error)}\n`);
  process.exitCode = 1;
}
