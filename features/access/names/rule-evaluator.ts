/** Evaluates the rules for a connection or a bridge port, given what their names mean. */

import type { DnsNameEntry } from '../../../dns/name-entry.ts';
import { isAddressRecord } from '../../../dns/name-entry.ts';
import type { ConnectionAttempt } from '../../../host/filter/filter-rule.ts';
import { lazy } from '../../../lib/core/caches.ts';
import { stripDnsDomain } from '../../../lib/core/domain-name.ts';
import type { Fact } from '../../../lib/core/facts.ts';
import {
  anyCidrContains,
  type Cidr,
  cidrContains,
  formatCidr,
  type Ip,
  parseIpOrNull,
  toHostCidr,
} from '../../../lib/core/ip.ts';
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
  EVERY_TARGET,
  isNamedEndpoint,
} from '../rules/rule.ts';
import { lookUpAddress, type NameFacts } from './name-facts.ts';
import {
  isDnsNameChosenByVm,
  listAddresses,
  lookUp,
  type SourceMeaning,
  type TargetMeaning,
} from './name-meaning.ts';
import {
  CLOSED_TARGET,
  OWN_NAME_RANK,
  type RecordTrust,
  UNTRUSTED_NAME_RANK,
} from './target-record-trust.ts';

/**
 * What is added to the rank of a name that a VM has chosen. Other ranks are integers, so that name
 * yields to a subnet or a name from its own host, but not to a name from another host.
 */
const GUEST_NAME_PENALTY = 0.5;

interface TargetMatch {
  readonly target: string;
  readonly rank: number;
}

export interface Meanings {
  readonly trust: RecordTrust;
  readonly source: (endpoint: string) => SourceMeaning;
  readonly target: (endpoint: string) => TargetMeaning;
  /** The ports of all publications that admit their own clients. */
  readonly published: Fact<PublishedPorts>;
}

interface PingAttempt {
  readonly from: Ip;
  readonly protocol: 'ICMP';
  readonly port: 0;
}

/**
 * The constructor reads the meaning of every source and target, so that the indexes, which are
 * built on first use, read no facts.
 */
