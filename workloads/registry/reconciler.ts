/**
 * Reconciles each workload's gateways, DNS server and IPv6 addresses with the desired
 * configuration. That configuration is derived from the registry and the host's current state, so
 * existing workloads end up configured in the same way as new workloads.
 *
 *    registry, ports, host addresses, DNS server ──> diff ──> routes, /etc/netns/NAME/resolv.conf
 */

import { isDeepStrictEqual } from 'node:util';
import {
  hasFlapped,
  type PortHistory,
  readPortHistories,
} from '../../host/linux/carrier-changes.ts';
import { WORKLOAD_INTERFACE_NAME } from '../../host/linux/interface-names.ts';
import type { AttachedWorkload } from '../../host/linux/link-state.ts';
import { CNI_ATTACHMENT_ID_PREFIX } from '../../lib/api/cni-endpoint.ts';
import { isContainerId } from '../../lib/core/containers.ts';
import { errorCode, errorText } from '../../lib/core/errors.ts';
import { derive, type Fact } from '../../lib/core/facts.ts';
import type { Follower } from '../../lib/core/io/follower.ts';
import {
  findWritableHostRoot,
  type ResolvConfSettings,
  writeNetnsResolvConf,
} from '../../lib/core/io/netns-resolv-conf.ts';
import {
  type Cidr,
  cidrContains,
  formatCidr,
  networkOf,
  parseCidr,
  parseIp,
} from '../../lib/core/ip.ts';
import { fixByCommand, type Problem } from '../../lib/core/problem.ts';
import { sh } from '../../lib/core/shell.ts';
import { NO_HOST_ADDRESS } from '../problems.ts';
import {
  computeDesiredNetworkConfig,
  DEFAULT_ROUTES,
  type HostGatewayState,
  type WorkloadNetworkConfig,
} from './desired-network-config.ts';
import type { RegistryContext } from './registry-runner.ts';
import { MULTICAST_ROUTE } from './workload-connector.ts';
import { openTargetNetns } from './workload-interface-manager.ts';
import type { StoredWorkload } from './workload-registry.ts';

type ReconcilerContext = RegistryContext & Pick<HostGatewayState, 'resolverForGateway'>;

interface DesiredState {
  readonly entry: StoredWorkload;
  readonly wanted: WorkloadNetworkConfig;
  readonly port: PortHistory;
  readonly tracked: TrackedWorkload;
}

interface TrackedWorkload {
  /** The desired configuration, which is computed again only if the entry or the host changes. */
  readonly wanted: Fact<WorkloadNetworkConfig>;
  applied: DesiredState | null;
}

export class WorkloadReconciler {
  readonly #context: ReconcilerContext;
  readonly #host = derive(() => this.#hostGatewayState());
  #follower: Follower | null = null;
  /** The attached workloads by ID. The size is limited by the number of workloads. */
  readonly #tracked = new Map<string, TrackedWorkload>();
  /** The desired configuration of each workload, as of the last reconciliation. */
  #desired: readonly DesiredState[] = [];
  /** The indexes of the ports that an earlier router may have configured. */
  #inheritedPorts: ReadonlySet<number> | null = null;
  /** The workloads that used this host as their gateway at the last run, or before the start. */
  #gatewayUsers: ReadonlySet<string>;

  constructor(context: ReconcilerContext) {
    this.#context = context;
    this.#gatewayUsers = listGatewayUsers(context.workloadStore.loaded.workloads);
    context.env.health.watch(() => this.findMissingGateway());
  }

