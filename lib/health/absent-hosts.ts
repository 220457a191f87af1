/** Lists the absent hosts, and finds the names that disappeared with them. */

import type { RouterStatusReport } from '../api/status-report.js';
import { joinLabels } from '../core/truncate-and-escape.js';
import { ABSENT_STATES, assessHostHealth, type HostHealth } from './host-health.js';
import { DIRECT_LINK_ONLY } from './problems.js';

const MAX_NAMED_HOSTS = 3;

export interface AbsentHost {
  readonly peer: string;
  readonly nickname: string;
  /** Whether its router was shut down cleanly. */
  readonly isStopped: boolean;
}

/** Lists the hosts that belong to the network, but that this host has no route to. */
export function listAbsentHosts(report: RouterStatusReport): AbsentHost[] {
  return assessHostHealth(report).flatMap(({ name, nickname, state }) => {
    return name !== null && ABSENT_STATES.includes(state)
      ? { peer: name, nickname, isStopped: state === 'stopped' }
      : [];
  });
}

/** Lists the hosts that cannot receive this host's changes to names and rules. */
export const listOutOfSyncHosts = (report: RouterStatusReport): HostHealth[] =>
  assessHostHealth(report).filter(
    ({ name, state, problem }) =>
      name !== null && (ABSENT_STATES.includes(state) || problem?.code === DIRECT_LINK_ONLY.code),
  );

export const describeAbsentHost = ({ nickname, isStopped }: AbsentHost): string =>
  `${nickname}, ${isStopped ? 'whose router is not running' : 'which is unreachable'}`;

/** Formats the subject and verb of a clause, such as `host2, host3 are unreachable`. */
export function describeAbsentHosts(hosts: readonly AbsentHost[]): string {
  const names = joinLabels(
    hosts.map(({ nickname }) => nickname),
    MAX_NAMED_HOSTS,
  );
  return `${names} ${hosts.length === 1 ? 'is' : 'are'} unreachable`;
}

/** Finds the absent host that last had a DNS name or an IPv4 address. */
export function findOnAbsentHost(
  nameOrAddress: string,
  absent: readonly AbsentHost[],
  { DNS: dns, WeaveNet: extras }: RouterStatusReport,
): { readonly host: AbsentHost; readonly address: string } | null {
  const wanted = nameOrAddress.toLowerCase();
  const names = [wanted, `${wanted}.`, `${wanted}.${dns?.Domain}`];
  for (const { hostname, address, origin } of extras?.dns?.lastSeen ?? []) {
    if (address !== wanted && !names.includes(hostname.toLowerCase())) continue;
    const host = absent.find(({ peer }) => peer === origin);
    if (host !== undefined) return { host, address };
  }
  return null;
}
