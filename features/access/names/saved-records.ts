/**
 * Remembers the `weave dns-add` records that lead to a target, because its rules must keep applying
 * even if the host that published the name stops or loses its role. Admins and gateways relay saved
 * records to hosts that missed them. A record ends with `weave dns-remove`, or with the last rule
 * that refers to its name.
 *
 * If its publisher or relay is removed, a record becomes *closed*. It may be an attacker's, so it
 * must not allow anything. It may also be an address's only protection, so that address refuses all
 * clients.
 */

import type { DnsNameEntry } from '../../../dns/name-entry.ts';
import { type Ip, parseIpOrNull } from '../../../lib/core/ip.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { RULE_NAME_KEPT } from '../problems.ts';
import { NO_PUBLISHED_PORTS } from '../rules/published-ports.ts';
import { isNamedEndpoint, toClosingRule } from '../rules/rule.ts';
import { type SavedRecord, type StaticRecord, savedRecordSchema } from '../state.ts';
import type { NameFacts } from './name-facts.ts';
import { lookUp, resolveSource, resolveTarget } from './name-meaning.ts';
import { RuleEvaluator } from './rule-evaluator.ts';
import type { NoticesByHost, RuleNameNotice } from './rule-name-notices.ts';
import {
  CLOSED_TARGET,
  createTrust,
  formatDnsCommand,
  isSavedCopy,
  isStaticEntry,
  RecordIndex,
  type RecordMemory,
  toStaticRecord,
} from './target-record-trust.ts';

/** Maximum number of DNS records to save. The same limit applies to the list of deleted records. */
const MAX_SAVED_RECORDS = 20_000;

type ScopedRecord = StaticRecord & Pick<SavedRecord, 'scope'>;

const keyOf = ({ name, data }: StaticRecord): string => `${name} ${data}`;
const toPlainRecord = ({ name, data }: StaticRecord): StaticRecord => ({ name, data });

/** Returns the hosts that a saved record depends on: its publisher, and its relay if it has one. */
export const sourcesOf = (record: SavedRecord) =>
  record.relay === null ? [record] : [record, record.relay];

/** @param targets The distinct targets of the rules. */
export function nextRecordMemory(
  previous: RecordMemory,
  targets: readonly string[],
  notices: NoticesByHost,
  facts: NameFacts,
): RecordMemory {
  const memory = addPublished(applyNotices(previous, notices, facts), targets, facts);
  if (memory.closed.length === 0) return memory;
  const trust = createTrust(memory, facts);
  const evaluator = new RuleEvaluator(targets.map(toClosingRule), facts, {
    trust,
    source: (name) => resolveSource(name, facts, new Map()),
    target: (name) => resolveTarget(name, facts, trust),
    published: { value: NO_PUBLISHED_PORTS },
  });
  const hasRules = (address: Ip): boolean =>
    evaluator
      .targetsOf({ addresses: [address], labels: [] })
      .some((target) => target !== CLOSED_TARGET.name);
  const isNeeded = (record: StaticRecord): boolean => {
    const addresses = evaluator.addressesOfRecord(record);
    return addresses.length === 0 || !addresses.every(hasRules);
  };
  return { ...memory, closed: memory.closed.filter(isNeeded) };
}

/** Adds the records that other hosts relay, and applies deletions and the removal of hosts. */
function applyNotices(
  previous: RecordMemory,
  noticesByHost: NoticesByHost,
  facts: NameFacts,
): RecordMemory {
  const { self, hasRole, keyIdOf, isRemoved } = facts;
  const notices = noticesByHost.flatMap(([host, list]) => list.map((each) => ({ host, ...each })));
  // A deletion ends when the record is added again.
  const deletions = previous.deletions.filter(
    (deletion) =>
      !findLive(deletion, facts).some(
        ({ origin }) => origin === self || hasRole(origin, parseIpOrNull(deletion.data)),
      ),
  );
  const deleters = Map.groupBy(
    [...notices, ...deletions.map((deleted) => ({ host: self, deleted }))],
    ({ deleted }) => deleted && keyOf(deleted),
  );
  const isDeleted = (record: ScopedRecord): boolean =>
    (deleters.get(keyOf(record)) ?? []).some(
      ({ host }) => host === self || hasRole(host, record.scope),
    ) && !isVouchedFor(record, facts);
  const isFromRemovedHost = (record: SavedRecord): boolean =>
    sourcesOf(record).some(({ origin, keyId }) => origin !== self && isRemoved(origin, keyId));
  const ended = [...previous.closed, ...previous.records.filter(isFromRemovedHost)];
  const closed = [...new Map(ended.map((record) => [keyOf(record), record])).values()]
    .map(toPlainRecord)
    .filter((record) => !isDeleted({ ...record, scope: parseIpOrNull(record.data) }));
  // An address must equal its scope, for which the sender's authority is checked.
  const relayed = notices.flatMap(({ host, saved }) =>
    saved && hasRole(host, saved.scope) && [null, saved.scope].includes(parseIpOrNull(saved.data))
      ? { ...saved, relay: { origin: host, keyId: keyIdOf(host) } }
      : [],
  );
  const records = [...previous.records, ...relayed].filter(
    (record) => !isDeleted(record) && !isFromRemovedHost(record),
  );
  return { records: new RecordIndex(records).all, closed, deletions };
}

