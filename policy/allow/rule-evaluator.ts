/**
 * Resolves the names in `weave allow` rules to addresses, and evaluates the rules for a connection
 * or a bridge port.
 *
 * Names that a host's root user assigns are trusted. A name that a VM chooses for itself is not
 * trusted, because the VM can pick any name and any address. Such a name can match the target of a
 * rule, but never the source. For a target, it also matters which host published the name (see
 * target-names.ts).
 */
import { type Cidr, cidrContains, type Ip, parseIpOrNull } from '../../core/ip.js';
import type { Ipv4ToIpv6Mapping } from '../../core/ipv6-mapping.js';
import type { PeerName } from '../../core/peer-name.js';
import type { DnsNameEntry } from '../../dns/name-entry.js';
import type { DnsNameTable } from '../../dns/name-table.js';
import { toReverseLookupName } from '../../dns/record-data.js';
import { isVmId } from '../../workloads/vms/vm-registry.js';
import type { ConnectionAttempt } from '../compiler/model.js';
import {
  type AllowRule,
  ANY_SOURCE_KEYWORD,
  DENY_ALL_SOURCE_KEYWORD,
  isNamedEndpoint,
  parseEndpointCidr,
  stripDnsDomain,
} from './rule.js';

/** The identity of a workload, VM or host, for matching against rules. */
export interface AllowRuleIdentity {
  /**
   * The IP addresses that the router assigned to the workload, VM or host. Any other address that
   * it has configured for itself is not included.
   */
  readonly addresses: readonly Ip[];
  /** The names that a VM or host has chosen for itself. */
  readonly labels: readonly string[];
}

export interface DnsNameLookup {
  readonly table: Pick<DnsNameTable, 'lookUp' | 'lookUpReverse' | 'entriesOf' | 'localPeer'>;
  readonly domain: string;
}

/** A host's statement, in an address record or a CNAME, that a rule's target has an address. */
export interface TargetNameClaim {
  readonly target: string;
  readonly address: Ip;
  readonly origin: PeerName;
}

/** Returns whether a claim may decide which rules guard its address. */
export type TargetNameFilter = (claim: TargetNameClaim) => boolean;

/** Maximum number of CNAME records to follow for one name. */
const MAX_ALIASES = 4;

/**
 * Evaluates `weave allow` rules, using the DNS name table to resolve the names in them. Resolved
 * names are cached, so create a new instance whenever the name table changes.
 */
export class RuleEvaluator {
  readonly rules: readonly AllowRule[];
  readonly targets: readonly string[];
  readonly #names: DnsNameLookup;
  readonly #derivedIpv6: Ipv4ToIpv6Mapping;
  /**
   * Caches the results of `trustedAddresses`, keyed by DNS name. Holds one entry for each name that
   * the rules mention.
   */
  readonly #trustedAddresses = new Map<string, ReadonlySet<Ip>>();
  /** Caches the results of `targetAddresses`. */
  readonly #targetAddresses = new Map<string, ReadonlySet<Ip>>();
  readonly #acceptsClaim: TargetNameFilter;

  constructor(
    rules: readonly AllowRule[],
    names: DnsNameLookup,
    ipv6Mapping: Ipv4ToIpv6Mapping,
    acceptsClaim: TargetNameFilter,
  ) {
    this.#acceptsClaim = acceptsClaim;
    this.rules = rules;
    this.targets = [...new Set(rules.map(({ to }) => to))];
    this.#names = names;
    this.#derivedIpv6 = ipv6Mapping;
  }

  /** Returns the A and AAAA records for a name, following CNAMEs. */
  entriesOf(name: string): readonly DnsNameEntry[] {
    return this.#resolve(name, () => true).filter(isAddressRecord);
  }

  /**
   * Returns the records that select a rule's target. A record counts only if the claim of its own
   * publisher is accepted, and also the claims of the hosts whose CNAMEs lead to it.
   */
  targetEntriesOf(target: string): readonly DnsNameEntry[] {
    // Consider every record here, so that a flood of CNAMEs cannot hide a legitimate one.
    const candidates = this.#resolve(target, () => true, Infinity).filter(isAddressRecord);
    const direct = new Set(this.#names.table.lookUp(`${target}.${this.#names.domain}`));
    return candidates.filter((entry) => {
      const address = entry.data as Ip;
      const accepts = ({ origin }: DnsNameEntry) => this.#acceptsClaim({ target, address, origin });
      return (
        accepts(entry) && (direct.has(entry) || this.#resolve(target, accepts).includes(entry))
      );
    });
  }

  /** Returns all records for a name, and follows the CNAMEs for which `follows` returns true. */
  #resolve(
    name: string,
    follows: (alias: DnsNameEntry) => boolean,
    maxAliases = MAX_ALIASES,
  ): DnsNameEntry[] {
    const { table, domain } = this.#names;
    const found = new Set(table.lookUp(`${name}.${domain}`));
    const visited = new Set<string>();
    // Iterating over a Set also visits the entries that are added during the loop.
    for (const alias of found) {
      const next = alias.data.toLowerCase();
      if (alias.type !== 'CNAME' || visited.has(next) || visited.size >= maxAliases) continue;
      if (!follows(alias)) continue;
      visited.add(next);
      for (const entry of table.lookUp(next)) found.add(entry);
    }
    return [...found];
  }

  /**
   * Returns the addresses in the given records, including the IPv6 address derived from each IPv4
   * address.
   */
  addressesOf(entries: readonly DnsNameEntry[]): Ip[] {
    const all = entries.flatMap(({ data }) => parseIpOrNull(data) ?? []);
    const cidrs = this.#derivedIpv6.withDerived(
      all.map((address) => ({ address, prefixLength: 0 })),
    );
    return cidrs.map(({ address }) => address);
  }

