/**
 * Decides which DNS names need a grant, and which addresses those names guard.
 *
 *   name                               a worker's record counts    its addresses are open to
 *   a rule's source or target          with a grant for the name   the workers with that grant
 *   one that an admin has published    likewise                    no worker
 *   any other                          always                      every worker
 */
import { isDeepStrictEqual } from 'node:util';
import { type DnsNameEntry, isAddressRecord, isLiveNameEntry } from '../../dns/name-entry.js';
import type { DnsNameTable } from '../../dns/name-table.js';
import { toReverseLookupName } from '../../dns/record-data.js';
import { getOrInsert } from '../../lib/core/caches.js';
import { EXTERNAL_ADDRESS_ID } from '../../lib/core/containers.js';
import { stripDnsDomain } from '../../lib/core/domain-name.js';
import { EVERY_SUBJECT, networkSubject } from '../../lib/core/grant.js';
import { type Cidr, cidrContains, type Ip, parseIpOrNull } from '../../lib/core/ip.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import type { NetworkMembership } from '../../mesh/members/network-membership.js';
import { isVmId } from '../../workloads/vms/vm-registry.js';
import { type GrantsContext, isGuardedNetwork } from './context.js';
import type { GuardedAddress } from './state.js';

const keyOf = ({ origin, name, address, subject }: GuardedAddress): string =>
  `${origin} ${name} ${address} ${subject}`;

