/**
 * Decides which DNS names need a grant, and which addresses those names guard.
 *
 *   name                               a worker's record counts    its addresses are open to
 *   a rule's source or target          with a grant for the name   the workers with that grant
 *   one that an admin has published    likewise                    no worker
 *   any other                          always                      every worker
 */

import { isDeepStrictEqual } from 'node:util';
import {
  compareNameEntriesInWireOrder,
  type DnsNameEntry,
  isAddressRecord,
  isLiveNameEntry,
} from '../../../dns/name-entry.ts';
import type { DnsNameTable } from '../../../dns/name-table.ts';
import { toReverseLookupName } from '../../../dns/record-data.ts';
import { EXTERNAL_ADDRESS_ID } from '../../../lib/core/containers.ts';
import {
  canonicalizeDomainName,
  isWithinDomain,
  stripDnsDomain,
} from '../../../lib/core/domain-name.ts';
import { EVERY_SUBJECT, networkSubject } from '../../../lib/core/grant.ts';
import { type Cidr, cidrContains, type Ip, isIpv6, parseIpOrNull } from '../../../lib/core/ip.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { hostHolder } from '../../../mesh/members/grants.ts';
import type { NetworkMembership } from '../../../mesh/members/network-membership.ts';
import { isVmId } from '../../../workloads/vms/vm-registry.ts';
import { type GrantsContext, isGuardedNetwork } from '../context.ts';
import { followAliases } from '../names/follow-aliases.ts';
import type { GuardedAddress } from '../state.ts';

const keyOf = ({ origin, name, address, subject }: GuardedAddress): string =>
  `${origin} ${name} ${address} ${subject}`;

export class GuardedNames {
  readonly #context: GrantsContext;
  readonly #members: NetworkMembership;
  readonly #table: DnsNameTable;
  readonly #domain: string;
  #ruleNames: ReadonlySet<string> = new Set();
  /** The guarded addresses of the admins whose records are missing from the table. */
  #withheld: readonly GuardedAddress[] = [];
  /** The closed networks that admins have. */
  #adminNetworks: readonly { readonly network: string; readonly subnet: Cidr }[] = [];
  /** The guarded addresses by `keyOf`, including those that are `#obsolete`. */
  readonly #addresses: Map<string, GuardedAddress>;
  /** The keys of the addresses that stay guarded only because nftables may still trust them. */
  #obsolete = new Set<string>();

  constructor(
    context: GrantsContext,
    members: NetworkMembership,
    names: { readonly table: DnsNameTable; readonly domain: string },
  ) {
    this.#context = context;
    this.#members = members;
    this.#table = names.table;
    this.#domain = names.domain;
    this.#addresses = new Map(context.store.state.guardedAddresses.map((row) => [keyOf(row), row]));
  }

