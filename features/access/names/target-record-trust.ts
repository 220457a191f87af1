/**
 * Decides which DNS records are trusted when the target of an access rule is resolved. Any host can
 * publish any name for any address. If all records were trusted, a worker could expose another
 * host's database by giving it the name of a public web server. A record is therefore trusted only
 * if it was published by the host that enforces the rule, by an admin, or by an approved gateway
 * for the address. Names from the Weave Net 2 channel are unsigned, so they are never trusted.
 *
 * Even a trusted record from another host can only protect an address that is otherwise open. It
 * ranks below this host's own names, subnet rules and older records, so it never widens access.
 */

import type { DnsNameEntry } from '../../../dns/name-entry.ts';
import { EXTERNAL_ADDRESS_ID, HOST_DNS_PSEUDO_CONTAINER_ID } from '../../../lib/core/containers.ts';
import { stripDnsDomain } from '../../../lib/core/domain-name.ts';
import { type Ip, isIpv6, parseIpOrNull } from '../../../lib/core/ip.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { sh } from '../../../lib/core/shell.ts';
import type { FormerName, RuleNamesState, SavedRecord, StaticRecord } from '../state.ts';
import { findHostsOf, type NameFacts } from './name-facts.ts';

/**
 * The rank of a subnet, and of a name that a target's own host has given it. If several rule
 * targets match a workload, VM or host, only those with the lowest rank apply.
 */
export const OWN_NAME_RANK = 0;
/** The rank of the oldest saved record. Each later record ranks one higher. */
const FIRST_SAVED_RANK = OWN_NAME_RANK + 1;
const UNSAVED_RANK = Number.MAX_SAFE_INTEGER;
/**
 * The target for the addresses that only a removed host had named. It has no rule, so it accepts
 * nothing, and every other target outranks it.
 */
export const CLOSED_TARGET = { name: 'a name of a removed host', rank: Number.MAX_VALUE };
/** The rank of a DNS record that never selects a target. */
export const UNTRUSTED_NAME_RANK = Number.POSITIVE_INFINITY;

/** The `weave dns-add` records that this host remembers (saved-records.ts). */
export type RecordMemory = Pick<RuleNamesState, 'records' | 'closed' | 'deletions'>;

export interface RecordTrust {
  /**
   * Returns the rank with which a DNS record makes `address` the target of an access rule. If
   * `address` is null, returns the rank that the record has for all addresses.
   */
  rankOf(entry: DnsNameEntry, address: Ip | null): number;
  /** Returns the saved copies of a name's DNS records, including records no longer published. */
  savedRecordsOf(name: string): readonly DnsNameEntry[];
}

/** Returns how this host ranks records when it enforces the rules. */
export function createTrust({ records, closed }: RecordMemory, facts: NameFacts) {
  const { self, domain } = facts;
  const index = new RecordIndex(records);
  const toCopy = (record: Parameters<typeof toNameEntry>[0]) => ({
    ...toNameEntry(record, domain),
    isSavedCopy: true,
  });
  const closedEntries: readonly DnsNameEntry[] = closed.map(({ data }) =>
    toCopy({ name: CLOSED_TARGET.name, data, origin: self }),
  );
  /** Ranks a record that the target's own host does not currently publish. */
  const rankAsRemote = (entry: DnsNameEntry, address: Ip | null): number => {
    if (closedEntries.includes(entry)) return CLOSED_TARGET.rank;
    const position = isStaticEntry(entry)
      ? index.positionOf(toStaticRecord(entry, domain), entry.origin, address)
      : null;
    if (position !== null) return FIRST_SAVED_RANK + position;
    return facts.hasRole(entry.origin, address) ? UNSAVED_RANK : UNTRUSTED_NAME_RANK;
  };
  return {
    index,
    rankAsRemote,
    rankOf(entry: DnsNameEntry, address: Ip | null): number {
      if (entry.origin !== self || isSavedCopy(entry)) return rankAsRemote(entry, address);
      // This host's own name is up to local-names.ts.
      const isHost = entry.containerId === HOST_DNS_PSEUDO_CONTAINER_ID;
      return isHost ? UNTRUSTED_NAME_RANK : OWN_NAME_RANK;
    },
    savedRecordsOf: (name: string): readonly DnsNameEntry[] =>
      name === CLOSED_TARGET.name ? closedEntries : index.findByName(name).map(toCopy),
  };
}