  /**
   * Resolves a DNS name to the addresses that can be trusted for access control. A DNS record is
   * trusted if a host's administrator or container engine registered it. Records for names that VMs
   * chose for themselves are ignored.
   */
  trustedAddresses(name: string): ReadonlySet<Ip> {
    const addresses =
      this.#trustedAddresses.get(name) ??
      new Set(this.addressesOf(this.entriesOf(name).filter((one) => !isDnsNameChosenByVm(one))));
    this.#trustedAddresses.set(name, addresses);
    return addresses;
  }

  /** Returns the addresses that a target name selects. Names that VMs chose are not included. */
  targetAddresses(target: string): ReadonlySet<Ip> {
    const addresses =
      this.#targetAddresses.get(target) ??
      new Set(
        this.addressesOf(this.targetEntriesOf(target).filter((one) => !isDnsNameChosenByVm(one))),
      );
    this.#targetAddresses.set(target, addresses);
    return addresses;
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
  targetsOf({ addresses, labels }: AllowRuleIdentity): string[] {
    const selects = (to: string, address: Ip): boolean =>
      isNamedEndpoint(to) ? this.targetAddresses(to).has(address) : this.has(to, address);
    return this.targets.filter(
      (to) => labels.includes(to) || addresses.some((address) => selects(to, address)),
    );
  }

  /**
   * Decides whether the allow rules permit a connection. In the result, `rules` lists all rules
   * that apply to the destination, and `allowing` is the first of them that permits the connection.
   * A destination without any rules accepts every connection.
   */
  evaluate(
    destination: AllowRuleIdentity,
    { from, protocol, port }: Omit<ConnectionAttempt, 'to'>,
  ) {
    const targets = this.targetsOf(destination);
    const rules = this.rules.filter(({ to }) => targets.includes(to));
    const allowing = rules.find(
      ({ from: source, ports }) =>
        this.has(source, from) &&
        (ports === null ||
          (ports.protocol === protocol && ports.first <= port && port <= ports.last)),
    );
    return { rules, allowing, isAllowed: rules.length === 0 || allowing !== undefined };
  }

  /**
   * Returns the identity of the workload, VM or host that has the given address, according to the
   * DNS name table.
   */
  subjectAt(address: Ip): AllowRuleIdentity {
    const entries = this.#entriesAt(address);
    const siblings = entries
      .filter((entry) => !isDnsNameChosenByVm(entry) && !entry.containerId.startsWith('weave:'))
      .flatMap(({ origin, containerId }) =>
        [...this.#names.table.entriesOf(origin)].filter(
          (one) => one.containerId === containerId && one.tombstone === 0,
        ),
      );
    const selfAssigned = siblings.length > 0 ? [] : entries.filter(isDnsNameChosenByVm);
    return {
      addresses: [address, ...this.addressesOf(siblings)],
      labels: selfAssigned.map(({ hostname }) => stripDnsDomain(hostname, this.#names.domain)),
    };
  }

  /**
   * Returns a display name for an address, preferring a name that is a rule's target. Falls back to
   * the address itself.
   */
  displayName(address: Ip): string {
    const names = this.#entriesAt(address).map((one) =>
      stripDnsDomain(one.hostname, this.#names.domain),
    );
    return names.find((name) => this.targets.includes(name)) ?? names[0] ?? address;
  }

  #entriesAt(address: Ip): DnsNameEntry[] {
    const data = this.#derivedIpv6.toIpv4(address) ?? address;
    const type = data.includes(':') ? 'AAAA' : 'A';
    return [...this.#names.table.lookUpReverse(toReverseLookupName({ type, data }))];
  }
}

const isAddressRecord = ({ type }: DnsNameEntry): boolean => type === 'A' || type === 'AAAA';

/**
 * Reports whether a DNS record contains a name that a VM chose for itself. Such a name is not
 * trusted, because a VM can choose any name.
 */
export const isDnsNameChosenByVm = ({ containerId }: DnsNameEntry): boolean => isVmId(containerId);
