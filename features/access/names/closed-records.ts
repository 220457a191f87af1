/**
 * Keeps closed the addresses that a removed host had named with `weave dns-add`. Such a record may
 * be an attacker's, so it must not allow anything. It may also be an address's only protection.
 */

import type { DnsNameEntry } from '../../../dns/name-entry.ts';
import type { Ip } from '../../../lib/core/ip.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { RULE_NAME_KEPT } from '../problems.ts';
import type { StaticRecord } from '../state.ts';
import { CLOSED_TARGET, type RuleEvaluator } from './rule-evaluator.ts';
import { formatDnsCommand, toNameEntry } from './target-record-trust.ts';

/** Returns an entry that makes a record's address, or the end of its CNAME, a closed target. */
export const toClosedEntry = ({ data }: StaticRecord, origin: PeerName, domain: string) => ({
  ...toNameEntry({ name: CLOSED_TARGET.name, data, origin }, domain),
  isSavedCopy: true,
  isClosed: true,
});

export const isClosedEntry = (entry: DnsNameEntry): boolean => 'isClosed' in entry;

/** Returns whether a record is no longer needed, because all of its addresses have rules. */
export function isSuperseded(record: StaticRecord, evaluator: RuleEvaluator): boolean {
  const hasRules = (address: Ip): boolean =>
    evaluator
      .targetsOf({ addresses: [address], labels: [] })
      .some((target) => target !== CLOSED_TARGET.name);
  const addresses = evaluator.addressesOfRecord(record);
  return addresses.length > 0 && addresses.every(hasRules);
}

export function describeClosedRecord(record: StaticRecord, domain: string): Problem {
  const { name, data } = record;
  const [add, remove] = (['add', 'remove'] as const).map((verb) =>
    formatDnsCommand(verb, record, domain),
  );
  return RULE_NAME_KEPT.create(
    `rules/${name} ${data}`,
    `${data} refuses all clients, because the host that named it ${name} was removed`,
    `to apply the rules for ${name} again, run '${add}' on an admin, or '${remove}' to open it`,
  );
}
