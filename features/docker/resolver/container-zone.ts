/**
 * Decides what a DNS name means to one container. As with Docker, a name belongs to a network, and
 * the first of the container's networks that has the name provides the answer.
 * Source: libnetwork, sandbox.go (`ResolveName`, `ResolveIP`).
 */

import type { DnsZoneLookupResult, DnsZoneRecord, LocalDnsZone } from '../../../dns/local-zone.ts';
import type { DnsNameEntry } from '../../../dns/name-entry.ts';
import { isContainerId } from '../../../lib/core/containers.ts';
import { isSingleLabel, isWithinDomain } from '../../../lib/core/domain-name.ts';
import { type Cidr, cidrContains, type Ip, parseIpOrNull } from '../../../lib/core/ip.ts';
import type { ContainerDirectory } from '../../../workloads/containers/container-directory.ts';
import type { NameService } from '../../../workloads/names/name-service.ts';
import type { NetworkDirectory } from '../network-directory.ts';

/** One of the plugin's networks, as a container has joined it. */
export interface JoinedNetwork {
  readonly name: string;
  readonly isOpen: boolean;
  /** The container's address. */
  readonly cidr: Cidr;
  readonly ipv6?: Cidr | undefined;
  /** Each link's alias and the name of its target, in lower case. */
  readonly links: readonly (readonly [string, string])[];
}

/** The container that sends the queries. */
export interface DnsClientContainer {
  /** The container's ID, or null until the engine has identified it. */
  readonly id: string | null;
  /** Whether it comes from `docker compose run`, and so is not a replica of its service. */
  readonly isOneOff?: boolean;
  /** The networks, in the order in which they are searched. */
  readonly networks: readonly JoinedNetwork[];
}

/** The meaning of a name: containers with their addresses, or else a name in the overlay's zone. */
type Match = { readonly addresses: readonly DnsNameEntry[] } | { readonly fullName: string };

const FORWARD = { kind: 'forward' } as const;

/** All queried names are in lower case and end with a dot. */
export class ContainerZone {
  client: DnsClientContainer = { id: null, networks: [] };
  readonly #names: NameService;
  readonly #directory: NetworkDirectory;
  readonly #containers: ContainerDirectory;
  readonly #zone: Pick<LocalDnsZone, 'resolve'>;

  constructor(names: NameService, directory: NetworkDirectory, containers: ContainerDirectory) {
    this.#names = names;
    this.#directory = directory;
    this.#containers = containers;
    this.#zone = names.server.createZone((entries) => this.#select(entries));
  }

