/**
 * Reconciles each workload's gateways, DNS server and IPv6 addresses with the desired
 * configuration. That configuration is derived from the registry and the host's current state, so
 * existing workloads end up configured in the same way as new workloads.
 *
 *    attach, expose, hide, 5 s timer ──> diff ──> routes, /etc/netns/NAME/resolv.conf
 */

import { hasFlapped, readPortHistories } from '../../host/linux/carrier-changes.ts';
import { WORKLOAD_INTERFACE_NAME } from '../../host/linux/interface-names.ts';
import type { AttachedWorkload } from '../../host/linux/link-state.ts';
import { CNI_ATTACHMENT_ID_PREFIX } from '../../lib/api/cni-endpoint.ts';
import { isContainerId } from '../../lib/core/containers.ts';
import { errorCode, errorText } from '../../lib/core/errors.ts';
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
import { OPERATION_FAILED } from '../../lib/core/problems.ts';
import { SerialQueue } from '../../lib/core/promises.ts';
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
  readonly carrierChanges: number | null;
  /** What `wanted` and `key` were computed from. */
  readonly inputs: string;
  /**
   * The desired configuration and the port's identity and carrier changes, serialised as JSON. A
   * workload is skipped if this string has not changed since the workload was last configured.
   */
  readonly key: string;
}

export class WorkloadReconciler {
  readonly #context: ReconcilerContext;
  readonly #queue = new SerialQueue();
  /**
   * The configuration that was last applied to each workload, serialised as JSON and keyed by
   * workload ID. The size is limited by the number of workloads.
   */
  #appliedKeys = new Map<string, string>();

  /** The desired configuration of each workload, as of the last reconciliation. */
  #desired: readonly DesiredState[] = [];

  /**
   * The errors of the last reconciliation, by workload ID. The size is limited by the number of
   * workloads.
   */
  #failures = new Map<string, { readonly reason: string; readonly isRepeated: boolean }>();

  /** The workloads that used this host as their gateway at the last check, or before the start. */
  #gatewayUsers: ReadonlySet<string>;

  constructor(context: ReconcilerContext) {
    this.#context = context;
    this.#gatewayUsers = listGatewayUsers(context.workloadStore.loaded.workloads);
    context.env.health.watch(() => this.#findMissingGateway());
    context.env.health.watch(() =>
      this.#desired.flatMap(({ entry }) => this.#explainFailure(entry)),
    );
  }

  #explainFailure(entry: StoredWorkload): Problem | [] {
    const failure = this.#failures.get(entry.id);
    // A single failure may just mean that the workload is exiting.
    if (!failure?.isRepeated) return [];
    const text = `${displayName(entry)}: failed to set the gateway and DNS server: ${failure.reason}`;
    return OPERATION_FAILED.create(`workloads/gateway/${entry.id}`, text);
  }

  /**
   * Updates the routes, DNS settings and IPv6 addresses of all workloads. Call this every few
   * seconds, and after a workload's or the host's addresses change. Returns the problem of the
   * workloads that are left without a gateway, or null if there are none.
   */
  async check(): Promise<Problem | null> {
    return await this.#queue.run('', () => this.#check());
  }

  /**
   * Returns the address of this host that the workload can use as its gateway, or null if the host
   * has no address in the workload's subnet.
   */
  gatewayOf(id: string): string | null {
    const entry = this.#context.workloads.registry
      .attachedWorkloads()
      .find((workload) => workload.id === id);
    if (entry === undefined) return null;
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

  async #check(): Promise<Problem | null> {
    const { workloads, host } = this.#context;
    const all = this.#listDesired();
    this.#desired = all;
    this.#removeUnusedResolvers(all.map(({ entry }) => entry));
    const due = all.filter(({ entry, key }) => this.#appliedKeys.get(entry.id) !== key);
    this.#appliedKeys = new Map(all.map(({ entry, key }) => [entry.id, key]));
    for (const { entry } of due) this.#appliedKeys.delete(entry.id);
    await this.#promoteGateways(all);
    const failures = new Map<string, { reason: string; isRepeated: boolean }>();
    let attachments: readonly AttachedWorkload[] | null = null;
    for (const desired of due) {
      const { entry, wanted, key } = desired;
      try {
        if (!isNamespace(entry)) attachments ??= await host.attachments();
        await this.#apply(desired, attachments ?? []);
        this.#appliedKeys.set(entry.id, key);
        if (entry.routes.length > 0) workloads.setRoutes(entry.id, wanted.routes);
      } catch (error) {
        const isRepeated = this.#failures.has(entry.id);
        failures.set(entry.id, { reason: errorText(error), isRepeated });
      }
    }
    this.#failures = failures;
    return this.#findMissingGateway();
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

  /** Computes the desired state of the workloads whose inputs have changed, and keeps the rest. */
  #listDesired(): DesiredState[] {
    const entries = this.#context.workloads.registry.attachedWorkloads();
    if (entries.length === 0) return [];
    const state = this.#hostGatewayState();
    const resolvers = state.addresses.map(({ address }) => state.resolverForGateway(address));
    const hostInputs = JSON.stringify([state, resolvers]);
    const ports = readPortHistories(this.#context.hostDeps.monitor);
    const known = new Map(this.#desired.map((desired) => [desired.entry.id, desired]));
    return entries.map((entry) => {
      const { index = null, carrierChanges = null } = ports.get(entry.port ?? '') ?? {};
      const own = JSON.stringify([
        entry.port,
        index,
        carrierChanges,
        entry.spec?.cidrs,
        entry.routes,
      ]);
      const inputs = `${own}${hostInputs}`;
      const before = known.get(entry.id);
      if (before?.inputs === inputs) return { ...before, entry };
      const wanted = this.#wantedFor(entry, state);
      const key = JSON.stringify([entry.port, index, carrierChanges, wanted]);
      return { entry, wanted, carrierChanges, inputs, key };
    });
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
      addresses: host.exposedCidrs().flatMap((cidr) => hostDeps.ipv6Mapping.withDerived([cidr])),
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
    const used = new Set(all.flatMap(({ wanted }) => wanted.routes.map(({ gateway }) => gateway)));
    for (const { cidr, automatic } of host.exposures()) {
      const isUsed = hostDeps.ipv6Mapping
        .withDerived([parseCidr(cidr)])
        .some(({ address }) => used.has(address));
      if (!automatic || !isUsed) continue;
      await host.expose(cidr, { masquerade: true }).catch((error: unknown) => {
        // The host already warns about an address that it withholds because of a conflict.
        if (errorCode(error) !== 'network-taken') throw error;
      });
    }
  }

  async #apply(
    { entry, wanted, carrierChanges }: DesiredState,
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

  #findMissingGateway(): Problem | null {
    const { ipam } = this.#context.config;
    const isInRange = ({ spec }: StoredWorkload): boolean =>
      (spec?.cidrs ?? []).some(
        (cidr) => ipam && cidrContains(ipam.universe, parseCidr(cidr).address),
      );
    const cut = this.#desired.filter(
      ({ entry, wanted: { routes } }) =>
        isInRange(entry) && routes.length > 0 && routes.every(({ gateway }) => gateway === null),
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
