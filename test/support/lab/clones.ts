/** Hosts on which Weave Net has never been installed or configured, as with a fresh clone. */

import { join } from 'node:path';
import { DIST } from '../bundles.ts';
import type { Lab } from './lab.ts';
import { switchedHosts } from './topologies.ts';
import { NEAR } from './underlay.ts';
import { WholeHost } from './whole-host.ts';

/** What `npm start` and `npm stop` run once the clone is built. */
export const NPM_START = `${process.execPath} ${join(DIST, 'scripts/start.js')}`;
export const NPM_STOP = `${process.execPath} ${join(DIST, 'scripts/stop.js')}`;

/**
 * Boots up to three hosts on one switch.
 * @param prefix The addresses without their last byte, which is the host's number.
 */
export async function bootClones(
  lab: Lab,
  count: number,
  prefix: string,
): Promise<[WholeHost, WholeHost, WholeHost]> {
  const network = { ...NEAR, ipv4: prefix };
  const machines = [];
  for (const host of switchedHosts(lab, count, { network, underlay: '4' }).hosts) {
    const machine = await WholeHost.boot(host, {});
    await machine.ok('rm -r /etc/weave');
    machines.push(machine);
  }
  return machines as [WholeHost, WholeHost, WholeHost];
}

export const findTokens = (output: string): string[] => output.match(/weave-[\w-]{54}/g) ?? [];

export const roleOf = async (host: WholeHost): Promise<string> =>
  (await host.ok("weave report -f '{{.WeaveNet.members.role}}'")).trim();
