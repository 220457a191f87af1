/**
 * Explains a name that matches nothing while hosts are absent. A host's names disappear with it, so
 * such a name has one of three causes:
 *
 *   missing       All hosts are present, so the name does not exist.
 *   unreachable   The name belongs to an absent host, or was last seen on one.
 *   unchecked     The name was never seen, but an absent host may have it.
 */

import type { UnmatchedRule } from '../api/allow-and-route-endpoints.js';
import { joinLabels } from '../api/host-labels.js';
import type { RouterStatusReport } from '../api/status-report.js';
import { toDnsLabel } from '../core/domain-name.js';
import { ABSENT_STATES, assessHostHealth } from './host-health.js';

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
  for (const { Hostname, Address, Origin } of extras?.Dns?.LastSeen ?? []) {
    if (Address !== wanted && !names.includes(Hostname.toLowerCase())) continue;
    const host = absent.find(({ peer }) => peer === Origin);
    if (host !== undefined) return { host, address: Address };
  }
  return null;
}

/** Explains why nothing has a name. Returns null if the name does not exist. */
export function explainMissingName(
  name: string,
  absent: readonly AbsentHost[],
  report: RouterStatusReport,
): Pick<UnmatchedRule, 'Cause' | 'Reason'> | null {
  if (absent.length === 0) return null;
  const named = absent.find(({ nickname }) => toDnsLabel(nickname) === name);
  const host = named ?? findOnAbsentHost(name, absent, report)?.host;
  if (host === undefined) {
    const Reason = `no reachable host has ${name}, and ${describeAbsentHosts(absent)}`;
    return { Cause: 'unchecked', Reason };
  }
  const relation = named === undefined ? `${name} was last seen on` : 'it names';
  return { Cause: 'unreachable', Reason: `${relation} ${describeAbsentHost(host)}` };
}

/** Corrects the causes of the rules that may match nothing only because hosts are absent. */
export function explainUnmatchedRules(
  rules: readonly UnmatchedRule[],
  report: RouterStatusReport,
): readonly UnmatchedRule[] {
  const absent = rules.length === 0 ? [] : listAbsentHosts(report);
  return rules.map((rule) => {
    const { Fix: _, ...withoutFix } = rule;
    if (rule.Side === 'source' && rule.Cause === 'untrusted') return rule;
    const absence = explainMissingName(rule.Endpoint, absent, report);
    // Never advise adopting an untrusted record while the name's real owner is absent.
    if (absence?.Cause === 'unreachable') return { ...withoutFix, ...absence };
    return rule.Cause === 'missing' ? { ...rule, ...absence } : rule;
  });
}
