/**
 * Decides what a DNS name means to one container. In the Compose project `shop`, the name `db` is
 * `db.shop.weave.local` and nothing else. Outside projects, it is `db.weave.local`.
 */

import type {
  DnsZoneLookupResult,
  LocalDnsZone,
  ReplicaSelector,
} from '../../../dns/local-zone.js';
import type { DnsNameEntry } from '../../../dns/name-entry.js';
import type { DnsNameTable } from '../../../dns/name-table.js';
import { isContainerId } from '../../../lib/core/container-types.js';
import { isSingleLabel, isWithinDomain } from '../../../lib/core/domain-name.js';
import { type Cidr, cidrContains, type Ip, parseIpOrNull } from '../../../lib/core/ip.js';

/** The container that sends the queries. */
export interface DnsClientContainer {
  /** The container's ID, or null until the engine has identified it. */
  readonly id: string | null;
  readonly project: string | null;
  /** Whether it comes from `docker compose run`, and so is not a replica of its service. */
  readonly isOneOff?: boolean;
  /** The container's IPv4 and IPv6 addresses on the overlay, with their prefix lengths. */
  readonly cidrs: readonly Cidr[];
  /** The same addresses, by the name of their Docker network in lower case. */
  readonly networks: ReadonlyMap<string, readonly Cidr[]>;
}

export interface ContainerZoneDeps {
  readonly domain: string;
  readonly table: Pick<DnsNameTable, 'lookUp'>;
  /** Chooses the healthy entries of a name. */
  readonly selectReplicas: ReplicaSelector;
  /** Creates a view of the overlay's zone that answers with the entries that `select` chooses. */
  readonly createZone: (select: ReplicaSelector) => Pick<LocalDnsZone, 'resolve'>;
  /** Returns the project of the local container that has an address, or null. */
  readonly findProject: (address: Ip) => string | null;
}

/** All names are in lower case and end with a dot. */
export class ContainerZone {
  client: DnsClientContainer = { id: null, project: null, cidrs: [], networks: new Map() };
  readonly #deps: ContainerZoneDeps;
  readonly #zone: Pick<LocalDnsZone, 'resolve'>;

  constructor(deps: ContainerZoneDeps) {
    this.#deps = deps;
    this.#zone = deps.createZone((entries) => this.#select(entries));
  }

  /** Answers a query. The result `forward` means that Docker's resolver must answer it. */
  resolve(name: string, type: string): DnsZoneLookupResult {
    const qualified = this.#qualify(name);
    const answer =
      qualified === null ? this.#resolveOnNetwork(name, type) : this.#zone.resolve(qualified, type);
    if (answer === null)
      return isSingleLabel(name) ? { kind: 'forward' } : this.#zone.resolve(name, type);
    // The overlay's SOA record does not cover the name as it was queried.
    return answer.kind === 'answer' ? { ...answer, authorities: [] } : answer;
  }

  /** Returns whether a name has the form of a workload's name, whether or not it exists. */
  isOverlayName(name: string): boolean {
    return isSingleLabel(name) || isWithinDomain(name, this.#deps.domain);
  }

  has(name: string): boolean {
    return this.#qualify(name) !== null || this.#lookUp(name).length > 0;
  }

  isOverlayAddress(address: Ip): boolean {
    return this.client.cidrs.some((cidr) => cidrContains(cidr, address));
  }

  /**
   * Returns whether an address that Docker's resolver found for a name is outside the client's
   * project, or inside one if the client has none. Docker knows nothing of projects, so on a shared
   * network it finds any project's `db`.
   */
  isOutsideProject(name: string, address: Ip): boolean {
    const { project } = this.client;
    if (!this.isOverlayAddress(address)) return false;
    const owner = this.#deps.findProject(address);
    if (owner === project) return false;
    if (isSingleLabel(name) || this.#splitNetwork(name) !== null) return true;
    // An alias can contain dots, but a public name can also point to a container.
    return owner !== null && this.#lookUp(`${name}${owner}.${this.#deps.domain}`).length > 0;
  }

  /** Returns the full name of the workloads that a relative name denotes, or null if none exist. */
  #qualify(name: string): string | null {
    const { domain } = this.#deps;
    const { project } = this.client;
    if (isWithinDomain(name, domain)) return null;
    if (project === null) {
      const full = `${name}${domain}`;
      return isSingleLabel(name) && this.#lookUp(full).length > 0 ? full : null;
    }
    // As with Docker, a service exists only for containers that share a network with it.
    const full = `${name}${project}.${domain}`;
    return this.#lookUp(full).some((entry) => this.#isReachable(entry)) ? full : null;
  }

  /** Answers a name in Docker's form `db.shop_default`. Returns null if there is no such name. */
  #resolveOnNetwork(name: string, type: string): DnsZoneLookupResult | null {
    const split = this.#splitNetwork(name);
    const qualified = split && this.#qualify(split.relative);
    if (split === null || qualified === null) return null;
    const isOnNetwork = ({ data }: DnsNameEntry): boolean => {
      const address = parseIpOrNull(data);
      return address !== null && split.cidrs.some((cidr) => cidrContains(cidr, address));
    };
    if (!this.#lookUp(qualified).some(isOnNetwork)) return null;
    const zone = this.#deps.createZone((entries) => this.#select(entries.filter(isOnNetwork)));
    return zone.resolve(qualified, type);
  }

  /** Splits a name that ends with the name of one of the client's networks. */
  #splitNetwork(name: string): { relative: string; cidrs: readonly Cidr[] } | null {
    for (const [network, cidrs] of this.client.networks) {
      if (name.endsWith(`.${network}.`))
        return { relative: name.slice(0, -`${network}.`.length), cidrs };
    }
    return null;
  }

  #select(entries: readonly DnsNameEntry[]): readonly DnsNameEntry[] {
    const reachable = entries.filter((entry) => this.#isReachable(entry));
    const candidates = reachable.length > 0 ? reachable : entries;
    const healthy = this.#deps.selectReplicas(candidates);
    if (this.client.isOneOff) return healthy;
    const isClient = ({ containerId }: DnsNameEntry): boolean => containerId === this.client.id;
    // A replica that is not healthy yet may need all of its peers to form a quorum.
    return candidates.some(isClient) && !healthy.some(isClient) ? candidates : healthy;
  }

  /** Hosts do not route between overlay subnets. Other addresses may be in a routed LAN. */
  #isReachable({ containerId, data }: DnsNameEntry): boolean {
    const address = isContainerId(containerId) ? parseIpOrNull(data) : null;
    return address === null || this.isOverlayAddress(address);
  }

  #lookUp(name: string): DnsNameEntry[] {
    return [...this.#deps.table.lookUp(name)];
  }
}
