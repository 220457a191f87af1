/**
 * Makes a Docker network the same network on every host. It publishes this host's networks and
 * containers, chooses subnets, keeps the isolation rules in force, and reports conflicts.
 *
 *   leases, network settings ─> directory <─> other hosts
 *                                   └─> subnets, isolation rules, conflicts, DNS
 */
import { setTimeout as delay } from 'node:timers/promises';
import type { ManagedNftTables } from '../../../host/firewall/nft-table-manager.js';
import { NFT_TABLE_RENDERER, type NftTableSpec } from '../../../host/firewall/nft-table-spec.js';
import type { HostNetwork } from '../../../host/host-network.js';
import type { IpamClient } from '../../../ipam/io/ipam-client.js';
import type { Env } from '../../../lib/core/env.js';
import { type Cidr, formatCidr, networkOf, parseCidr } from '../../../lib/core/ip.js';
import { formatPeerName, type PeerName } from '../../../lib/core/peer-name.js';
import type { Problem } from '../../../lib/core/problem.js';
import type { DockerLease, DockerLeases } from '../leases.js';
import { createNoSubnetError, createSubnetTakenError } from '../network-advice.js';
import type { NamedNetworkStore } from '../network-settings.js';
import { getEndpointHostVethName } from '../veth-manager.js';
import { chooseSubnet, toAllocatedAddress } from './automatic-subnets.js';
import { buildIsolationTable, ISOLATION_TABLE } from './isolation-rules.js';
import { explainConflict, findConflicts, findOverlapping } from './network-conflicts.js';
import { NetworkDirectory, type NetworkDirectoryDeps } from './network-directory.js';
import type { NetworkEntry, NetworkKind } from './network-entry.js';

export interface NetworkCoordinatorDeps extends Omit<NetworkDirectoryDeps, 'onRemoteChange'> {
  readonly leases: Pick<DockerLeases, 'list'>;
  readonly networks: NamedNetworkStore;
  /** Null if IPAM is disabled. */
  readonly ipam: {
    readonly universe: Cidr;
    readonly defaultSubnet: Cidr;
    readonly client: Pick<IpamClient, 'prime' | 'status'>;
  } | null;
  readonly host: Pick<HostNetwork, 'nftTables' | 'routes'>;
  /** Returns a host's name, or null if it is unreachable. */
  readonly findHostName: (host: PeerName) => string | null;
  /** Whether the router has had time to receive the other hosts' records since it started. */
  readonly hasRemoteRecords: () => boolean;
  readonly env: Env;
}

const SYNC_POLL_MS = 50;

export class NetworkCoordinator {
  readonly directory: NetworkDirectory;
  readonly #deps: NetworkCoordinatorDeps;
  /** It is started by the first closed network, so other hosts pay nothing for it. */
  readonly #table: ManagedNftTables<readonly NftTableSpec[]>;
  #isStopped = false;