/** Returns how each target's own host probably ranks records. */
export function predictTrust(
  memory: RecordMemory,
  formerNames: readonly (FormerName & { readonly origin: PeerName })[],
  facts: NameFacts,
): RecordTrust {
  const { self, domain } = facts;
  const { index, rankAsRemote, savedRecordsOf } = createTrust(memory, facts);
  const former = new Map(
    formerNames.map(({ name, address: data, origin }) => [
      toNameEntry({ name, data, origin }, domain),
      name,
    ]),
  );
  const formerByName = Map.groupBy(former.keys(), (entry) => former.get(entry));
  return {
    savedRecordsOf: (name) => [...savedRecordsOf(name), ...(formerByName.get(name) ?? [])],
    rankOf(entry, address) {
      const { origin } = entry;
      if (savedRecordsOf(CLOSED_TARGET.name).includes(entry)) return CLOSED_TARGET.rank;
      if (former.has(entry)) return OWN_NAME_RANK;
      // An address with no known host counts as local.
      const hosts = address === null ? [] : findHostsOf(address, facts);
      const enforcers = hosts.length === 0 || hosts.includes(self) ? [self] : hosts;
      if (enforcers.includes(origin))
        return isSavedCopy(entry) ? rankAsRemote(entry, address) : OWN_NAME_RANK;
      const isLocalOnly =
        origin === self &&
        !facts.hasRole(self, address) &&
        !index.isShared(toStaticRecord(entry, domain), self, address);
      return isLocalOnly ? UNTRUSTED_NAME_RANK : rankAsRemote(entry, address);
    },
  };
}

export const isSavedCopy = (entry: DnsNameEntry): boolean => 'isSavedCopy' in entry;

/**
 * Returns whether a DNS record is static. A static record is either a CNAME, or an address record
 * from `weave dns-add` that is not tied to a workload, VM or host.
 */
export const isStaticEntry = ({ type, containerId }: DnsNameEntry): boolean =>
  type === 'CNAME' || (containerId === EXTERNAL_ADDRESS_ID && type !== 'SRV');

export const toStaticRecord = (
  { hostname, type, data }: DnsNameEntry,
  domain: string,
): StaticRecord => ({
  name: stripDnsDomain(hostname, domain),
  data: type === 'CNAME' ? stripDnsDomain(data, domain) : data,
});

/** Converts a saved record back to an entry of the name table. */
export function toNameEntry(
  { name, data, origin }: Pick<SavedRecord, 'name' | 'data' | 'origin'>,
  domain: string,
): DnsNameEntry {
  const address = parseIpOrNull(data);
  return {
    hostname: `${name}.${domain}`,
    type: address === null ? 'CNAME' : isIpv6(address) ? 'AAAA' : 'A',
    data: address ?? `${data}.${domain}`,
    origin,
    containerId: EXTERNAL_ADDRESS_ID,
    version: 0,
    tombstone: 0,
  };
}

/** Returns the `weave` command that adds or deletes the given address or CNAME record. */
export function formatDnsCommand(
  verb: 'add' | 'remove',
  { name, data }: StaticRecord,
  domain: string,
): string {
  const qualify = (label: string): string => `${label}.${domain.slice(0, -1)}`;
  const record = parseIpOrNull(data) === null ? ['--cname', qualify(data)] : data;
  return sh`weave dns-${verb} ${record} -h ${qualify(name)}`;
}

/** The saved `weave dns-add` records, oldest first and indexed by name. */
export class RecordIndex {
  readonly all: SavedRecord[] = [];
  readonly #positionsByName = new Map<string, number[]>();

  /**
   * Merges duplicates, which keep the first one's position. A first-hand copy replaces a relayed
   * one, and among relayed copies, the relay with the lowest peer name wins.
   */
  constructor(records: readonly SavedRecord[]) {
    for (const record of records) {
      const known = this.positionOf(record, record.origin, record.scope);
      if (known === null) {
        this.#positionsByName.getOrInsert(record.name, []).push(this.all.length);
        this.all.push(record);
        continue;
      }
      const saved = this.all[known] as SavedRecord;
      const isPreferred = (record.relay?.origin ?? -1) <= (saved.relay?.origin ?? -1);
      if (isPreferred && record.scope === saved.scope) this.all[known] = record;
    }
  }

  findByName(name: string): readonly SavedRecord[] {
    return (this.#positionsByName.get(name) ?? []).flatMap((at) => this.all[at] ?? []);
  }

  /** Returns whether a DNS record is saved as one that other hosts trust too. See `positionOf`. */
  isShared(record: StaticRecord, origin: PeerName, address: Ip | null): boolean {
    const position = this.positionOf(record, origin, address);
    return position !== null && this.all[position]?.isLocalOnly !== true;
  }

  /**
   * Returns the position at which this DNS record from the host `origin` is saved as trusted,
   * either for `address` or for all addresses. Returns null if it is not.
   */
  positionOf(record: StaticRecord, origin: PeerName, address: Ip | null): number | null {
    const position = this.#positionsByName.get(record.name)?.find((at) => {
      const saved = this.all[at] as SavedRecord;
      return (
        saved.data === record.data &&
        saved.origin === origin &&
        (saved.scope ?? address) === address
      );
    });
    return position ?? null;
  }
}
