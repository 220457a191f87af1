/**
 * Resolves the names in `weave allow` rules to addresses, and evaluates the rules for a connection
 * or a bridge port.
 *
 * Names that a host's root user assigns are trusted. A name that a VM chooses for itself is not
 * trusted, because the VM can pick any name and any address. Such a name can match the target of a
 * rule, but never the source. For a target, it also matters which host published the name (see
 * target-record-trust.ts).
 */

import type { DnsNameEntry } from '../../../dns/name-entry.ts';
import { isAddressRecord } from '../../../dns/name-entry.ts';
import type { DnsNameTable } from '../../../dns/name-table.ts';
import { toReverseLookupName } from '../../../dns/record-data.ts';
import type { ConnectionAttempt } from '../../../host/filter/filter-rule.ts';
import { memoise } from '../../../lib/core/caches.ts';
import { stripDnsDomain } from '../../../lib/core/domain-name.ts';
import {
  type Cidr,
  cidrContains,
  formatCidr,
  type Ip,
  parseIpOrNull,
  toHostCidr,
} from '../../../lib/core/ip.ts';
import type { Ipv4ToIpv6Mapping } from '../../../lib/core/ipv6-mapping.ts';
import { isVmId } from '../../../workloads/vms/vm-registry.ts';
import {
  excludeRuledPorts,
  type PublishedPorts,
  type PublishedTarget,
  sharePorts,
} from '../rules/published-ports.ts';
import {
  type AllowRule,
  type AllowRuleIdentity,
  ANY_SOURCE_KEYWORD,
  DENY_ALL_SOURCE_KEYWORD,
  EVERY_TARGET,
  isNamedEndpoint,
  listRuleNames,
  parseEndpointCidr,
} from '../rules/rule.ts';
import { followAliases } from './follow-aliases.ts';

export interface DnsNameLookup {
  readonly table: Pick<
    DnsNameTable,
    'lookUp' | 'lookUpWithHidden' | 'guard' | 'lookUpReverse' | 'entriesOf' | 'localPeer'
  >;
  readonly domain: string;
  /** Returns the name, without the domain, of the service or container that has a record. */
  mainNameOf?(entry: DnsNameEntry): string | null;
}

/**
 * The rank of a subnet, and of a name that a target's own host has given it. If several rule
 * targets match a workload, VM or host, only those with the lowest rank apply.
 */
export const OWN_NAME_RANK = 0;
/**
 * What is added to the rank of a name that a VM has chosen. Other ranks are integers, so that name
 * yields to a subnet or a name from its own host, but not to a name from another host.
 */
const GUEST_NAME_PENALTY = 0.5;
/** The rank of a DNS record that never selects a target. */
export const UNTRUSTED_NAME_RANK = Number.POSITIVE_INFINITY;

/**
 * The target for the addresses that only a removed host had named. It has no rule, so it accepts
 * nothing, and every other target outranks it.
 */
export const CLOSED_TARGET = { name: 'a name of a removed host', rank: Number.MAX_VALUE };

interface TargetMatch {
  readonly target: string;
  readonly rank: number;
}

/** Decides which DNS records are trusted when the names in access rules are resolved. */
export interface DnsRecordTrustPolicy {
  /**
   * Returns the rank with which a DNS record makes `address` the target of an access rule. If
   * `address` is null, returns the rank that the record has for all addresses.
   */
  rankOf(entry: DnsNameEntry, address: Ip | null): number;
  /** Returns the saved copies of a name's DNS records, including records no longer published. */
  savedRecordsOf(name: string): readonly DnsNameEntry[];
  /** Returns the A and AAAA records that a name resolves to when it is the source of a rule. */
  sourceRecordsOf(name: string): readonly DnsNameEntry[];
}

interface PingAttempt {
  readonly from: Ip;
  readonly protocol: 'ICMP';
  readonly port: 0;
}

/** Maximum number of CNAME records to follow for one name. */
const MAX_ALIASES = 4;

/**
 * Evaluates `weave allow` rules, using the DNS name table to resolve the names in them. Resolved
 * names are cached, so create a new instance whenever the name table changes.
 */
