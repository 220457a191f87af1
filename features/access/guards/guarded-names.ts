/**
 * Decides which DNS names need a grant, and which addresses those names guard.
 *
 *   name                               a worker's record counts    its addresses are open to
 *   a rule's source or target          with a grant for the name   the workers with that grant
 *   one that an admin has published    likewise                    no worker
 *   any other                          always                      every worker
 */

import {
  compareNameEntriesInWireOrder,
  type DnsNameEntry,
  isAddressRecord,
  isLiveNameEntry,
} from '../../../dns/name-entry.ts';
import type { DnsNameTable } from '../../../dns/name-table.ts';
import { toReverseLookupName } from '../../../dns/record-data.ts';
import { memoise } from '../../../lib/core/caches.ts';
import { EXTERNAL_ADDRESS_ID } from '../../../lib/core/containers.ts';
import {
  canonicalizeDomainName,
  isWithinDomain,
  stripDnsDomain,
} from '../../../lib/core/domain-name.ts';
import { derive, deriveEach, Memory } from '../../../lib/core/facts.ts';
import { coversSubject, EVERY_SUBJECT, networkSubject } from '../../../lib/core/grant.ts';
import { type Cidr, cidrContains, type Ip, parseIpOrNull } from '../../../lib/core/ip.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { hostHolder } from '../../../mesh/members/grants.ts';
import type { NetworkMembership } from '../../../mesh/members/network-membership.ts';
import { isVmId } from '../../../workloads/vms/vm-registry.ts';
import type { AccessContext } from '../context.ts';
import { followAliases } from '../names/follow-aliases.ts';
import type { SavedRules } from '../rules/saved-rules.ts';
import type { GuardedAddress } from '../state.ts';

export interface GrantsContext extends AccessContext {
  readonly enforcement: { readonly rules: Pick<SavedRules, 'names' | 'sourceNames'> };
}

/** The keys are opaque, and equal for rows that differ only in `isLocalOnly`. */
export type GuardedAddresses = ReadonlyMap<string, GuardedAddress>;

interface Guarded {
  /** The names in rules, and those that their CNAMEs lead to. */
  readonly ruleNames: ReadonlySet<string>;
  /** The rows of the admins whose records are missing from the table. */
  readonly withheld: readonly GuardedAddress[];
  readonly addresses: GuardedAddresses;
}

const keyOf = memoise(
  ({ origin, name, address, subject }: GuardedAddress) => `${origin} ${name} ${address} ${subject}`,
);

export const indexAddresses = (rows: readonly GuardedAddress[]): GuardedAddresses =>
  new Map(rows.map((row) => [keyOf(row), row]));

