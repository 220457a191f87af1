/**
 * Makes a Docker network the same network on every host. It publishes this host's networks and
 * containers, chooses subnets, keeps the isolation rules in force, and reports conflicts.
 *
 *   leases, network settings ─> directory <─> other hosts
 *                                   └─> subnets, isolation rules, routes, conflicts, DNS
 */

import { release } from 'node:os';
import { setTimeout as delay } from 'node:timers/promises';
import { toReverseLookupName } from '../../../dns/record-data.ts';
import { TABLES } from '../../../host/firewall/layout.ts';
import type { NftTableSpec } from '../../../host/firewall/nft-table-spec.ts';
import { type KernelPlan, lastAppliedPlan } from '../../../host/reconciler/kernel-plan.ts';
import type { ReconciledPlan } from '../../../host/reconciler/reconciled-plan.ts';
import { formatUniqueSubnets } from '../../../lib/core/cidr-validation.ts';
import { parseComposeProject } from '../../../lib/core/compose-labels.ts';
import { isWithinDomain, stripDnsDomain } from '../../../lib/core/domain-name.ts';
import { RequestError } from '../../../lib/core/errors.ts';
import { derive, OwnedFact } from '../../../lib/core/facts.ts';
import { formatGrantCommand, networkSubject } from '../../../lib/core/grant.ts';
import {
  type Cidr,
  cidrContains,
  formatCidr,
  isIpv6,
  networkOf,
  parseCidr,
} from '../../../lib/core/ip.ts';
import { formatPeerName, type PeerName } from '../../../lib/core/peer-name.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import {
  type DockerContext,
  follow,
  getNetworkKind,
  isOpen,
  listWatchedEngines,
} from '../context.ts';
import { type DockerLease, listLeasedCidrs } from '../leases.ts';
import { createNoSubnetError, createSubnetTakenError } from '../network-advice.ts';
import { explainConflict, findConflicts, findOverlapping } from '../network-conflicts.ts';
import { NetworkDirectory, type SubnetClaim } from '../network-directory.ts';
import type { NetworkEntry } from '../network-entry.ts';
import { DOCKER_NETWORK_CONFLICT } from '../problems.ts';
import { getEndpointHostVethName } from '../veth-manager.ts';
import { addStandIns, chooseSubnet, toAllocatedAddress } from './automatic-subnets.ts';
import { buildHostAccessTable, buildIsolationTable, type HostAccess } from './isolation-rules.ts';

const SYNC_POLL_MS = 50;
/**
 * Each plan lists all of the host's routes, which a routing daemon may change all the time. The
 * delay lets a new container's rules go first, so that its route is written while `nft` runs.
 */
const ROUTES_PACE = { delayMs: 100, intervalMs: 1000 };
/** Before Linux 5.14, a subnet's lowest address is a broadcast address, so a host cannot use it. */
const HAS_ZERO_BROADCAST = /^5\.([0-9]|1[0-3])\./.test(release());

const listSubnets = (lease: DockerLease): Cidr[] => listLeasedCidrs(lease).map(networkOf);

export class NetworkCoordinator {
  readonly directory: NetworkDirectory;
  readonly #context: DockerContext;
  readonly #isolation: ReconciledPlan<KernelPlan>;
  readonly #routes: ReconciledPlan<KernelPlan>;
  /** Whether the previous router left tables, perhaps for networks on other hosts. */
  readonly #hasInheritedTables: boolean;
  /** Whether a new container needs its rules before the other hosts' records have arrived. */
  readonly #isUrgent = new OwnedFact(false);
  readonly #hostAccess = derive(() => this.#findHostAccess());
  /** The result of the last `checkBridges`. */
  readonly #bridgeConflicts = new OwnedFact<readonly Problem[]>([]);