  /** Answers a query. The result `forward` means that Docker's resolver must answer it. */
  resolve(name: string, type: string): DnsZoneLookupResult {
    const match = this.#find(name);
    if (match === null) {
      if (isSingleLabel(name)) return FORWARD;
      return this.#resolveReverse(name, type) ?? this.#zone.resolve(name, type);
    }
    if ('addresses' in match) {
      const selected = ['A', 'AAAA', 'ANY'].includes(type) ? this.#select(match.addresses) : [];
      const addresses = [...new Set(selected.map(({ data }) => data))];
      if (type !== 'AAAA') return this.#answer('A', addresses);
      const ipv6 = addresses.flatMap(
        (each) => this.#directory.findByAddress(each as Ip)?.ipv6?.address ?? [],
      );
      // Another host may have created the network with another IPv6 subnet.
      return this.#answer(
        'AAAA',
        ipv6.filter((each) => this.isOverlayAddress(each)),
      );
    }
    const answer = this.#zone.resolve(match.fullName, type);
    // The overlay's SOA record does not cover the name as it was queried.
    return answer.kind === 'answer' ? { ...answer, authorities: [] } : answer;
  }

  /** Returns whether a name has the form of a workload's name, whether or not it exists. */
  isOverlayName(name: string): boolean {
    return isSingleLabel(name) || isWithinDomain(name, this.#names.domain);
  }

  has(name: string): boolean {
    return this.#find(name) !== null || [...this.#names.table.lookUp(name)].length > 0;
  }

  isOverlayAddress(address: Ip): boolean {
    return this.client.networks.some(
      ({ cidr, ipv6 }) =>
        cidrContains(cidr, address) || (ipv6 !== undefined && cidrContains(ipv6, address)),
    );
  }

  /** Tries the name on each network, and then as `NAME.NETWORK`. Links come first. */
  #find(name: string): Match | null {
    if (isWithinDomain(name, this.#names.domain)) return null;
    const { networks } = this.client;
    const attempts = [
      ...networks.map((network) => ({ network, relative: name.slice(0, -1) })),
      ...networks.flatMap((network) => {
        const suffix = `.${network.name.toLowerCase()}.`;
        return name.endsWith(suffix) ? { network, relative: name.slice(0, -suffix.length) } : [];
      }),
    ].map(({ network, relative }) => {
      const target = network.links.findLast(([alias]) => alias === relative)?.[1];
      return { network, relative: target ?? relative, isLink: target !== undefined };
    });
    attempts.sort((a, b) => Number(b.isLink) - Number(a.isLink));
    for (const { network, relative } of attempts) {
      const match = this.#findOnNetwork(network, relative);
      if (match !== null) return match;
    }
    return null;
  }

  /** Finds the network's containers, and the VMs and other workloads that share its subnet. */
  #findOnNetwork(network: JoinedNetwork, relative: string): Match | null {
    const { table, domain } = this.#names;
    const fullName = `${relative}.${domain}`;
    // A worker on a front network must not take the place of `db` on the client's private one.
    const mayAnswer = ({ origin }: Pick<DnsNameEntry, 'origin'>): boolean =>
      !this.client.networks.some(({ name }) =>
        this.#directory.isNameWithheld(origin, name, relative),
      );
    const others = (relative.includes('.') ? [] : [...table.lookUp(fullName)]).filter(
      (entry) =>
        this.#isOnNetwork(entry, network) &&
        (network.isOpen || this.#directory.mayJoin(entry.origin, network.name)) &&
        mayAnswer(entry),
    );
    const containers = this.#directory
      .findByName(network.name, relative)
      .filter((entry) => cidrContains(network.cidr, entry.subnet.address) && mayAnswer(entry))
      // A container can have stopped although its engine has not released its address.
      .filter(
        ({ origin, containerId }) =>
          this.#containers.find(origin, containerId)?.health !== 'stopped',
      )
      .map(({ origin, containerId, address }): DnsNameEntry => {
        const record = { hostname: fullName, type: 'A', data: `${address}` } as const;
        return { ...record, origin, containerId, version: 0, tombstone: 0 };
      });
    if (containers.length === 0) return others.length === 0 ? null : { fullName };
    return { addresses: [...containers, ...others.filter(({ type }) => type === 'A')] };
  }

  /** From an open network, addresses that are not a container's may be reachable by routing. */
  #isOnNetwork({ type, containerId, data }: DnsNameEntry, network: JoinedNetwork): boolean {
    const address = type === 'A' ? parseIpOrNull(data) : null;
    if (address === null || (network.isOpen && !isContainerId(containerId))) return network.isOpen;
    const owner = this.#directory.findByAddress(address);
    const isForeign = owner !== null && owner.kind !== 'open' && owner.network !== network.name;
    return !isForeign && cidrContains(network.cidr, address);
  }

  /** Answers for a container's address. Returns null if the overlay's zone must answer. */
  #resolveReverse(name: string, type: string): DnsZoneLookupResult | null {
    const address = parseReverseName(name);
    const owner = address && this.#directory.findByAddress(address);
    if (owner === null) return null;
    if (owner.kind === 'open') return this.isOverlayAddress(address as Ip) ? null : FORWARD;
    const isShared = this.client.networks.some((network) => network.name === owner.network);
    const [containerName] = owner.names;
    if (!isShared || containerName === undefined) return FORWARD;
    return this.#answer('PTR', type === 'PTR' ? [`${containerName}.${owner.network}.`] : []);
  }

  #answer(type: 'A' | 'AAAA' | 'PTR', values: readonly string[]): DnsZoneLookupResult {
    const common = { owner: null, type, class: 'IN', ttl: this.#names.server.ttlSeconds };
    const records = values.map((data) => ({ ...common, data }) as DnsZoneRecord);
    const empty = { cnameChain: [], authorities: [], additionals: [] };
    return { kind: 'answer', rcode: 'NOERROR', authoritative: true, records, ...empty };
  }

  #select(entries: readonly DnsNameEntry[]): readonly DnsNameEntry[] {
    const reachable = entries.filter(({ containerId, data }) => {
      const address = isContainerId(containerId) ? parseIpOrNull(data) : null;
      return address === null || this.isOverlayAddress(address);
    });
    const candidates = reachable.length > 0 ? reachable : entries;
    const healthy = this.#names.server.selectReplicas(candidates);
    if (this.client.isOneOff) return healthy;
    const isClient = ({ containerId }: DnsNameEntry): boolean => containerId === this.client.id;
    // A replica that is not healthy yet may need all of its peers to form a quorum.
    return candidates.some(isClient) && !healthy.some(isClient) ? candidates : healthy;
  }
}

/** Returns the address for which a reverse lookup asks, or null for any other name. */
function parseReverseName(name: string): Ip | null {
  const labels = name.split('.').slice(0, -3).reverse();
  if (/^(\d+\.){4}in-addr\.arpa\.$/.test(name)) return parseIpOrNull(labels.join('.'));
  if (!/^([\da-f]\.){32}ip6\.arpa\.$/.test(name)) return null;
  return parseIpOrNull(labels.join('').replace(/.{4}(?!$)/g, '$&:'));
}