export class RuleEvaluator {
  readonly rules: readonly AllowRule[];
  readonly targets: readonly string[];
  /** The distinct sources and targets that are DNS names. */
  readonly namedSources: readonly string[];
  readonly namedTargets: readonly string[];
  /** Whether an unreadable rule could restrict anything, so that no connection is allowed. */
  readonly deniesAll: boolean;
  readonly #names: DnsNameLookup;
  readonly #derivedIpv6: Ipv4ToIpv6Mapping;
  /**
   * Caches the results of `trustedAddresses`, keyed by DNS name. Holds one entry for each name that
   * the rules mention.
   */
  readonly #trustedAddresses = new Map<string, ReadonlySet<Ip>>();
  readonly #records = new Map<string, Record<'visible' | 'all', readonly DnsNameEntry[]>>();
  readonly #policy: DnsRecordTrustPolicy;
  readonly #subnetTargets: readonly { readonly target: string; readonly network: Cidr }[];
  readonly #readPublished: () => PublishedPorts;
  #published: PublishedPorts | undefined;
  #matchesByName: ReadonlyMap<string, readonly TargetMatch[]> | undefined;
  #matchesByAddress: ReadonlyMap<Ip, readonly TargetMatch[]> | undefined;
  #addressesByTarget: ReadonlyMap<string, readonly Ip[]> | undefined;