  get addresses(): GuardedAddress[] {
    return [...this.#addresses.values()];
  }

  /** Returns whether a record's host lacks the grant that its name needs. */
  lacksGrant(entry: Pick<DnsNameEntry, 'hostname' | 'origin'> & { data?: string }): boolean {
    const name = stripDnsDomain(entry.hostname, this.#domain);
    if (this.#mayRun(entry.origin, name)) return false;
    if (this.#ruleNames.has(name)) return true;
    const adminData = this.#listAdminData(name);
    // A grant for one name of a container allows a replica with all of them, on the same network.
    const mayReplicate = (data: string): boolean =>
      this.#listAdminNames(data as Ip).some((each) => this.#mayRun(entry.origin, each));
    return (
      adminData.length > 0 &&
      !this.#adminNetworks.some(
        ({ network, subnet }) =>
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
      .flatMap((host) => [...this.#table.entriesOf(host)].sort(compareNameEntriesInWireOrder))
      .filter(
        (entry) =>
          isLiveNameEntry(entry) &&
          isWithinDomain(canonicalizeDomainName(entry.hostname), this.#domain),
      )
      .filter((entry) => this.lacksGrant(entry))
      .map(({ origin, hostname, data }) => ({
        host: origin,
        subject: stripDnsDomain(hostname, this.#domain),
        address: data,
      }));
  }

  /** Returns whether a change to a DNS record can change the result of `update`. */
  dependsOn(entry: DnsNameEntry): boolean {
    const isAdmins = this.#members.grants.admins.has(entry.origin);
    return (
      (isAdmins && guardsAddress(entry) && !isStatic(entry)) ||
      this.#ruleNames.has(stripDnsDomain(entry.hostname, this.#domain))
    );
  }

  /**
   * Lists the workers that run these names, or the names that they lead to, without a grant. A
   * placed service counts even if it has not started, and a withdrawn grant stays withdrawn.
   */
  listHolders(names: readonly string[]): { host: PeerName; subject: string }[] {
    // A worker could choose its own grants with CNAMEs.
    const isAdmins = ({ origin }: DnsNameEntry): boolean => this.#members.grants.admins.has(origin);
    const guarded = new Set(this.addresses.map(({ address }) => address));
    const isFree = (address: Ip): boolean => !guarded.has(address) && !this.#isInLan(address);
    const placed = Map.groupBy(this.#context.listPlacedNames(), ({ name }) => name);
    return [...this.#followAliases(names, isAdmins)].flatMap((subject) => {
      const entries = this.#lookUp(subject).filter((entry) => !this.lacksGrant(entry));
      // An admin can give the name to the address of a worker's workload.
      const owners = entries
        .filter((entry) => isAdmins(entry) && isAddressRecord(entry) && isFree(entry.data as Ip))
        .flatMap((entry) => [...this.#table.lookUpReverse(toReverseLookupName(entry))])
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
    return [...this.#followAliases(enforcement.ruleNames.all, isOwn)].filter(
      (name) =>
        name !== this.#members.hostNames.nameOf(localPeer) && this.#lookUp(name).some(isOwn),
    );
  }

  /** Follows the rules, the grants and the name table. Returns whether other names need a grant. */
  update(): boolean {
    const { enforcement, localPeer, docker } = this.#context;
    const { grants } = this.#members;
    const isGranted = ({ origin, hostname }: DnsNameEntry): boolean =>
      origin === localPeer || this.#mayRun(origin, stripDnsDomain(hostname, this.#domain));
    const ruleNames = this.#followAliases(enforcement.ruleNames.all, isGranted);
    const sources = this.#followAliases(enforcement.ruleNames.sources, isGranted);
    const adminEntries = [...grants.admins].flatMap((admin) =>
      [...this.#table.entriesOf(admin)].filter(isLiveNameEntry),
    );
    // A name that an operator added says nothing about the host of its address.
    const isPrivileged = (entry: DnsNameEntry, name: string): boolean =>
      !isStatic(entry) || (sources.has(name) && !this.#isInLan(entry.data as Ip));
    // A host that loses a grant also loses the addresses that it still has under that name. If the
    // withdrawal came before the rule, those are the records that have counted until now.
    const hasLostGrant = (entry: DnsNameEntry, name: string): boolean => {
      const earlier = this.#addresses.get(keyOf(this.#toRow(entry, name)));
      if (earlier !== undefined && !earlier.isLocalOnly) return true;
      return this.#isWithdrawn(entry.origin, name) && !this.lacksGrant(entry);
    };
    const toRuleRows = (entry: DnsNameEntry, name: string): GuardedAddress[] => {
      const row = this.#toRow(entry, name);
      if (this.#mayRun(entry.origin, row.name) || hasLostGrant(entry, name)) return [row];
      return entry.origin === localPeer ? [{ ...row, isLocalOnly: true }] : [];
    };
    // A relay can withhold a host's records, so their absence frees nothing.
    const withheld = this.addresses.filter(
      ({ origin, subject }) =>
        origin !== localPeer &&
        !this.#table.hasEntriesOf(origin) &&
        (subject === EVERY_SUBJECT
          ? grants.admins.has(origin)
          : ruleNames.has(subject) && grants.subjectsOf(origin) !== null),
    );
    const current = [
      ...[...ruleNames].flatMap((name) =>
        this.#lookUp(name)
          .filter((entry) => guardsAddress(entry) && isPrivileged(entry, name))
          .flatMap((entry) => toRuleRows(entry, name)),
      ),
      ...adminEntries
        .filter((entry) => guardsAddress(entry) && !isStatic(entry))
        .map((entry) => this.#toRow(entry, EVERY_SUBJECT)),
      ...withheld,
    ];
    const obsolete = new Set(this.#addresses.keys());
    for (const row of current) {
      const key = keyOf(row);
      obsolete.delete(key);
      this.#addresses.set(key, row);
    }
    this.#obsolete = obsolete;
    const adminNetworks = (docker?.directory.claims ?? []).filter(
      (claim) => grants.admins.has(claim.origin) && isGuardedNetwork(claim, this.#context),
    );
    const before = [this.#ruleNames, this.#withheld, this.#adminNetworks];
    this.#ruleNames = ruleNames;
    this.#withheld = withheld.filter(({ subject }) => subject === EVERY_SUBJECT);
    this.#adminNetworks = adminNetworks;
    return !isDeepStrictEqual(before, [ruleNames, this.#withheld, adminNetworks]);
  }

  get obsolete(): string[] {
    return [...this.#obsolete];
  }

  /** Frees those of the addresses that are still obsolete. */
  release(keys: readonly string[]): void {
    for (const key of keys) if (this.#obsolete.delete(key)) this.#addresses.delete(key);
  }

  /** Returns the data of the admins' records for a name. */
  #listAdminData(name: string): string[] {
    return [
      ...this.#lookUp(name).flatMap(({ origin, data }) => (this.#isAdmin(origin) ? data : [])),
      ...this.#withheld.flatMap((row) => (row.name === name ? row.address : [])),
    ];
  }

  /** Returns the names that admins have given to an address. */
  #listAdminNames(address: Ip): string[] {
    const reverse = toReverseLookupName({ type: isIpv6(address) ? 'AAAA' : 'A', data: address });
    return [
      ...[...this.#table.lookUpReverseWithHidden(reverse)]
        .filter(({ origin }) => this.#isAdmin(origin))
        .map(({ hostname }) => stripDnsDomain(hostname, this.#domain)),
      ...this.#withheld.flatMap((row) => (row.address === address ? row.name : [])),
    ];
  }

  #isAdmin(host: PeerName): boolean {
    return this.#members.grants.admins.has(host);
  }

  #mayRun(host: PeerName, name: string): boolean {
    const { grants, hostNames } = this.#members;
    return (
      grants.mayRun(host, name, this.#context.mesh.admitsLegacyPeers()) ||
      hostNames.nameOf(host) === name
    );
  }

  #isWithdrawn(host: PeerName, name: string): boolean {
    const { store } = this.#members;
    const key = store.acceptedKeyOf(host);
    return (
      key !== null && store.policies.get(`grant ${name} ${hostHolder(key)}`)?.isActive === false
    );
  }

  #isInLan(address: Ip): boolean {
    return this.#context.listLans().some(({ cidr }) => cidrContains(cidr, address));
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
    return { origin, name: stripDnsDomain(hostname, this.#domain), address: data as Ip, subject };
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
