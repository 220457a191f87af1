/**
 * The entry point of workload support: the registry of workloads, their addresses and DNS names,
 * virtual machines, and the commands that attach workloads and expose the host.
 *
 * `startWorkloads` restores addresses and names before the mesh connects, and `serve` starts the
 * background work once the API is ready. `startRenumbering` comes last, because it needs Docker,
 * which in turn needs `serve` to reattach containers.
 */

import type { MeshContext } from '../host/context.ts';
import type { Cidr } from '../lib/core/ip.ts';
import { AddressService } from './addresses/address-service.ts';
import { ArpAddressProber } from './addresses/arp-address-prober.ts';
import { registerIpamMetrics } from './addresses/ipam-report.ts';
import type { IpamConfig } from './addresses/options.ts';
import { AttachService } from './attach-service.ts';
import { ContainerDirectory } from './containers/container-directory.ts';
import { LocalContainerTracker } from './containers/local-container-tracker.ts';
import { registerContainerMetrics } from './containers/metrics.ts';
import { HostAddressAssigner } from './host-address-assigner.ts';
import { createVmCheckRoute, createWorkloadApiRoutes } from './http-routes.ts';
import { registerDnsMetrics } from './names/dns-report.ts';
import type { WorkloadRules } from './names/name-service.ts';
import type { DnsConfig } from './names/options.ts';
import type { WorkloadsConfig } from './options.ts';
import { inspectContainer } from './registry/container-inspector.ts';
import { trackLostSettings, WorkloadRegistryRunner } from './registry/registry-runner.ts';
import { WorkloadConnector } from './registry/workload-connector.ts';
import { WorkloadInterfaceManager } from './registry/workload-interface-manager.ts';
import { WorkloadStore, type WorkloadStoreSectionSpec } from './registry/workload-store.ts';
import type { WorkloadsState } from './state.ts';
import { DhcpService } from './vms/dhcp-service.ts';
import {
  answerOversizedPackets,
  type BridgeLoopListener,
  watchForBridgeLoops,
} from './vms/external-ports.ts';
import { checkVmPorts } from './vms/vm-port-check.ts';
import { VmService } from './vms/vm-service.ts';
import { buildWorkloadsReport } from './workloads-report.ts';

export { checkRangeOverlap, resolveAllocationRange } from './addresses/allocation-range.ts';
export { IpamFileStore } from './addresses/ipam-store.ts';
export { createContainerEngines } from './registry/container-inspector.ts';
export { startRenumbering } from './workload-renumberer.ts';

interface Config extends WorkloadsConfig {
  /** The configuration of the allocator, or null if it is disabled. */
  readonly ipam: IpamConfig | null;
  /** The configuration of the name service, or null if it is disabled. */
  readonly dns: DnsConfig | null;
}

interface OtherFeatures {
  /** The sections of `workloads.json` that belong to other features. */
  readonly sections: readonly WorkloadStoreSectionSpec[];
  readonly rules: WorkloadRules;
}

/**
 * Loads the name service's module, unless DNS is disabled. An upgrade does this in advance, so that
 * it does not prolong the pause in traffic.
 */
export const preloadWorkloadModules = async ({ dns }: Config) =>
  dns && (await import('./names/name-service.ts'));

