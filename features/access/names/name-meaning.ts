/**
 * Says what a rule's source or target means: a pure function of the DNS table, the hosts' roles and
 * what this host remembers.
 *
 * Names that a host's root user assigns are trusted. A name that a VM chooses for itself is not,
 * because the VM can pick any name and any address. Such a name can match a target, but never a
 * source. For a target, it also matters which host published the name (target-record-trust.ts).
 */

import { type DnsNameEntry, isAddressRecord } from '../../../dns/name-entry.ts';
import { EXPOSED_HOST_OWNER_ID } from '../../../ipam/allocator-types.ts';
import { memoise } from '../../../lib/core/caches.ts';
import { EXTERNAL_ADDRESS_ID, HOST_DNS_PSEUDO_CONTAINER_ID } from '../../../lib/core/containers.ts';
import { nameSuffixOf } from '../../../lib/core/domain-name.ts';
import { type Cidr, type Ip, parseIpOrNull } from '../../../lib/core/ip.ts';
import type { Ipv4ToIpv6Mapping } from '../../../lib/core/ipv6-mapping.ts';
import { formatPeerName, type PeerName } from '../../../lib/core/peer-name.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { sh } from '../../../lib/core/shell.ts';
import { isVmId } from '../../../workloads/vms/vm-registry.ts';
import { RULE_NAME_IGNORED } from '../problems.ts';
import { isNamedEndpoint, parseEndpointCidr } from '../rules/rule.ts';
import { followAliases } from './follow-aliases.ts';
import { findHostsOf, type NameFacts } from './name-facts.ts';
import {
  isStaticEntry,
  OWN_NAME_RANK,
  type RecordTrust,
  UNTRUSTED_NAME_RANK,
} from './target-record-trust.ts';

/** Maximum number of CNAME records to follow for a source. */
const MAX_ALIASES = 4;

/** The host to which a source name belongs, or null if it belongs to workloads. */
export type SourceOwner = PeerName | null;

interface Meaning {
  /** A CIDR and the IPv6 network derived from it. A name has none. */
  readonly networks: readonly Cidr[];
  /** The A and AAAA records to which the name resolves in DNS, whether or not they are trusted. */
  readonly entries: readonly DnsNameEntry[];
  /** The host that has the name or the network now, if that is known. */
  readonly host: PeerName | undefined;
}

export interface SourceMeaning extends Meaning {
  /** The addresses that get the access which the rules grant to the name. */
  readonly addresses: ReadonlySet<Ip>;
  /** The owner of the name, and of each name that its CNAMEs lead to. */
  readonly owners: readonly (readonly [string, SourceOwner])[];
  readonly warnings: readonly Problem[];
}

/** A path's rank is the highest among its CNAMEs and its address record. */
export interface TargetMeaning extends Meaning {
  /** The name, and all names that published or saved CNAMEs lead to, trusted or not. */
  readonly candidateNames: readonly string[];
  /** The A and AAAA records of those names, including saved ones. */
  readonly candidates: readonly DnsNameEntry[];
  /** The ranks of the name and of the names that trusted CNAMEs lead to. */
  readonly names: ReadonlyMap<string, number>;
  /** Whether any trusted record has the name, even one that a VM has chosen. */
  readonly isPublished: boolean;
  /** The addresses that the name selects, each with a rank. A VM's own name selects none. */
  readonly addresses: readonly (readonly [Ip, number])[];
}

/**
 * Resolves a source. A host must not gain access merely by taking its name: a hostname can change
 * without any operator action, for example through DHCP, and hosts and workloads share one domain.
 * A name therefore counts only for its first owner, or with `weave dns-add`.
 *
 * A certified host name always belongs to its host. The remembered owner then only keeps workloads
 * from inheriting the access of a host that was renamed or removed.
 */
export function resolveSource(
  source: string,
  facts: NameFacts,
  formerOwners: ReadonlyMap<string, SourceOwner>,
): SourceMeaning {
  const { table, domain } = facts;
  const holdersOf = (name: string): DnsNameEntry[] =>
    lookUp(name, facts).filter((entry) => isAddressRecord(entry) && !isDnsNameChosenByVm(entry));
  const [entitled, warnings] = [[] as DnsNameEntry[], [] as Problem[]];
  const owners: [string, SourceOwner][] = [];
  const names = listDnsNames(source, facts);
  for (const name of names) {
    const holders = holdersOf(name);
    let owner = table.guard?.ownerOf(`${name}.${domain}`) ?? formerOwners.get(name);
    if (owner === undefined) owner = holders.every(isHostEntry) ? holders[0]?.origin : null;
    if (owner === undefined) continue;
    owners.push([name, owner]);
    const own = holders.filter((entry) => isEntitled(entry, owner));
    // If a workload takes an uncertified host's name, the host is registered as `NAME-SUFFIX`.
    if (owner !== null && table.guard === null) {
      const displaced = holdersOf(`${name}-${nameSuffixOf(formatPeerName(owner))}`);
      own.push(...displaced.filter((entry) => isHostEntry(entry) && entry.origin === owner));
    }
    entitled.push(...own);
    for (const { type, data } of holders)
      if (type === 'A' && own.every((entry) => entry.data !== data))
        warnings.push(describeTakenName(name, data, owner, domain));
  }
  const addresses = new Set(listAddresses(entitled, facts.ipv6Mapping));
  return { ...resolveInDns(source, names, facts), addresses, owners, warnings };
}