  constructor(deps: NetworkCoordinatorDeps) {
    this.#deps = deps;
    this.directory = new NetworkDirectory({ ...deps, onRemoteChange: () => this.updateRules() });
    this.#table = deps.host.nftTables.manage({
      tables: [ISOLATION_TABLE],
      rules: { compile: () => [this.#buildTable()], ...NFT_TABLE_RENDERER },
    });
    const what = 'the rules that close Docker networks to each other';
    deps.env.health.watch(() => this.#table.findFailure('firewall/Docker', what));
    deps.env.health.watch(() => this.#explainConflicts());
    if (this.#table.tablesExist()) this.#table.start();
    this.handleLocalChange();
    this.directory.start();
  }

  getKind({ cidr, allocatedAs }: Pick<DockerLease, 'cidr' | 'allocatedAs'>): NetworkKind {
    if (allocatedAs !== undefined) return 'automatic';
    const { ipam } = this.#deps;
    const isDefault = ipam && formatCidr(ipam.defaultSubnet) === formatCidr(networkOf(cidr));
    return isDefault ? 'open' : 'explicit';
  }

  /** Lists the parts of the allocation range from which closed networks take their addresses. */
  listClosedRanges(): Cidr[] {
    const { ipam, leases } = this.#deps;
    const local = leases.list().map((lease) => ({
      kind: this.getKind(lease),
      subnet: networkOf(lease.cidr),
    }));
    return [...local, ...this.directory.claims].flatMap(({ kind, subnet }) => {
      if (kind === 'open' || ipam === null) return [];
      if (kind === 'explicit') return subnet;
      return { ...subnet, address: toAllocatedAddress(subnet.address, ipam.universe) };
    });
  }

  /** Call this when a lease or a network's settings have changed. */
  handleLocalChange(): void {
    this.directory.publish(this.#listLocalEntries());
    this.updateRules();
  }

  /** The previous router's rules stay until the other hosts' records have arrived. */
  updateRules(): void {
    const { hasRemoteRecords, leases } = this.#deps;
    const isNeeded = (): boolean =>
      this.directory.claims.some(({ kind }) => kind !== 'open') ||
      leases.list().some((lease) => this.getKind(lease) !== 'open');
    if (this.#isStopped) return;
    if (!this.#table.isRunning && isNeeded()) this.#table.start();
    if (hasRemoteRecords()) this.#table.handleSynced();
    this.#table.handleChange();
  }

  /** Whether `updateRules` must be called again once the other hosts' records have arrived. */
  get isWaiting(): boolean {
    return this.#table.isRunning && this.#table.phase !== 'enforcing';
  }

  /**
   * Returns the subnet for the next container on a network that was created without one.
   * @throws {RequestError} `subnet-unavailable` or `ipam-cancelled`.
   */
  async chooseSubnet(token: string, signal: AbortSignal): Promise<Cidr> {
    const { networks, ipam, host, localPeer, hasRemoteRecords } = this.#deps;
    const found = await networks.identify((_, settings) => settings.token === token);
    if (found === null || ipam === null) throw createNoSubnetError(null);
    const { id, name } = found;
    // Another host may have chosen a subnet already.
    while (networks.get(id)?.subnet === null && !hasRemoteRecords() && !signal.aborted)
      await delay(SYNC_POLL_MS);
    if (ipam.client.status().entries.length === 0) await ipam.client.prime({ signal });
    const subnet = chooseSubnet(name, {
      localPeer,
      universe: ipam.universe,
      ranges: ipam.client.status().entries,
      claims: this.directory.claims,
      isRouted: (range) => host.routes.describeOverlaps(range).length > 0,
    });
    const settings = networks.get(id);
    if (subnet === null || settings === null) throw createNoSubnetError(name);
    networks.set(id, { ...settings, subnet: formatCidr(subnet) });
    return subnet;
  }

  /**
   * Checks that a network's first container on this host would not join another network.
   * @throws {RequestError} `subnets-overlap`
   */
  async assertSubnetIsOwn(networkId: string, lease: DockerLease): Promise<void> {
    const { networks, localPeer } = this.#deps;
    const network = (await networks.identify((id) => id === networkId))?.name;
    const { claims } = this.directory;
    const isRunning = claims.some(
      (claim) => claim.origin === localPeer && claim.network === network && claim.isInUse,
    );
    if (network === undefined || isRunning) return;
    const subnet = networkOf(lease.cidr);
    const [other] = findOverlapping({ network, kind: this.getKind(lease), subnet }, claims);
    if (other !== undefined)
      throw createSubnetTakenError(subnet, other, this.#describeHost(other.origin));
  }

  /**
   * Waits until the kernel has the rules for every endpoint.
   * @throws {WeaveError} `nft-failed`
   */
  async waitUntilIsolated(): Promise<void> {
    if (!this.#table.isRunning) return;
    this.#table.handleSynced();
    await this.#table.settle();
  }

  /** Leaves the rules in place. */
  stop(): Promise<void> {
    this.#isStopped = true;
    return this.#table.stop();
  }

  #listLocalEntries(): NetworkEntry[] {
    const { networks, leases } = this.#deps;
    const reserved = networks.list().flatMap(([, { name, subnet }]): NetworkEntry[] => {
      if (name === null || subnet === null) return [];
      const empty = { address: null, containerId: '', names: [] };
      return [{ network: name, kind: 'automatic', subnet: parseCidr(subnet), ...empty }];
    });
    const endpoints = leases.list().flatMap((lease): NetworkEntry[] => {
      const { cidr, endpoint, container } = lease;
      const network = networks.get(endpoint?.network ?? '')?.name;
      if (network == null) return [];
      const names = endpoint?.dns?.names ?? [];
      const containerId = names.length === 0 ? '' : (container?.id ?? '');
      const place = { network, kind: this.getKind(lease), subnet: networkOf(cidr) };
      return [{ ...place, address: cidr.address, containerId, names }];
    });
    // Leases change their order on every update.
    const byAddress = (a: NetworkEntry, b: NetworkEntry): number =>
      `${a.address}` < `${b.address}` ? -1 : 1;
    return [...reserved, ...endpoints.sort(byAddress)];
  }

  #findConflicts() {
    const { localPeer, findHostName } = this.#deps;
    return findConflicts(this.directory.claims, localPeer, (host) => findHostName(host) !== null);
  }

  #buildTable(): NftTableSpec {
    const { leases, networks } = this.#deps;
    const blocked = this.#findConflicts().filter(({ kind }) => kind === 'blocked');
    const ports = leases.list().flatMap((lease) => {
      const { cidr, endpoint } = lease;
      if (endpoint === null) return [];
      const network = networks.get(endpoint.network)?.name ?? null;
      const isBlocked = blocked.some(
        ({ local }) =>
          local.network === network && local.subnet.address === networkOf(cidr).address,
      );
      const name = getEndpointHostVethName(endpoint.id);
      return [{ name, network, kind: this.getKind(lease), cidr, isBlocked }];
    });
    return buildIsolationTable(ports, this.directory.claims);
  }

  #explainConflicts(): Problem[] {
    const { leases, networks } = this.#deps;
    return this.#findConflicts().map((conflict) => {
      const containers = leases
        .list()
        .filter(
          ({ endpoint }) => networks.get(endpoint?.network ?? '')?.name === conflict.local.network,
        )
        .flatMap(({ container }) => container?.name ?? []);
      return explainConflict(conflict, this.#describeHost(conflict.other.origin), containers);
    });
  }

  #describeHost(host: PeerName): string {
    return this.#deps.findHostName(host) ?? `the unreachable host ${formatPeerName(host)}`;
  }
}