export class RuleEvaluator {
  readonly rules: readonly AllowRule[];
  readonly facts: NameFacts;
  readonly rulesByTarget: ReadonlyMap<string, readonly AllowRule[]>;
  readonly sources = new Map<string, SourceMeaning>();
  readonly meaningByTarget = new Map<string, TargetMeaning>();
  readonly targets: readonly string[];
  /** The distinct sources and targets that are DNS names. */
  readonly namedSources: readonly string[];
  readonly namedTargets: readonly string[];
  /** Whether an unreadable rule could restrict anything, so that no connection is allowed. */
  readonly deniesAll: boolean;
  readonly #meanings: Meanings;
  readonly #positions = new Map<string, number>();
  readonly #subnetTargets: { readonly target: string; readonly network: Cidr }[] = [];
  readonly #matchesByName = lazy(() => this.#indexTargets(({ names }) => names));
  readonly #addressesByTarget = lazy(() => {
    const index = new Map<string, Ip[]>();
    for (const address of this.namedAddresses().keys())
      for (const to of this.match({ addresses: [address], labels: [] }).applied)
        if (isNamedEndpoint(to)) index.getOrInsert(to, []).push(address);
    return index;
  });

  constructor(rules: readonly AllowRule[], facts: NameFacts, meanings: Meanings) {
    this.rules = rules;
    this.facts = facts;
    this.#meanings = meanings;
    this.rulesByTarget = Map.groupBy(rules, ({ to }) => to);
    const hasClosed = meanings.trust.savedRecordsOf(CLOSED_TARGET.name).length > 0;
    this.targets = [...this.rulesByTarget.keys(), ...(hasClosed ? [CLOSED_TARGET.name] : [])];
    for (const { from } of rules) this.sources.getOrInsertComputed(from, meanings.source);
    for (const target of this.targets) {
      const { networks } = this.meaningByTarget.getOrInsertComputed(target, meanings.target);
      for (const network of networks) this.#subnetTargets.push({ target, network });
      this.#positions.set(target, this.#positions.size);
    }
    this.namedSources = [...this.sources.keys()].filter(isNamedEndpoint);
    this.namedTargets = this.targets.filter(isNamedEndpoint);
    this.deniesAll = this.rulesByTarget.has(EVERY_TARGET);
  }

  /** The networks of the targets that are CIDRs. */
  get targetNetworks(): Cidr[] {
    return this.#subnetTargets.map(({ network }) => network);
  }

  get published(): PublishedPorts {
    return this.#meanings.published.value;
  }

  /** Returns what an endpoint means as a source, whether or not a rule has it. */
  readonly source = (endpoint: string): SourceMeaning =>
    this.sources.get(endpoint) ?? this.#meanings.source(endpoint);

  /** Returns what an endpoint means as a target, whether or not a rule has it. */
  readonly target = (endpoint: string): TargetMeaning =>
    this.meaningByTarget.get(endpoint) ?? this.#meanings.target(endpoint);

  /** Returns whether a DNS name selects any target. */
  readonly hasRules = (name: string): boolean => this.#matchesNamed(name).length > 0;

  /** Returns an evaluator for the same records, with only the rules of some targets. */
  withTargets(isKept: (target: string) => boolean): RuleEvaluator {
    const rules = this.targets.filter(isKept).flatMap((to) => this.rulesByTarget.get(to) ?? []);
    const { source, target } = this;
    return new RuleEvaluator(rules, this.facts, { ...this.#meanings, source, target });
  }

  /**
   * Finds an address that a target name resolves to in DNS, and the untrusted record that keeps the
   * name from selecting it. That record is the address record itself, or a CNAME.
   */
  findUntrustedRecord(
    target: string,
  ): { readonly entry: DnsNameEntry; readonly address: Ip } | null {
    const records = this.target(target).candidateNames.flatMap((name) => lookUp(name, this.facts));
    const addressRecord = records.find(isAddressRecord);
    if (addressRecord === undefined) return null;
    const address = addressRecord.data as Ip;
    const entry = [addressRecord, ...records.filter(({ type }) => type === 'CNAME')].find(
      (record) => this.#meanings.trust.rankOf(record, address) === UNTRUSTED_NAME_RANK,
    );
    return entry === undefined ? null : { entry, address };
  }

  /** Returns the rule targets that refer to a DNS name, either directly or through CNAMEs. */
  targetsNamed(name: string): readonly string[] {
    return this.#matchesNamed(name).map(({ target }) => target);
  }

  #matchesNamed(name: string): readonly TargetMatch[] {
    return this.#matchesByName().get(name) ?? [];
  }

  /** The named targets that match each address, ignoring names that VMs chose for themselves. */
  readonly namedAddresses = lazy(() => this.#indexTargets(({ addresses }) => addresses));

  #indexTargets<Key>(listRanks: (meaning: TargetMeaning) => Iterable<readonly [Key, number]>) {
    const index = new Map<Key, TargetMatch[]>();
    for (const [target, meaning] of this.meaningByTarget)
      for (const [key, rank] of listRanks(meaning))
        index.getOrInsert(key, []).push({ target, rank });
    return index;
  }

  /** Returns the targets that match an identity, split by whether they have the lowest rank. */
  match({ addresses, labels, isVm }: AllowRuleIdentity) {
    const all = [
      ...labels
        .flatMap((label) => this.#matchesNamed(label))
        .map(({ target, rank }) => ({ target, rank: rank + (isVm ? GUEST_NAME_PENALTY : 0) })),
      ...addresses.flatMap((address) => this.namedAddresses().get(address) ?? []),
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

  addressesOf(entries: readonly DnsNameEntry[]): Ip[] {
    return listAddresses(entries, this.facts.ipv6Mapping);
  }

  /** Returns a saved record's address, or the addresses that its CNAME leads to. */
  addressesOfRecord({ data }: { readonly data: string }): Ip[] {
    const address = parseIpOrNull(data);
    return address === null ? this.addressesOf(this.source(data).entries) : [address];
  }

  /**
   * Resolves a rule's target name to IP addresses, ignoring names that VMs chose for themselves.
   * An address is left out if a target with a lower rank matches it.
   */
  targetAddresses(target: string): readonly Ip[] {
    return this.#addressesByTarget().get(target) ?? [];
  }

  /** Returns whether a rule's source matches an address. */
  has(endpoint: string, address: Ip): boolean {
    const { addresses, networks } = this.source(endpoint);
    return (
      endpoint === ANY_SOURCE_KEYWORD ||
      addresses.has(address) ||
      anyCidrContains(networks, address)
    );
  }

  /**
   * Returns the targets of the allow rules that apply to the given workload, VM or host. An empty
   * result means that no rule protects it, so it accepts all incoming traffic.
   */
  targetsOf(identity: AllowRuleIdentity): string[] {
    const positionOf = (target: string): number => this.#positions.get(target) as number;
    return [...this.match(identity).applied].sort((a, b) => positionOf(a) - positionOf(b));
  }

  rulesOf(identity: AllowRuleIdentity): AllowRule[] {
    return this.targetsOf(identity).flatMap((to) => this.rulesByTarget.get(to) ?? []);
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
    const rules = this.rulesOf(destination);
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
      !anyCidrContains(this.published.nonClients, from);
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
        [...this.facts.table.entriesOf(origin)].filter(
          (entry) => entry.containerId === containerId && entry.tombstone === 0,
        ),
      );
    const selfAssigned = siblings.length > 0 ? [] : entries.filter(isDnsNameChosenByVm);
    return {
      addresses: [address, ...this.addressesOf(siblings)],
      labels: selfAssigned.map(({ hostname }) => stripDnsDomain(hostname, this.facts.domain)),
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
    const names = entries.map(({ hostname }) => stripDnsDomain(hostname, this.facts.domain));
    const mainNames = entries.map((entry) => this.facts.mainNameOf(entry));
    return (
      names.find((name) => this.rulesByTarget.has(name)) ??
      names.find((name) => this.sources.has(name)) ??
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
    return lookUpAddress(this.facts.ipv6Mapping.toIpv4(address) ?? address, this.facts);
  }
}