export function resolveTarget(target: string, facts: NameFacts, trust: RecordTrust): TargetMeaning {
  const { table, domain } = facts;
  const records = new Map<string, readonly DnsNameEntry[]>();
  const recordsOf = (name: string): readonly DnsNameEntry[] =>
    records.getOrInsertComputed(name, () => [
      // A local workload stays protected even if its name has been certified for a host.
      ...[...table.lookUpWithHidden(`${name}.${domain}`)].filter(
        (entry) => entry.origin === table.localPeer || table.guard?.allows(entry) !== false,
      ),
      ...trust.savedRecordsOf(name),
    ]);
  const follow = (rankOf: (alias: DnsNameEntry) => number): Map<string, number> =>
    followAliases(isNamedEndpoint(target) ? [target] : [], { domain, lookUp: recordsOf, rankOf });
  const candidateNames = [...follow(() => OWN_NAME_RANK).keys()];
  const candidates: DnsNameEntry[] = [];
  const addresses: [Ip, number][] = [];
  let isPublished = false;
  for (const name of candidateNames) {
    for (const entry of recordsOf(name).filter(isAddressRecord)) {
      candidates.push(entry);
      const rankOf = (record: DnsNameEntry): number => trust.rankOf(record, entry.data as Ip);
      const rank = rankOf(entry);
      if (rank === UNTRUSTED_NAME_RANK) continue;
      const pathRank = name === target ? rank : follow(rankOf).get(name);
      if (pathRank === undefined) continue;
      isPublished = true;
      if (isDnsNameChosenByVm(entry)) continue;
      for (const address of listAddresses([entry], facts.ipv6Mapping))
        addresses.push([address, Math.max(rank, pathRank)]);
    }
  }
  const names = follow((alias) => trust.rankOf(alias, null));
  const inDns = resolveInDns(target, listDnsNames(target, facts), facts);
  return { ...inDns, candidateNames, candidates, names, isPublished, addresses };
}

function resolveInDns(endpoint: string, names: readonly string[], facts: NameFacts): Meaning {
  const network = parseEndpointCidr(endpoint);
  if (network !== null) {
    const host = findHostsOf(network.address, facts)[0];
    return { networks: facts.ipv6Mapping.withDerived([network]), entries: [], host };
  }
  const entries = names.flatMap((name) => lookUp(name, facts)).filter(isAddressRecord);
  // A name from `weave dns-add` does not say which host has its address.
  return { networks: [], entries, host: entries.find((entry) => !isStaticEntry(entry))?.origin };
}

/** Returns a name, and the names that its CNAMEs in DNS lead to. Other endpoints have none. */
const listDnsNames = (endpoint: string, facts: NameFacts): string[] => [
  ...followAliases(isNamedEndpoint(endpoint) ? [endpoint] : [], {
    domain: facts.domain,
    lookUp: (name) => lookUp(name, facts),
    rankOf: () => OWN_NAME_RANK,
    maxAliases: MAX_ALIASES,
  }).keys(),
];

export const lookUp = (name: string, { table, domain }: NameFacts): DnsNameEntry[] => [
  ...table.lookUp(`${name}.${domain}`),
];

/** Returns the addresses in records, including the IPv6 address derived from each IPv4 address. */
export const listAddresses = (
  entries: readonly DnsNameEntry[],
  mapping: Ipv4ToIpv6Mapping,
): Ip[] => [...new Set(entries.flatMap(addressesByEntry(mapping)))];

const addressesByEntry = memoise((mapping: Ipv4ToIpv6Mapping) =>
  memoise(({ data }: DnsNameEntry) => mapping.withDerivedAddress(parseIpOrNull(data))),
);

export const isDnsNameChosenByVm = ({ containerId }: DnsNameEntry): boolean => isVmId(containerId);

const isHostEntry = ({ containerId }: DnsNameEntry): boolean =>
  containerId === HOST_DNS_PSEUDO_CONTAINER_ID;

const isEntitled = (entry: DnsNameEntry, owner: SourceOwner): boolean =>
  owner === null
    ? !isHostEntry(entry)
    : entry.origin === owner ||
      [EXTERNAL_ADDRESS_ID, EXPOSED_HOST_OWNER_ID].includes(entry.containerId);

function describeTakenName(name: string, data: string, owner: SourceOwner, domain: string) {
  const previous = owner === null ? 'a workload' : `the host ${formatPeerName(owner)}`;
  return RULE_NAME_IGNORED.create(
    `rules/${name} ${data}`,
    `${data} has taken the name ${name} from ${previous}, so it does not get the access that rules grant to ${name}`,
    sh`if you intended that name, run 'weave dns-add ${data} -h ${name}.${domain.slice(0, -1)}'`,
  );
}