  /** Starts to follow the workloads. Call this once the DNS server is listening. Idempotent. */
  start(): Follower {
    const { env, scope } = this.#context;
    if (this.#follower !== null) return this.#follower;
    const follower = env.scheduler.follow('the settings of workloads', () => this.#reconcile());
    scope.add('settings of workloads', () => follower.stop());
    this.#follower = follower;
    return follower;
  }

  /** Waits for the changes so far. A workload that cannot be configured only causes a warning. */
  async settle(): Promise<void> {
    try {
      await this.start().settle();
    } catch (error) {
      if (!(error instanceof AggregateError)) throw error;
    }
  }

  /**
   * Returns the address of this host that the workload can use as its gateway, or null if the host
   * has no address in the workload's subnet.
   */
  gatewayOf(id: string): string | null {
    const { registry } = this.#context.workloads;
    const entry = registry.find(id);
    if (entry === null || !registry.isAttached(id)) return null;
    const state = this.#hostGatewayState();
    const { routes } = this.#wantedFor({ ...entry, routes: DEFAULT_ROUTES }, state);
    return routes.flatMap(({ gateway }) => gateway ?? [])[0] ?? null;
  }

  /**
   * Returns the gateway and DNS settings to offer to a VM with this address. A host that does not
   * forward is not offered as a gateway, because that route could displace one on another NIC.
   */
  leaseSettingsFor(cidr: Cidr): WorkloadNetworkConfig {
    const wanted = computeDesiredNetworkConfig(
      { routes: DEFAULT_ROUTES },
      [cidr],
      this.#hostGatewayState(),
    );
    return this.#context.host.forwardsIpv4 ? wanted : { ...wanted, routes: [] };
  }

  /** Returns the same settings once this host is ready to be the VM's gateway. */
  async prepareLease(cidr: Cidr): Promise<WorkloadNetworkConfig> {
    const wanted = this.leaseSettingsFor(cidr);
    await this.#promoteGateways([{ wanted }]);
    return wanted;
  }

  /** @throws {AggregateError} After it has tried every workload, if one has failed. */
  async #reconcile(): Promise<void> {
    const { workloads, host } = this.#context;
    const entries = workloads.registry.attachedWorkloads();
    this.#removeUnusedResolvers(entries);
    this.#desired = this.#listDesired(entries);
    await this.#promoteGateways(this.#desired);
    const due = this.#desired.filter((desired) => this.#isDue(desired));
    const ports = new Set(due.flatMap(({ entry, port }) => (isNamespace(entry) ? [] : port.index)));
    const places = ports.size === 0 ? [] : await host.attachments(({ index }) => ports.has(index));
    const failures: string[] = [];
    for (const desired of due) {
      const { entry, wanted } = desired;
      try {
        await this.#apply(desired, places);
        desired.tracked.applied = desired;
        if (entry.routes.length > 0) workloads.setRoutes(entry.id, wanted.routes);
      } catch (error) {
        failures.push(`${displayName(entry)}: ${errorText(error)}`);
      }
    }
    if (failures.length > 0) throw new AggregateError(failures, failures.join('; '));
  }

  #listDesired(entries: readonly StoredWorkload[]): DesiredState[] {
    const { workloads, hostDeps } = this.#context;
    this.#inheritedPorts ??= new Set(workloads.bridgePorts.value);
    const ports = readPortHistories(hostDeps.monitor);
    const desired: DesiredState[] = [];
    for (const entry of entries) {
      const tracked = this.#tracked.get(entry.id) ?? this.#track(entry);
      // A workload without its port is exiting, or is being detached.
      const port = ports.get(entry.port ?? '');
      if (port !== undefined) desired.push({ entry, port, tracked, wanted: tracked.wanted.value });
    }
    if (this.#tracked.size > entries.length) {
      const ids = new Set(entries.map(({ id }) => id));
      for (const id of this.#tracked.keys()) if (!ids.has(id)) this.#tracked.delete(id);
    }
    return desired;
  }

  #track(entry: StoredWorkload): TrackedWorkload {
    const { registry } = this.#context.workloads;
    const wanted = derive(() =>
      this.#wantedFor(registry.find(entry.id) ?? entry, this.#host.value),
    );
    return this.#tracked.getOrInsert(entry.id, { wanted, applied: null });
  }