  constructor(
    rules: readonly AllowRule[],
    names: DnsNameLookup,
    ipv6Mapping: Ipv4ToIpv6Mapping,
    policy: DnsRecordTrustPolicy,
    readPublished: () => PublishedPorts,
  ) {
    this.#readPublished = readPublished;
    this.#policy = policy;
    this.rules = rules;
    const closed = policy.savedRecordsOf(CLOSED_TARGET.name).length > 0 ? [CLOSED_TARGET.name] : [];
    this.targets = [...new Set(rules.map(({ to }) => to)), ...closed];
    this.namedSources = listRuleNames(rules, ['from']);
    this.namedTargets = this.targets.filter(isNamedEndpoint);
    this.deniesAll = this.targets.includes(EVERY_TARGET);
    this.#names = names;
    this.#derivedIpv6 = ipv6Mapping;
    this.#subnetTargets = this.targets.flatMap((target) =>
      this.networksOf(target).map((network) => ({ target, network })),
    );
  }

  /** The ports of all publications that admit their own clients. They are read on first use. */
  get published(): PublishedPorts {
    this.#published ??= this.#readPublished();
    return this.#published;
  }

  /** Returns an evaluator for the same records, with only the rules of some targets. */
  withTargets(isKept: (target: string) => boolean): RuleEvaluator {
    const kept = new Set(this.targets.filter(isKept));
    const rules = this.rules.filter(({ to }) => kept.has(to));
    return new RuleEvaluator(
      rules,
      this.#names,
      this.#derivedIpv6,
      this.#policy,
      () => this.published,
    );
  }

  /** Returns every A and AAAA record that could make an address a rule's target, trusted or not. */
  candidateEntriesOf(target: string): readonly DnsNameEntry[] {
    return this.candidateNamesOf(target)
      .flatMap((name) => this.#lookUp(name, true))
      .filter(isAddressRecord);
  }

  /** Returns the A and AAAA records for a name, following CNAMEs. */
  entriesOf(name: string): readonly DnsNameEntry[] {
    return this.sourceNamesOf(name)
      .flatMap((alias) => this.#lookUp(alias, false))
      .filter(isAddressRecord);
  }

  /** Returns the given source name, followed by the names that it resolves to through CNAMEs. */
  sourceNamesOf(name: string): string[] {
    return [...this.#followAliases(name, () => OWN_NAME_RANK, false, MAX_ALIASES).keys()];
  }

  /**
   * Returns the given target name, followed by all names that it could resolve to through CNAMEs.
   * Both published and saved CNAMEs are followed, whether or not they are trusted.
   */
  candidateNamesOf(target: string): string[] {
    return [...this.#followAliases(target, () => OWN_NAME_RANK, true).keys()];
  }

  /**
   * Resolves a rule's target name to trusted A and AAAA records. Each has the highest rank among
   * the record itself and the CNAMEs on the way to it.
   */
  targetEntriesOf(target: string): { readonly entry: DnsNameEntry; readonly rank: number }[] {
    return this.candidateNamesOf(target).flatMap((name) =>
      this.#lookUp(name, true)
        .filter(isAddressRecord)
        .flatMap((entry) => {
          const rankOf = (record: DnsNameEntry) => this.#policy.rankOf(record, entry.data as Ip);
          const rank = rankOf(entry);
          if (rank === UNTRUSTED_NAME_RANK) return [];
          const pathRank =
            name === target ? rank : this.#followAliases(target, rankOf, true).get(name);
          return pathRank === undefined ? [] : { entry, rank: Math.max(rank, pathRank) };
        }),
    );
  }

  /**
   * Finds an address that a target name resolves to in DNS, and the untrusted record that keeps the
   * name from selecting it. That record is the address record itself, or a CNAME.
   */
  findUntrustedRecord(
    target: string,
  ): { readonly entry: DnsNameEntry; readonly address: Ip } | null {
    const records = this.candidateNamesOf(target).flatMap((name) => this.#lookUp(name, false));
    const addressRecord = records.find(isAddressRecord);
    if (addressRecord === undefined) return null;
    const address = addressRecord.data as Ip;
    const entry = [addressRecord, ...records.filter(({ type }) => type === 'CNAME')].find(
      (record) => this.#policy.rankOf(record, address) === UNTRUSTED_NAME_RANK,
    );
    return entry === undefined ? null : { entry, address };
  }

  /** Returns the rule targets that refer to a DNS name, either directly or through CNAMEs. */
  targetsNamed(name: string): readonly string[] {
    return this.#matchesNamed(name).map(({ target }) => target);
  }

  #matchesNamed(name: string): readonly TargetMatch[] {
    const rankOf = (alias: DnsNameEntry) => this.#policy.rankOf(alias, null);
    this.#matchesByName ??= groupPairs(
      this.namedTargets.flatMap((target) =>
        [...this.#followAliases(target, rankOf, true)].map(
          ([name, rank]) => [name, { target, rank }] as const,
        ),
      ),
    );
    return this.#matchesByName.get(name) ?? [];
  }

  /** The named targets that match each address, ignoring names that VMs chose for themselves. */
  get namedAddresses(): ReadonlyMap<Ip, readonly TargetMatch[]> {
    this.#matchesByAddress ??= groupPairs(
      this.namedTargets.flatMap((target) =>
        this.targetEntriesOf(target)
          .filter(({ entry }) => !isDnsNameChosenByVm(entry))
          .flatMap(({ entry, rank }) =>
            this.addressesOf([entry]).map((address) => [address, { target, rank }] as const),
          ),
      ),
    );
    return this.#matchesByAddress;
  }

  /** Returns the targets that match an identity, split by whether they have the lowest rank. */
  match({ addresses, labels, isVm }: AllowRuleIdentity) {
    const all = [
      ...labels
        .flatMap((label) => this.#matchesNamed(label))
        .map(({ target, rank }) => ({ target, rank: rank + (isVm ? GUEST_NAME_PENALTY : 0) })),
      ...addresses.flatMap((address) => this.namedAddresses.get(address) ?? []),
      ...this.#subnetTargets
        .filter(({ network }) => addresses.some((address) => cidrContains(network, address)))
        .map(({ target }) => ({ target, rank: OWN_NAME_RANK })),
    ];
    const best = all.reduce((lowest, { rank }) => Math.min(lowest, rank), UNTRUSTED_NAME_RANK);
    const applied = new Set(all.flatMap(({ target, rank }) => (rank === best ? target : [])));
    const ignored = new Set(all.flatMap(({ target }) => (applied.has(target) ? [] : target)));
    ignored.delete(CLOSED_TARGET.name);
    return { applied, ignored };
  }

  #lookUp(name: string, includesSaved: boolean): readonly DnsNameEntry[] {
    const { table, domain } = this.#names;
    const { visible, all } = this.#records.getOrInsertComputed(name, () => {
      const published = [...table.lookUpWithHidden(`${name}.${domain}`)];
      const visible = published.filter((entry) => table.guard?.allows(entry) ?? true);
      // A local workload stays protected even if its name has been certified for a host.
      const hidden = published.filter(
        (entry) => entry.origin === table.localPeer && !visible.includes(entry),
      );
      return { visible, all: visible.concat(hidden, this.#policy.savedRecordsOf(name)) };
    });
    return includesSaved ? all : visible;
  }

  #followAliases(
    name: string,
    rankOf: (alias: DnsNameEntry) => number,
    includesSaved: boolean,
    maxAliases = Infinity,
  ): Map<string, number> {
    const lookUp = (each: string) => this.#lookUp(each, includesSaved);
    return followAliases([name], { domain: this.#names.domain, lookUp, rankOf, maxAliases });
  }

  /**
   * Returns the addresses in the given records, including the IPv6 address derived from each IPv4
   * address.
   */
  addressesOf(entries: readonly DnsNameEntry[]): Ip[] {
    const ofEntry = addressesByEntry(this.#derivedIpv6);
    return [...new Set(entries.flatMap((entry) => ofEntry(entry)))];
  }

  /** Returns a saved record's address, or the addresses that its CNAME leads to. */
  addressesOfRecord({ data }: { readonly data: string }): Ip[] {
    const address = parseIpOrNull(data);
    return address === null ? this.addressesOf(this.entriesOf(data)) : [address];
  }

  /**
   * Resolves a DNS name to the addresses that can be trusted for access control. A DNS record is
   * trusted if a host's administrator or container engine registered it. Records for names that VMs
   * chose for themselves are ignored.
   */
  trustedAddresses(name: string): ReadonlySet<Ip> {
    return this.#trustedAddresses.getOrInsertComputed(
      name,
      () =>
        new Set(
          this.addressesOf(
            this.sourceNamesOf(name).flatMap((alias) => this.#policy.sourceRecordsOf(alias)),
          ),
        ),
    );
  }

  /**
   * Resolves a rule's target name to IP addresses, ignoring names that VMs chose for themselves.
   * An address is left out if a target with a lower rank matches it.
   */
  targetAddresses(target: string): readonly Ip[] {
    this.#addressesByTarget ??= groupPairs(
      [...this.namedAddresses.keys()].flatMap((address) =>
        [...this.match({ addresses: [address], labels: [] }).applied]
          .filter(isNamedEndpoint)
          .map((to) => [to, address] as const),
      ),
    );
    return this.#addressesByTarget.get(target) ?? [];
  }

  /**
   * Returns the IP networks that a rule's source or target covers. For a CIDR, these are the CIDR
   * itself and the IPv6 network derived from it. For a DNS name, the result is empty.
   */
  networksOf(endpoint: string): readonly Cidr[] {
    const network = parseEndpointCidr(endpoint);
    return network === null ? [] : this.#derivedIpv6.withDerived([network]);
  }

  /** Returns whether a rule's source matches an address. */
  has(endpoint: string, address: Ip): boolean {
    if (endpoint === ANY_SOURCE_KEYWORD || endpoint === DENY_ALL_SOURCE_KEYWORD)
      return endpoint === ANY_SOURCE_KEYWORD;
    if (!endpoint.includes('/')) return this.trustedAddresses(endpoint).has(address);
    return this.networksOf(endpoint).some((network) => cidrContains(network, address));
  }

  /**
   * Returns the targets of the allow rules that apply to the given workload, VM or host. An empty
   * result means that no rule protects it, so it accepts all incoming traffic.
   */
  targetsOf(identity: AllowRuleIdentity): string[] {
    const { applied } = this.match(identity);
    return applied.size === 0 ? [] : this.targets.filter((to) => applied.has(to));
  }

  rulesOf(identity: AllowRuleIdentity): AllowRule[] {
    const targets = this.targetsOf(identity);
    return this.rules.filter(({ to }) => targets.includes(to));
  }

  /** Returns the ports that a target accepts from public clients, in addition to its rules. */
  publishedPortsOf(identity: AllowRuleIdentity): PublishedTarget[] {
    if (this.deniesAll) return [];
    const own = this.published.targets.filter(({ address }) =>
      identity.addresses.includes(address),
    );
    return own.length === 0 ? [] : excludeRuledPorts(own, this.rulesOf(identity));
  }

  /**
   * Decides whether the allow rules permit a connection. In the result, `rules` lists all rules
   * that apply to the destination, and `allowing` is the first of them that permits the connection.
   * If none does, `isPublished` says whether a publication does. A destination without any rules
   * accepts every connection.
   */
  evaluate(
    destination: AllowRuleIdentity,
    { from, protocol, port }: Omit<ConnectionAttempt, 'to'> | PingAttempt,
  ) {
    const targets = this.targetsOf(destination);
    const rules = this.rules.filter(({ to }) => targets.includes(to));
    if (this.deniesAll) return { rules, allowing: undefined, isPublished: false, isAllowed: false };
    const allowing = rules.find(
      ({ from: source, ports }) =>
        this.has(source, from) &&
        (ports === null ||
          (ports.protocol === protocol && ports.first <= port && port <= ports.last)),
    );
    const isOpen = targets.length === 0 || allowing !== undefined;
    const isPublished =
      !isOpen &&
      protocol !== 'ICMP' &&
      this.publishedPortsOf(destination).some(({ ports }) =>
        sharePorts(ports, { protocol, first: port, last: port }),
      ) &&
      !this.published.nonClients.some((network) => cidrContains(network, from));
    return { rules, allowing, isPublished, isAllowed: isOpen || isPublished };
  }

  /**
   * Returns the identity of the workload, VM or host that has the given address, according to the
   * DNS name table.
   */
  identityAt(address: Ip): AllowRuleIdentity {
    const entries = this.entriesAt(address);
    const siblings = entries
      .filter((entry) => !isDnsNameChosenByVm(entry) && !entry.containerId.startsWith('weave:'))
      .flatMap(({ origin, containerId }) =>
        [...this.#names.table.entriesOf(origin)].filter(
          (entry) => entry.containerId === containerId && entry.tombstone === 0,
        ),
      );
    const selfAssigned = siblings.length > 0 ? [] : entries.filter(isDnsNameChosenByVm);
    return {
      addresses: [address, ...this.addressesOf(siblings)],
      labels: selfAssigned.map(({ hostname }) => stripDnsDomain(hostname, this.#names.domain)),
      isVm: selfAssigned.length > 0,
    };
  }

  /**
   * Returns a display name for an address, preferring a rule's target, then a rule's source, then
   * its Compose service or container name, and then a name that is not automatic, unlike a
   * container's short ID. Falls back to the address.
   */
  displayName(address: Ip): string {
    const entries = this.entriesAt(address).sort(
      (a, b) => Number(a.isAutomatic === true) - Number(b.isAutomatic === true),
    );
    const names = entries.map(({ hostname }) => stripDnsDomain(hostname, this.#names.domain));
    const mainNames = entries.map((entry) => this.#names.mainNameOf?.(entry));
    return (
      names.find((name) => this.targets.includes(name)) ??
      names.find((name) => this.rules.some(({ from }) => from === name)) ??
      names.find((name) => mainNames.includes(name)) ??
      names[0] ??
      address
    );
  }

  /** Returns the narrowest rule that would allow a connection. A port of 0 stands for all. */
  suggestRule({ from, to, protocol, port }: ConnectionAttempt): AllowRule {
    const toEndpoint = (address: Ip, isNameUsable: boolean): string => {
      const name = this.displayName(address);
      return isNameUsable && name !== address ? name : formatCidr(toHostCidr(address));
    };
    return {
      // A rule's source cannot be a name that a VM has chosen.
      from: toEndpoint(from, this.identityAt(from).isVm !== true),
      to: toEndpoint(to, true),
      ports: port === 0 ? null : { protocol, first: port, last: port },
    };
  }

  /** Returns the DNS records that have an address, or the IPv4 address from which it is derived. */
  entriesAt(address: Ip): DnsNameEntry[] {
    const data = this.#derivedIpv6.toIpv4(address) ?? address;
    const type = data.includes(':') ? 'AAAA' : 'A';
    return [...this.#names.table.lookUpReverse(toReverseLookupName({ type, data }))];
  }
}

function groupPairs<K, V>(pairs: readonly (readonly [K, V])[]): Map<K, V[]> {
  const groups = new Map<K, V[]>();
  for (const [key, value] of pairs) groups.getOrInsert(key, []).push(value);
  return groups;
}

/**
 * Reports whether a DNS record contains a name that a VM chose for itself. Such a name is not
 * trusted, because a VM can choose any name.
 */
export const isDnsNameChosenByVm = ({ containerId }: DnsNameEntry): boolean => isVmId(containerId);

const addressesByEntry = memoise((mapping: Ipv4ToIpv6Mapping) =>
  memoise(({ data }: DnsNameEntry): readonly Ip[] => {
    const address = parseIpOrNull(data);
    const cidrs = address === null ? [] : mapping.withDerived([toHostCidr(address)]);
    return cidrs.map((cidr) => cidr.address);
  }),
);