export async function startWorkloads(
  meshContext: MeshContext<Config, WorkloadsState>,
  { sections, rules }: OtherFeatures,
) {
  const { config, env, scope, localPeer, host, hostDeps } = meshContext;
  const { bridge, dbPrefix, dns } = config;

  // Interfaces, and the registry of the workloads that have them.
  const connector = new WorkloadConnector(bridge, {
    ...hostDeps,
    portSecurity: host.portSecurity,
    beforePortOpens: () => host.filterAttachedContainers(),
  });
  const interfaceManager = new WorkloadInterfaceManager(connector, hostDeps);
  const workloadStore = new WorkloadStore({ dbPrefix, localPeer, sections }, env);
  scope.add('workload store', () => workloadStore.close());
  const interfaces = { connector, interfaceManager, workloadStore };
  const workloads = new WorkloadRegistryRunner({ ...meshContext, ...interfaces });
  const arpProber = new ArpAddressProber(meshContext);
  const base = { ...meshContext, ...interfaces, workloads, arpProber };

  // Addresses.
  const ipam = config.ipam && new AddressService(base, config.ipam);
  if (ipam === null) workloads.begin();
  else await ipam.start();

  // Containers. Their health is published before their names are restored.
  const nameModule = await preloadWorkloadModules(config);
  const nameRegistry = dns && (nameModule?.createNameRegistry(base, dns) ?? null);
  const containers = new ContainerDirectory(base);
  const localContainers = new LocalContainerTracker({
    ...base,
    containers,
    nameLabel: dns?.naming.label ?? null,
    nameTable: nameRegistry?.table,
    inspect: (id) => inspectContainer(config.engineSockets, id),
  });
  workloads.subscribe(localContainers);
  localContainers.start();

  // Names. `weave reset` stops this scope early.
  const tracking = scope.createChild('workload names and tracking');
  const naming = { ...base, scope: tracking, ipam, containers, localContainers };
  const names =
    dns &&
    nameModule &&
    nameRegistry &&
    new nameModule.NameService({ ...naming, dns, nameRegistry }, base.authority && rules);
  await names?.start();
  const vms = ipam && new VmService({ ...base, ipam, names });
  const dnsListening = names?.server.start();
  // The caller awaits this promise only later. Attach an empty handler now, so that Node.js does
  // not report an early failure as an unhandled rejection.
  dnsListening?.catch(() => {});

  // The services above have subscribed to the registry, so it may now emit events.
  workloads.start(tracking);
  const listLostSettings = trackLostSettings(base);

  // Attaching, and the services that do it automatically.
  const attachments = new AttachService({ ...base, ipam, names, vms });
  const { reconciler } = attachments;
  const services = {
    ...interfaces,
    workloads,
    arpProber,
    ipam,
    containers,
    localContainers,
    names,
    vms,
    attachments,
  };
  const context = { ...meshContext, ...services };
  const hostAddress =
    ipam && config.exposesItself ? new HostAddressAssigner({ ...context, ipam }) : null;
  const dhcp =
    ipam && vms && config.answersDhcp
      ? new DhcpService({ ...context, ipam, vms, rules, reconciler })
      : null;

  context.register({
    routes: [
      ...createWorkloadApiRoutes(context),
      createVmCheckRoute(async () => (vms === null ? [] : checkVmPorts({ ...context, vms, dhcp }))),
    ],
    registerMetrics: (metrics) => {
      if (ipam !== null) registerIpamMetrics(metrics);
      registerContainerMetrics(metrics);
      registerDnsMetrics(metrics);
      if (names !== null) metrics.registry.registerMetric(names.server.queryDurations);
    },
    report: () => buildWorkloadsReport(context, hostAddress, dhcp),
  });

  return {
    ...services,
    /** Resolves when the DNS server is listening. The caller must await it. */
    dnsListening,

    /** Returns whether a workload is missing from the saved state, or has an ambiguous label. */
    hasUnknownNames: (id: string) =>
      listLostSettings().includes(id) || localContainers.isAmbiguous(id),

    /** @param previousRange The allocation range before the router restarted. */
    async serve(previousRange: Cidr | null, loops: BridgeLoopListener): Promise<void> {
      if (names !== null)
        scope.add(
          'DNS problems',
          env.health.watch(() => names.listProblems()),
        );
      reconciler.start();
      watchForBridgeLoops(context, loops);
      answerOversizedPackets(context);
      await attachments.removeOutdatedExposures(previousRange);
      hostAddress?.start();
      workloads.setActionHandlers({
        attach: (id, cidrs, spec) => attachments.reattach(id, cidrs, spec),
      });
      dhcp?.start();
    },

    /** Stops assigning an overlay address to this host. This is the first step of `weave reset`. */
    stopExposing: () => hostAddress?.stop(),

    /**
     * Stops the registry and the name service. Call this before `weave reset` removes the
     * interfaces, or the registry would conclude that the workloads have exited.
     */
    async discard(): Promise<void> {
      names?.hostResolver.withdraw();
      await tracking.stop();
    },
  };
}