export class GuardedNames {
  /** It stays as it is while there are no workers. */
  readonly guarded: Memory<Guarded>;
  readonly #context: GrantsContext;
  readonly #members: NetworkMembership;
  readonly #table: DnsNameTable;
  readonly #domain: string;
  // A grant concerns only its own worker's names, and a rule only its own.
  readonly #admins = derive(() => this.#members.grants.admins);
  readonly #subjectsOf = deriveEach(
    derive(() => [...this.#admins.value, ...this.#members.grants.byWorker.keys()]),
    (host) => this.#members.grants.subjectsOf(host),
  );
  readonly #aliasesOf = deriveEach(
    derive(() => this.#context.enforcement.rules.names),
    (name) =>
      this.#followAliases(
        [name],
        ({ origin, hostname }) =>
          origin === this.#context.localPeer || this.#mayRun(origin, this.#nameOf(hostname)),
      ),
  );
  readonly #ruleNames = derive(() => this.#withAliases(this.#context.enforcement.rules.names));
  readonly #sources = derive(() => this.#withAliases(this.#context.enforcement.rules.sourceNames));
  readonly #claimsTo = deriveEach(this.#ruleNames, (name) => this.#listClaims(name));
  readonly #toAdminRow = memoise((entry: DnsNameEntry) => this.#toRow(entry, EVERY_SUBJECT));
  readonly #rowsOfAdmin = deriveEach(this.#admins, (admin) =>
    [...this.#table.entriesOf(admin)]
      .filter((entry) => isLiveNameEntry(entry) && guardsAddress(entry) && !isStatic(entry))
      .map(this.#toAdminRow),
  );

  constructor(
    context: GrantsContext,
    members: NetworkMembership,
    names: { readonly table: DnsNameTable; readonly domain: string },
  ) {
    this.#context = context;
    this.#members = members;
    this.#table = names.table;
    this.#domain = names.domain;
    const addresses = indexAddresses(context.store.state.guardedAddresses);
    this.guarded = new Memory<Guarded>({ ruleNames: new Set(), withheld: [], addresses }, (last) =>
      members.grants.byWorker.size === 0 ? last : this.#nextGuarded(last),
    );
    const { guard } = names.table;
    if (guard === null) return;
    // This host's own names keep working here, so that its rules still protect them.
    guard.lacksGrant.value = (entry) =>
      entry.origin !== context.localPeer && this.lacksGrant(entry);
    context.facts.reservedNames.provide(() => {
      const { ruleNames, withheld } = this.guarded.value;
      const reserved = new Set(ruleNames);
      for (const { name } of withheld) reserved.add(name);
      for (const admin of this.#admins.value)
        for (const { hostname } of this.#listLiveEntries(admin))
          reserved.add(this.#nameOf(hostname));
      return reserved;
    });
  }

  /** Returns whether a record's host lacks the grant that its name needs. */
  lacksGrant(
    entry: Pick<DnsNameEntry, 'hostname' | 'origin'> & { data?: string },
    guarded?: Guarded,
  ): boolean {
    const name = this.#nameOf(entry.hostname);
    if (this.#mayRun(entry.origin, name)) return false;
    const { ruleNames, withheld } = guarded ?? this.guarded.value;
    if (ruleNames.has(name)) return true;
    const adminData = [
      ...this.#lookUp(name).flatMap(({ origin, data }) => (this.#isAdmin(origin) ? data : [])),
      ...withheld.flatMap((row) => (row.name === name ? row.address : [])),
    ];
    // A grant for one name of a container allows a replica with all of them, on the same network.
    const mayReplicate = (data: string): boolean =>
      this.#listAdminNames(data as Ip, withheld).some((each) => this.#mayRun(entry.origin, each));
    return (
      adminData.length > 0 &&
      !this.#context.facts.dockerClaims.value.some(
        ({ origin, network, subnet }) =>
          this.#isAdmin(origin) &&
          isWithin(subnet, entry.data) &&
          adminData.some((data) => isWithin(subnet, data) && mayReplicate(data)) &&
          this.#members.grants.has(entry.origin, networkSubject(network)),
      )
    );
  }

  /** Lists the live records of these hosts that lack a grant. */
  listUngranted(
    hosts: readonly PeerName[],
  ): { host: PeerName; subject: string; address: string }[] {
    return hosts
      .flatMap((host) => this.#listLiveEntries(host).sort(compareNameEntriesInWireOrder))
      .filter((entry) => this.lacksGrant(entry))
      .map(({ origin, hostname, data }) => ({
        host: origin,
        subject: this.#nameOf(hostname),
        address: data,
      }));
  }

  /**
   * Lists the workers that run these names, or the names that they lead to, without a grant. A
   * placed service counts even if it has not started, and a withdrawn grant stays withdrawn.
   */
  listHolders(names: readonly string[]): { host: PeerName; subject: string }[] {
    // A worker could choose its own grants with CNAMEs.
    const isAdmins = ({ origin }: DnsNameEntry): boolean => this.#members.grants.admins.has(origin);
    const guarded = new Set(this.guarded.value.addresses.values().map(({ address }) => address));
    const isFree = (address: Ip): boolean => !guarded.has(address) && !this.#isInLan(address);
    const placed = Map.groupBy(this.#context.facts.placedNames.value, ({ name }) => name);
    return [...this.#followAliases(names, isAdmins)].flatMap((subject) => {
      const entries = this.#lookUp(subject).filter((entry) => !this.lacksGrant(entry));
      // An admin can give the name to the address of a worker's workload.
      const owners = entries
        .filter((entry) => isAdmins(entry) && isAddressRecord(entry) && isFree(entry.data as Ip))
        .flatMap((entry) => [...this.#table.lookUpReverse(toReverseLookupName(entry.data))])
        .filter((entry) => !isStatic(entry));
      const running = [...entries, ...owners].map(({ origin }) => origin);
      return [...new Set([...running, ...(placed.get(subject) ?? []).map(({ host }) => host)])]
        .filter((host) => this.#members.grants.byWorker.has(host) && !this.#mayRun(host, subject))
        .filter((host) => !this.#isWithdrawn(host, subject))
        .map((host) => ({ host, subject }));
    });
  }

  /** Lists the names in rules that this host has published. */
  listOwnRuleNames(): string[] {
    const { enforcement, localPeer } = this.#context;
    const isOwn = ({ origin }: DnsNameEntry): boolean => origin === localPeer;
    return [...this.#followAliases(enforcement.rules.names, isOwn)].filter(
      (name) =>
        name !== this.#members.hostNames.nameOf(localPeer) && this.#lookUp(name).some(isOwn),
    );
  }

  #nextGuarded(previous: Guarded): Guarded {
    const { localPeer, hasWaitedForPeers } = this.#context;
    const { grants } = this.#members;
    const ruleNames = this.#ruleNames.value;
    const addresses = new Map(hasWaitedForPeers() ? [] : previous.addresses);
    const add = (row: GuardedAddress): void => void addresses.set(keyOf(row), row);
    // A host that loses a grant also loses the addresses that it still has under that name. If the
    // withdrawal came before the rule, those are the records that have counted until now.
    const hasLostGrant = (entry: DnsNameEntry, row: GuardedAddress): boolean => {
      const earlier = previous.addresses.get(keyOf(row));
      if (earlier !== undefined && !earlier.isLocalOnly) return true;
      return this.#isWithdrawn(entry.origin, row.subject) && !this.lacksGrant(entry, previous);
    };
    for (const name of ruleNames) {
      for (const { entry, row, isGranted } of this.#claimsTo(name)) {
        if (isGranted || hasLostGrant(entry, row)) add(row);
        else if (entry.origin === localPeer) add({ ...row, isLocalOnly: true });
      }
    }
    for (const admin of grants.admins) this.#rowsOfAdmin(admin).forEach(add);
    // A relay can withhold a host's records, so their absence frees nothing.
    const withheld: GuardedAddress[] = [];
    for (const [origin, rows] of Map.groupBy(previous.addresses.values(), (row) => row.origin)) {
      if (origin === localPeer || this.#table.hasEntriesOf(origin)) continue;
      for (const row of rows) {
        const isAdmins = row.subject === EVERY_SUBJECT && grants.admins.has(origin);
        if (isAdmins) withheld.push(row);
        if (isAdmins || (ruleNames.has(row.subject) && grants.subjectsOf(origin))) add(row);
      }
    }
    return { ruleNames, withheld, addresses };
  }

  /** Lists the records that may tie an address to the grant for a name in a rule. */
  #listClaims(name: string) {
    // A name that an operator added says nothing about the host of its address.
    const isPrivileged = (entry: DnsNameEntry): boolean =>
      !isStatic(entry) || (this.#sources.value.has(name) && !this.#isInLan(entry.data as Ip));
    return this.#lookUp(name)
      .filter((entry) => guardsAddress(entry) && isPrivileged(entry))
      .map((entry) => {
        const row = this.#toRow(entry, name);
        return { entry, row, isGranted: this.#mayRun(entry.origin, row.name) };
      });
  }

  #withAliases(names: readonly string[]): Set<string> {
    const all = new Set<string>();
    for (const name of names) for (const alias of this.#aliasesOf(name)) all.add(alias);
    return all;
  }

  /** Returns the names that admins have given to an address. */
  #listAdminNames(address: Ip, withheld: readonly GuardedAddress[]): string[] {
    const reverse = toReverseLookupName(address);
    return [
      ...[...this.#table.lookUpReverseWithHidden(reverse)]
        .filter(({ origin }) => this.#isAdmin(origin))
        .map(({ hostname }) => this.#nameOf(hostname)),
      ...withheld.flatMap((row) => (row.address === address ? row.name : [])),
    ];
  }

  #isAdmin(host: PeerName): boolean {
    return this.#admins.value.has(host);
  }

  #mayRun(host: PeerName, name: string): boolean {
    const subjects = this.#subjectsOf(host);
    // A host without a certificate runs Weave Net 2, if it may.
    const isGranted = subjects
      ? coversSubject(subjects, name)
      : this.#context.mesh.admitsLegacyPeers();
    return isGranted || this.#members.hostNames.nameOf(host) === name;
  }

  #nameOf(hostname: string): string {
    return stripDnsDomain(hostname, this.#domain);
  }

  #isWithdrawn(host: PeerName, name: string): boolean {
    const { store } = this.#members;
    const key = store.acceptedKeyOf(host);
    return (
      key !== null &&
      store.policiesOf('grant').get(`grant ${name} ${hostHolder(key)}`)?.isActive === false
    );
  }

  #isInLan(address: Ip): boolean {
    return this.#context.facts.approvedLans.value.some(({ cidr }) => cidrContains(cidr, address));
  }

  /** Leaves out the names in other domains, which never resolve. */
  #listLiveEntries(host: PeerName): DnsNameEntry[] {
    return [...this.#table.entriesOf(host)].filter(
      (entry) =>
        isLiveNameEntry(entry) &&
        isWithinDomain(canonicalizeDomainName(entry.hostname), this.#domain),
    );
  }

  #lookUp(name: string): DnsNameEntry[] {
    return [...this.#table.lookUpWithHidden(`${name}.${this.#domain}`)];
  }

  #followAliases(
    names: readonly string[],
    isTrusted: (alias: DnsNameEntry) => boolean,
  ): Set<string> {
    const lookUp = (name: string) => this.#lookUp(name);
    const rankOf = (alias: DnsNameEntry): number => (isTrusted(alias) ? 0 : Infinity);
    return new Set(followAliases(names, { domain: this.#domain, lookUp, rankOf }).keys());
  }

  #toRow({ origin, hostname, data }: DnsNameEntry, subject: string): GuardedAddress {
    return { origin, name: this.#nameOf(hostname), address: data as Ip, subject };
  }
}

function isWithin(subnet: Cidr, data = ''): boolean {
  const address = parseIpOrNull(data);
  return address !== null && cidrContains(subnet, address);
}

const isStatic = ({ containerId }: DnsNameEntry): boolean => containerId === EXTERNAL_ADDRESS_ID;

/** A VM chooses its own name, and may migrate to any host. */
const guardsAddress = (entry: DnsNameEntry): boolean =>
  isAddressRecord(entry) && !isVmId(entry.containerId);