  #isDue({ entry, wanted, port, tracked: { applied } }: DesiredState): boolean {
    const isApplied =
      applied?.wanted === wanted &&
      applied.port.index === port.index &&
      applied.port.carrierChanges === port.carrierChanges;
    if (isApplied || (entry.spec === null && entry.routes.length === 0)) return false;
    // An attach has configured everything but a resolv.conf, and finding a container is slow.
    return (
      this.#inheritedPorts?.has(port.index) ||
      hasFlapped(port.carrierChanges) ||
      (isNamespace(entry) && entry.routes.length > 0) ||
      !isDeepStrictEqual(entry.routes, wanted.routes)
    );
  }

  /** Keeps a later namespace with the same name from inheriting a resolv.conf. */
  #removeUnusedResolvers(attached: readonly StoredWorkload[]): void {
    const users = listGatewayUsers(attached);
    for (const id of this.#gatewayUsers) if (!users.has(id)) this.#setResolver(id, null);
    this.#gatewayUsers = users;
  }

  /** Writes or removes a named namespace's resolv.conf. Returns an error message, or null. */
  #setResolver(name: string, resolver: ResolvConfSettings | null): string | null {
    return writeNetnsResolvConf(
      name,
      resolver,
      this.#context.config.hostRoot || findWritableHostRoot(),
    );
  }

  #wantedFor(entry: StoredWorkload, state: HostGatewayState): WorkloadNetworkConfig {
    const cidrs = this.#context.hostDeps.ipv6Mapping.withDerived(
      (entry.spec?.cidrs ?? []).map(parseCidr),
    );
    // For pods, always assume that IPv6 forwarding is enabled. A pod's routes were reported to the
    // container runtime, so they must not be removed if forwarding is disabled later.
    const forwardsIpv6 = state.forwardsIpv6 || entry.id.startsWith(CNI_ATTACHMENT_ID_PREFIX);
    return computeDesiredNetworkConfig(entry, cidrs, { ...state, forwardsIpv6 });
  }

  #hostGatewayState(): HostGatewayState {
    const { host, hostDeps, resolverForGateway } = this.#context;
    return {
      addresses: host
        .exposures()
        .flatMap(({ cidr }) => hostDeps.ipv6Mapping.withDerived([parseCidr(cidr)])),
      forwardsIpv6: host.ipv6Forwarding.isEnabled,
      resolverForGateway,
    };
  }

  /**
   * Enables masquerading on each automatically assigned host address that a workload uses as its
   * gateway. Workloads need masquerading to reach external networks. The address is then no longer
   * marked as automatic.
   */
  async #promoteGateways(all: readonly Pick<DesiredState, 'wanted'>[]): Promise<void> {
    const { host, hostDeps } = this.#context;
    const isUsed = ({ address }: Cidr): boolean =>
      all.some(({ wanted }) => wanted.routes.some(({ gateway }) => gateway === address));
    for (const { cidr, automatic } of host.exposures()) {
      if (!automatic || !hostDeps.ipv6Mapping.withDerived([parseCidr(cidr)]).some(isUsed)) continue;
      await host.expose(cidr, { masquerade: true }).catch((error: unknown) => {
        // The host already warns about an address that it withholds because of a conflict.
        if (errorCode(error) !== 'network-taken') throw error;
      });
    }
  }

  async #apply(
    { entry, wanted, port: { carrierChanges } }: DesiredState,
    attachments: readonly AttachedWorkload[],
  ): Promise<void> {
    const { hostDeps, connector } = this.#context;
    const { id, port, spec, routes } = entry;
    const place = attachments.find(({ portName }) => portName === port);
    if (place === undefined && !isNamespace(entry)) return;
    const { interfaceName: dev = WORKLOAD_INTERFACE_NAME, netnsPath = id } = place ?? {};
    using netns = await openTargetNetns(netnsPath, hostDeps);
    const isPod = id.startsWith(CNI_ATTACHMENT_ID_PREFIX);
    const found = connector.find(netns, dev, isPod ? id : '');
    if (found?.port.name !== port) return;
    // Leave a link that the workload has set down. It is configured when it comes up again.
    if (!found.link.up) return;
    // Update the workload's IPv6 addresses, unless it is a pod or a container on a Docker
    // network. A pod's addresses cannot change, and Docker manages the addresses on its networks.
    if (!isPod && spec !== null) {
      await connector.syncDerivedIpv6(netns, found, spec.cidrs.map(parseCidr));
    }
    if (spec?.multicastRoute) connector.addRoutes(netns, dev, [MULTICAST_ROUTE]);
    connector.moveRoutes(netns, dev, routes, wanted.routes);
    // Without a flap, a missing route was removed on purpose, such as by a chained CNI plugin.
    if (hasFlapped(carrierChanges)) {
      const staticRoutes = (spec?.staticRoutes ?? []).map(({ destination, gateway }) => ({
        destination: parseCidr(destination),
        gateway: gateway === null ? null : parseIp(gateway),
      }));
      connector.addRoutes(netns, dev, staticRoutes);
    }
    const failure = routes.length > 0 ? this.#setResolver(id, wanted.resolver) : null;
    if (failure !== null) throw new Error(failure);
  }

  /** Returns the problem of the workloads that are left without a gateway, or null. */
  findMissingGateway(): Problem | null {
    const { ipam } = this.#context.config;
    const isInRange = ({ spec }: StoredWorkload): boolean =>
      (spec?.cidrs ?? []).some(
        (cidr) => ipam && cidrContains(ipam.universe, parseCidr(cidr).address),
      );
    const cut = this.#desired.filter(
      ({ entry, wanted: { routes } }) =>
        routes.length > 0 && routes.every(({ gateway }) => gateway === null) && isInRange(entry),
    );
    const [first, ...others] = cut.map(({ entry }) => entry);
    if (first === undefined) return null;
    const workloadName =
      others.length === 0 ? displayName(first) : `${displayName(first)} and ${others.length} more`;
    return describeMissingGateway(workloadName, first.spec?.cidrs ?? []);
  }
}

/**
 * Returns the warning for a workload that has no gateway. The warning names the subnet of the
 * workload's first address.
 */
export function describeMissingGateway(workloadName: string, [first]: readonly string[]): Problem {
  const network = first === undefined ? null : formatCidr(networkOf(parseCidr(first)));
  const command =
    network === null ? 'weave expose --closed' : sh`weave expose --closed net:${network}`;
  return NO_HOST_ADDRESS.create(
    'workloads',
    `${workloadName}: no default route or DNS server, because this host has no address in ${network ?? 'its subnet'}`,
    fixByCommand(command, `to add one, run '${command}'`),
  );
}

const listGatewayUsers = (workloads: readonly StoredWorkload[]): Set<string> =>
  new Set(workloads.filter(({ routes }) => routes.length > 0).map(({ id }) => id));

const displayName = ({ id }: StoredWorkload): string => id.slice(0, 64);

/** Returns whether the workload is a plain network namespace, identified by name, path or PID. */
const isNamespace = ({ id }: StoredWorkload): boolean =>
  !isContainerId(id) && !id.startsWith(CNI_ATTACHMENT_ID_PREFIX);