/** Adds the trusted records that lead to a target now, and forgets the names without rules. */
function addPublished(
  memory: RecordMemory,
  targets: readonly string[],
  facts: NameFacts,
): RecordMemory {
  const { self, table, domain, hasRole, keyIdOf } = facts;
  const index = new RecordIndex(memory.records);
  const trust = createTrust(memory, facts);
  const accepted: SavedRecord[] = [];
  const acceptAndRank = (entry: DnsNameEntry, address: Ip | null): number => {
    const { origin, type } = entry;
    const mayName = (scope: Ip | null): boolean => origin === self || hasRole(origin, scope);
    if (isStaticEntry(entry) && !isSavedCopy(entry) && mayName(address)) {
      const scope = type === 'CNAME' && mayName(null) ? null : address;
      const record = toStaticRecord(entry, domain);
      const saved = { ...record, origin, keyId: keyIdOf(origin), relay: null, scope };
      // Other hosts keep a record that they accepted before this host lost its role.
      const isShared = hasRole(origin, scope) || index.isShared(record, origin, scope);
      accepted.push(isShared ? saved : { ...saved, isLocalOnly: true });
    }
    return trust.rankOf(entry, address);
  };
  const names = [...targets, CLOSED_TARGET.name].filter(isNamedEndpoint);
  const used = new Set(names);
  for (const target of names) {
    const hasStaticRecords =
      trust.savedRecordsOf(target).length > 0 ||
      [...table.lookUpWithHidden(`${target}.${domain}`)].some(isStaticEntry);
    if (!hasStaticRecords) continue;
    const { candidateNames } = resolveTarget(target, facts, { ...trust, rankOf: acceptAndRank });
    for (const name of candidateNames) used.add(name);
  }
  const valid = accepted.filter((record) => savedRecordSchema.safeParse(record).success);
  const keepUsed = <T extends StaticRecord>(records: readonly T[]): T[] =>
    records.filter(({ name }) => used.has(name)).slice(0, MAX_SAVED_RECORDS);
  return {
    records: keepUsed(new RecordIndex([...memory.records, ...valid]).all),
    closed: keepUsed(memory.closed),
    // A deletion lasts as long as its name has rules, so that offline hosts can still learn of it.
    deletions: keepUsed(memory.deletions),
  };
}

/** Returns the memory after `weave dns-remove` has matched some of its records. */
export const deleteRecords = (memory: RecordMemory, deleted: StaticRecord[]): RecordMemory => ({
  ...memory,
  deletions: [...memory.deletions, ...deleted.map(toPlainRecord)].slice(-MAX_SAVED_RECORDS),
});

/** Returns the DNS table entries, from any host, with a record's name and data. */
export const findLive = (record: StaticRecord, facts: NameFacts): DnsNameEntry[] =>
  lookUp(record.name, facts).filter(
    (entry) => isStaticEntry(entry) && toStaticRecord(entry, facts.domain).data === record.data,
  );

/** Returns whether an admin or an approved gateway currently publishes a record. */
const isVouchedFor = (record: ScopedRecord, facts: NameFacts): boolean =>
  findLive(record, facts).some(({ origin }) => facts.hasRole(origin, record.scope));

/**
 * Lists what other hosts may have missed. A relayed record is not relayed again, because the next
 * host could not tell when it ends.
 */
export const listRecordNotices = (memory: RecordMemory, facts: NameFacts): RuleNameNotice[] => [
  ...memory.records
    .filter(({ relay, scope }) => relay === null && facts.hasRole(facts.self, scope))
    .filter((record) => !isVouchedFor(record, facts))
    .map(({ relay: _, ...saved }) => ({ saved })),
  ...memory.deletions.toReversed().map((deleted) => ({ deleted })),
];

/** Warns about the records that still have an effect, although they are not in DNS. */
export function describeRecords({ records, closed }: RecordMemory, facts: NameFacts): Problem[] {
  const describe = (
    record: StaticRecord,
    explain: (add: string, remove: string) => [text: string, fix: string],
  ): Problem => {
    const add = formatDnsCommand('add', record, facts.domain);
    const remove = formatDnsCommand('remove', record, facts.domain);
    return RULE_NAME_KEPT.create(`rules/${keyOf(record)}`, ...explain(add, remove));
  };
  const describeUnpublished = ({ name, data, origin }: StaticRecord & { origin: PeerName }) =>
    describe({ name, data }, (add, remove) => {
      const host = facts.nicknameOf(origin);
      const text = `the access rules for ${name} still apply to ${data}, although`;
      // The absence of a host is no reason to lift the protection.
      if (facts.isAbsent(origin)) {
        const fix = `the name will resolve again when ${host} returns`;
        return [`${text} ${host}, which published that name, is unreachable`, fix];
      }
      const fix =
        origin === facts.self
          ? `to restore the name, run '${add}'`
          : `if ${data} is no longer in use, run '${remove}' on an admin`;
      return [`${text} ${host} no longer publishes that name`, fix];
    });
  return [
    ...records
      .filter((record) => findLive(record, facts).length === 0)
      .sort((a, b) => a.origin - b.origin)
      .map(describeUnpublished),
    ...closed.map((record) =>
      describe(record, (add, remove) => [
        `${record.data} refuses all clients, because the host that named it ${record.name} was removed`,
        `to apply the rules for ${record.name} again, run '${add}' on an admin, or '${remove}' to open it`,
      ]),
    ),
  ];
}