  constructor(context: DockerContext) {
    const { names, host, scope, localPeer, members, facts } = context;
    this.#context = context;
    this.directory = new NetworkDirectory({
      localPeer,
      derivedRange: context.hostDeps.ipv6Mapping.range,
      records: context.mesh.records,
      listOwnEntries: () => this.#listLocalEntries(),
      isGranted: (peer, subject) => this.#isGranted(peer, subject),
      isProtectedName: (origin, name) => {
        if (names === null || isWithinDomain(`${name}.`, names.domain)) return false;
        const isOwn = origin === localPeer || members?.hostNames.nameOf(origin) === name;
        // A name with a dot may be that of a site on the Internet.
        return name.includes('.') || (!isOwn && facts.reservedNames.value.has(name));
      },
      listDnsNames: (peer, data) =>
        names === null
          ? []
          : [...names.table.lookUpReverse(toReverseLookupName(data))]
              .filter(({ origin }) => origin === peer)
              .map(({ hostname }) => stripDnsDomain(hostname, names.domain)),
    });
    follow(context, 'the records of Docker networks', () => this.directory.publish());
    // The boot rules do not wait for the plan, because some kernels reject it.
    const protectAtBoot = host.bootProtector.register('Docker networks');
    follow(context, 'the boot rules of Docker networks', () =>
      protectAtBoot({ networks: this.#listLocalSubnets() }),
    ).catchUp();
    this.#isolation = host.reconciler.add<KernelPlan>(scope, {
      name: 'firewall/Docker',
      what: 'the rules that close Docker networks to each other',
      tables: TABLES.dockerNetworks,
      plan: () => ({
        tables: this.#needsTables() ? this.#buildTables() : [],
        isProvisional: this.#isAwaitingPeers,
      }),
    });
    this.#routes = host.reconciler.add<KernelPlan>(scope, {
      name: 'routes/Docker',
      what: "this host's routes to its Docker containers",
      routing: 'containers',
      pace: ROUTES_PACE,
      plan: () => {
        // A peer's underlay address gets no route, so the peers must be known first.
        if (this.#isAwaitingPeers) return null;
        const access = this.#hostAccess.value;
        if (access === null) return {};
        return { routing: host.routes.planContainerRoutes(access.host, access.containers) };
      },
    });
    context.env.health.watch(() => [
      ...this.#explainConflicts(),
      ...this.#explainDuplicates(),
      ...this.#bridgeConflicts.value,
    ]);
    const { state } = this.#isolation;
    this.#hasInheritedTables = state.kind === 'inherited' && state.hasTables;
    this.#provideFacts();
    names?.server.avoid((ip) => {
      const entry = this.directory.findByAddress(ip);
      return entry !== null && (entry.kind === 'automatic' || isIpv6(ip));
    });
  }

  #provideFacts(): void {
    const { directory } = this;
    const { facts, ipam } = this.#context;
    facts.closedNetworks.provide(() => directory.mapClosedNetworks(ipam?.universe));
    facts.dockerClaims.provide(() =>
      [...facts.closedNetworks.value].flatMap(([origin, networks]) =>
        networks.flatMap(({ name: network, subnet, addresses }) =>
          addresses === null ? { origin, network, subnet } : [],
        ),
      ),
    );
    facts.ungrantedContainers.provide(() => directory.listUngranted());
    facts.ownDockerSubjects.provide(() => [...new Set(directory.listOwnSubjects())].sort());
  }

  /** Lists the parts of the allocation range from which closed networks take their addresses. */
  listClosedRanges(): Cidr[] {
    const { ipam, leases } = this.#context;
    const local = leases.list().map((lease) => ({
      kind: getNetworkKind(this.#context, lease),
      subnet: networkOf(lease.cidr),
    }));
    return [...local, ...this.#ipv4Claims].flatMap(({ kind, subnet }) => {
      if (kind === 'open' || ipam === null) return [];
      if (kind === 'explicit')
        return addStandIns({ subnet, range: subnet }, ipam.universe).standIns ?? subnet;
      return { ...subnet, address: toAllocatedAddress(subnet.address, ipam.universe) };
    });
  }

  /** The addresses on closed networks that this host can connect to. */
  get routedAddresses(): string[] {
    const tables = Object.values(lastAppliedPlan(this.#routes.state)?.routing?.routes ?? {});
    return tables.flat().map(({ destination }) => destination.address);
  }

  #listLocalSubnets(): Cidr[] {
    // A stopped container has only a lease, and a network without containers has only an entry.
    const leased = this.#context.leases.list().map(({ cidr }) => cidr);
    const listed = this.#listLocalEntries().map(({ subnet }) => subnet);
    return formatUniqueSubnets([...leased, ...listed])
      .sort()
      .map(parseCidr);
  }

  get #isAwaitingPeers(): boolean {
    return !this.#isUrgent.value && !this.#context.hasWaitedForPeers();
  }

  get #ipv4Claims(): SubnetClaim[] {
    return this.directory.claims.filter(({ subnet }) => !isIpv6(subnet.address));
  }

  get #mayLackClaims(): boolean {
    return this.#hasInheritedTables && !this.#context.isSynced();
  }

  /** A host without closed networks pays nothing for them. */
  #needsTables(): boolean {
    return (
      this.#mayLackClaims ||
      this.directory.claims.some(({ kind }) => kind !== 'open') ||
      this.#context.leases.list().some((lease) => !isOpen(this.#context, lease))
    );
  }

  get needsBridgeCheck(): boolean {
    const mayConflict =
      listWatchedEngines(this.#context).length > 0 && this.#listRemoteClaims().length > 0;
    return mayConflict || this.#bridgeConflicts.value.length > 0;
  }

  /** Lists the networks that have containers on reachable hosts, but none on this one. */
  #listRemoteClaims(): SubnetClaim[] {
    const { localPeer, mesh } = this.#context;
    const used = this.directory.claims.filter(({ isInUse }) => isInUse);
    const own = used.filter(({ origin }) => origin === localPeer).map(({ network }) => network);
    return used.filter(({ origin, network }) => !own.includes(network) && mesh.findPeer(origin));
  }

  /**
   * Reports Compose's bridges that have containers and the name of another host's network. Compose
   * silently moves a project back to bridges if it does not read the override, for example after a
   * deployment has replaced `.env`. Any other bridge was created on purpose. Call this
   * periodically, because the plugin is not notified.
   */
  async checkBridges(): Promise<void> {
    const { engines } = this.#context;
    const used = this.#listRemoteClaims();
    const problems: Problem[] = [];
    for (const socket of used.length > 0 ? await engines.responsiveSockets() : []) {
      for (const { Name, Driver, Labels } of await engines.networks(socket)) {
        const other = used.find(({ network }) => network === Name);
        if (Driver !== 'bridge' || other === undefined) continue;
        if (parseComposeProject(Labels ?? {}) === null) continue;
        if (Object.keys((await engines.network(socket, Name))?.Containers ?? {}).length === 0)
          continue;
        problems.push(
          DOCKER_NETWORK_CONFLICT.create(
            `Docker/${Name}`,
            `the Docker network ${Name} is a local bridge, so its containers cannot reach those on ${this.#describeHost(other.origin)}`,
            "run 'weave compose' in its project's directory, or rename the network if it is unrelated",
          ),
        );
      }
    }
    this.#bridgeConflicts.value = problems;
  }

  /**
   * Returns the subnet for the next container on a network that was created without one.
   * @throws {RequestError} `subnet-unavailable` or `ipam-cancelled`.
   */
  async chooseSubnet(token: string, signal: AbortSignal): Promise<Cidr> {
    const { networks, ipam, host, localPeer, hasWaitedForPeers } = this.#context;
    const found = await networks.identify((_, settings) => settings.token === token);
    if (found === null || ipam === null) throw createNoSubnetError(null);
    const { id, name } = found;
    // Another host may have chosen a subnet already.
    while (networks.get(id)?.subnet === null && !hasWaitedForPeers() && !signal.aborted)
      await delay(SYNC_POLL_MS);
    if (ipam.client.status().entries.length === 0) await ipam.client.prime({ signal });
    const subnet = chooseSubnet(name, {
      localPeer,
      universe: ipam.universe,
      ranges: ipam.client.status().entries,
      claims: this.#ipv4Claims,
      isRouted: host.routes.createOverlapChecker(),
    });
    const settings = networks.get(id);
    if (subnet === null || settings === null) throw createNoSubnetError(name);
    networks.set(id, { ...settings, subnet: formatCidr(subnet) });
    return subnet;
  }

  /**
   * Checks that this host may run a network, that its first container here would not join another
   * network, and that the container's IPv6 address is free.
   * @throws {RequestError} `grant-missing`, `subnets-overlap` or `address-in-use`.
   */
  async assertMayJoin(networkId: string, lease: DockerLease): Promise<void> {
    const { networks, localPeer, members } = this.#context;
    const network = (await networks.identify((id) => id === networkId))?.name;
    const subject = networkSubject(network ?? '');
    if (network && !isOpen(this.#context, lease) && !this.#isGranted(localPeer, subject)) {
      const command = formatGrantCommand(
        members?.hostNames.nameOf(localPeer) ?? formatPeerName(localPeer),
        [subject],
      );
      const text = `this host is a worker, and has no grant for the network ${network}; run '${command}' on an admin, and try again`;
      throw new RequestError('grant-missing', text, 409);
    }
    const rival = this.#findIpv6Rival(lease);
    if (rival !== null) throw new RequestError('address-in-use', rival);
    const { claims } = this.directory;
    const isRunning = claims.some(
      (claim) => claim.origin === localPeer && claim.network === network && claim.isInUse,
    );
    if (network === undefined || isRunning) return;
    const kind = getNetworkKind(this.#context, lease);
    for (const subnet of listSubnets(lease)) {
      const [other] = findOverlapping({ network, kind, subnet }, claims);
      if (other !== undefined)
        throw createSubnetTakenError(subnet, other, this.#describeHost(other.origin));
    }
  }

  /**
   * Describes another container that has a lease's IPv6 address, or returns null. An unreachable
   * host does not count, so that a fixed address can move away from a dead host.
   */
  #findIpv6Rival({ cidr, ipv6 }: DockerLease): string | null {
    if (ipv6 === undefined) return null;
    const { localPeer, mesh, leases, veths } = this.#context;
    const rival = this.directory.listDualStack().find(({ origin, address, ipv6: other }) => {
      if (other?.address !== ipv6.address || address === null) return false;
      if (origin !== localPeer) return mesh.findPeer(origin) !== undefined;
      // After a reboot, a lease may still have the endpoint of a container that no longer runs.
      const endpoint = leases.findByAddress(address)?.endpoint;
      return address !== cidr.address && endpoint != null && veths.exists(endpoint.id);
    });
    return rival === undefined
      ? null
      : `address ${ipv6.address} is already in use on ${this.#describeHost(rival.origin)} by ${rival.names[0] ?? rival.address}`;
  }

  /** Two hosts can fix the same IPv6 address while they cannot reach each other. */
  #explainDuplicates(): Problem[] {
    const entries = this.directory.listDualStack();
    if (new Set(entries.map(({ ipv6 }) => ipv6?.address)).size === entries.length) return [];
    return this.#context.leases.list().flatMap((lease) => {
      const rival = lease.endpoint && this.#findIpv6Rival(lease);
      const name = lease.container?.name ?? lease.cidr.address;
      if (rival === null) return [];
      return DOCKER_NETWORK_CONFLICT.create(
        `Docker/container/${name}`,
        `container ${name} shares its IPv6 address: ${rival}`,
        "stop one of the containers, or give it another 'ipv6_address' (--ip6)",
      );
    });
  }

  /**
   * Waits until the kernel has the rules for every endpoint.
   * @throws {WeaveError} `nft-failed`
   */
  async waitUntilIsolated(): Promise<void> {
    if (!this.#needsTables()) return;
    this.#isUrgent.value = true;
    // The container works without the host's route, whose plan reports its own failure.
    await Promise.all([this.#isolation.commit(), this.#routes.settle().catch(() => {})]);
  }

  #isGranted(host: PeerName, subject: string): boolean {
    const { members, mesh } = this.#context;
    return members?.grants.mayRun(host, subject, mesh.admitsLegacyPeers()) ?? true;
  }

  #listLocalEntries(): NetworkEntry[] {
    const { networks, leases } = this.#context;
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
      return [
        {
          network,
          kind: getNetworkKind(this.#context, lease),
          subnet: networkOf(cidr),
          address: cidr.address,
          ipv6: lease.ipv6,
          containerId,
          names,
        },
      ];
    });
    // Leases change their order on every update.
    const byAddress = (a: NetworkEntry, b: NetworkEntry): number =>
      `${a.address}` < `${b.address}` ? -1 : 1;
    return [...reserved, ...endpoints.sort(byAddress)];
  }

  #buildTables(): NftTableSpec[] {
    const { leases, networks, localPeer } = this.#context;
    // Whether a subnet is blocked does not depend on which hosts are reachable.
    const blocked = findConflicts(this.directory.claims, localPeer, () => false).filter(
      ({ kind }) => kind === 'blocked',
    );
    const ports = leases.list().flatMap((lease) => {
      const { cidr, ipv6, endpoint } = lease;
      if (endpoint === null) return [];
      const network = networks.get(endpoint.network)?.name ?? null;
      const isBlocked = blocked.some(
        ({ local }) =>
          local.network === network &&
          listSubnets(lease).some(({ address }) => address === local.subnet.address),
      );
      const name = getEndpointHostVethName(endpoint.id);
      const kind = getNetworkKind(this.#context, lease);
      return [{ name, network, kind, cidr, ipv6, isBlocked }];
    });
    const access = this.#hostAccess.value;
    return [
      buildIsolationTable(ports, this.directory.claims, access, this.#mayLackClaims),
      buildHostAccessTable(access),
    ];
  }

  /** Returns null if the host has no overlay address, or is already in every container's subnet. */
  #findHostAccess(): HostAccess | null {
    if (HAS_ZERO_BROADCAST) return null;
    const { hostDeps, config, leases } = this.#context;
    const closed = leases
      .list()
      .filter((lease) => lease.endpoint !== null && !isOpen(this.#context, lease));
    if (closed.length === 0) return null;
    const addresses = hostDeps.ip.link(hostDeps.netns.host, config.bridge)?.addresses ?? [];
    // The kernel chooses the first address as the source.
    const host = addresses.find(({ address }) => !isIpv6(address))?.address;
    const containers = closed
      .filter(({ cidr }) => !addresses.some(({ address }) => cidrContains(cidr, address)))
      .map(({ cidr }) => cidr.address)
      .sort();
    return host === undefined || containers.length === 0 ? null : { host, containers };
  }

  #explainConflicts(): Problem[] {
    const { leases, networks, localPeer, mesh } = this.#context;
    const isReachable = (host: PeerName): boolean => mesh.findPeer(host) !== undefined;
    return findConflicts(this.directory.claims, localPeer, isReachable).map((conflict) => {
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
    return (
      this.#context.mesh.findPeer(host)?.nickname ?? `the unreachable host ${formatPeerName(host)}`
    );
  }
}