export class GuardedNames {
  readonly #context: GrantsContext;
  readonly #members: NetworkMembership;
  readonly #table: DnsNameTable;
  readonly #domain: string;
  #ruleNames: ReadonlySet<string> = new Set();
  /** The data of the admins' records, by name. */
  #adminNames: ReadonlyMap<string, readonly string[]> = new Map();
  #adminNamesByData: ReadonlyMap<string, readonly string[]> = new Map();
  /** The closed networks that admins have. */
  #adminNetworks: readonly { readonly network: string; readonly subnet: Cidr }[] = [];
  /** The guarded addresses by `keyOf`, including those that are `#obsolete`. */
  readonly #addresses: Map<string, GuardedAddress>;
  /** The keys of the addresses that stay guarded only because nftables may still trust them. */
  #obsolete: ReadonlySet<string> = new Set();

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
    const adminData = this.#adminNames.get(name);
    // A grant for one name of a container allows a replica with all of them, on the same network.
    const mayReplicate = (data: string): boolean =>
      this.#adminNamesByData.get(data)?.some((each) => this.#mayRun(entry.origin, each)) === true;
    return (
      adminData !== undefined &&
      !this.#adminNetworks.some(
        ({ network, subnet }) =>
          isWithin(subnet, entry.data) &&
          adminData.some((data) => isWithin(subnet, data) && mayReplicate(data)) &&
          this.#members.grants.has(entry.origin, networkSubject(network)),
      )
    );
  }

  /** Lists the live records whose hosts lack a grant. */
  listUngranted(): { host: PeerName; subject: string; address: string }[] {
    return [...new Set([...this.#ruleNames, ...this.#adminNames.keys()])].flatMap((subject) =>
      this.#lookUp(subject)
        .filter((entry) => this.lacksGrant(entry))
        .map(({ origin, data }) => ({ host: origin, subject, address: data })),
    );
  }

  /** Lists the workers that run these names, or the names that they lead to, without a grant. */
  listHolders(names: readonly string[]): { host: PeerName; subject: string }[] {
    // A worker could choose its own grants with CNAMEs.
    const isAdmins = ({ origin }: DnsNameEntry): boolean => this.#members.grants.admins.has(origin);
    const guarded = new Set(this.addresses.map(({ address }) => address));
    const isFree = (address: Ip): boolean => !guarded.has(address) && !this.#isInLan(address);
    return [...this.#followAliases(names, isAdmins)].flatMap((subject) => {
      const entries = this.#lookUp(subject).filter((entry) => !this.lacksGrant(entry));
      // An admin can give the name to the address of a worker's workload.
      const owners = entries
        .filter((entry) => isAdmins(entry) && isAddressRecord(entry) && isFree(entry.data as Ip))
        .flatMap((entry) => [...this.#table.lookUpReverse(toReverseLookupName(entry))])
        .filter((entry) => !isStatic(entry));
      return [...new Set([...entries, ...owners].map(({ origin }) => origin))]
        .filter((host) => this.#members.grants.byWorker.has(host) && !this.#mayRun(host, subject))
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
    const { enforcement, localPeer, dockerNetworks } = this.#context;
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
    const current = [
      ...[...ruleNames].flatMap((name) =>
        this.#lookUp(name)
          .filter((entry) => guardsAddress(entry) && isPrivileged(entry, name))
          // A host that loses a grant also loses the addresses that it still has under that name.
          .filter(
            (entry) => isGranted(entry) || this.#addresses.has(keyOf(this.#toRow(entry, name))),
          )
          .map((entry) => this.#toRow(entry, name)),
      ),
      ...adminEntries
        .filter((entry) => guardsAddress(entry) && !isStatic(entry))
        .map((entry) => this.#toRow(entry, EVERY_SUBJECT)),
      // A relay can withhold a host's records, so their absence frees nothing.
      ...this.addresses.filter(
        ({ origin, subject }) =>
          origin !== localPeer &&
          !this.#table.hasEntriesOf(origin) &&
          (subject === EVERY_SUBJECT
            ? grants.admins.has(origin)
            : ruleNames.has(subject) && grants.subjectsOf(origin) !== null),
      ),
    ];
    const obsolete = new Set(this.#addresses.keys());
    for (const row of current) {
      this.#addresses.set(keyOf(row), row);
      obsolete.delete(keyOf(row));
    }
    this.#obsolete = obsolete;
    const adminNames = new Map<string, string[]>();
    const adminRows = [
      ...current,
      ...adminEntries.map((entry) => this.#toRow(entry, EVERY_SUBJECT)),
    ];
    const adminNamesByData = new Map<string, string[]>();
    for (const { name, address, subject } of adminRows) {
      if (subject !== EVERY_SUBJECT) continue;
      getOrInsert(adminNames, name, () => []).push(address);
      getOrInsert(adminNamesByData, address, () => []).push(name);
    }
    const adminNetworks = (dockerNetworks?.claims ?? []).filter(
      (claim) => grants.admins.has(claim.origin) && isGuardedNetwork(claim, this.#context),
    );
    const before = [this.#ruleNames, this.#adminNames, this.#adminNetworks];
    this.#ruleNames = ruleNames;
    this.#adminNames = adminNames;
    this.#adminNamesByData = adminNamesByData;
    this.#adminNetworks = adminNetworks;
    return !isDeepStrictEqual(before, [ruleNames, adminNames, adminNetworks]);
  }

  /** Frees the obsolete addresses once nftables has the current rules. Returns whether any were. */
  async release(): Promise<boolean> {
    const obsolete = [...this.#obsolete];
    if (obsolete.length === 0 || !this.#context.hasWaitedForPeers()) return false;
    await this.#context.enforcement.commit();
    for (const key of obsolete) if (this.#obsolete.has(key)) this.#addresses.delete(key);
    return true;
  }

  #mayRun(host: PeerName, name: string): boolean {
    const { grants, hostNames } = this.#members;
    return (
      grants.mayRun(host, name, this.#context.mesh.admitsLegacyPeers()) ||
      hostNames.nameOf(host) === name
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
    const found = new Set(names);
    // Iterating over a Set also visits the elements that are added during the loop.
    for (const name of found) {
      for (const alias of this.#lookUp(name))
        if (alias.type === 'CNAME' && isTrusted(alias))
          found.add(stripDnsDomain(alias.data, this.#domain));
    }
    return found;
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
