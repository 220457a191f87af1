/**
 * The entry point of workload support: the registry of workloads, their addresses and DNS names,
 * virtual machines, and the commands that attach workloads and expose the host.
 *
 * The router starts this feature by calling the following functions in order:
 *
 *   resolveAllocationRange  before anything reads the allocation range
 *   preloadWorkloadModules  before an upgrade interrupts traffic
 *   startWorkloads          before the mesh connects; restores addresses and DNS names
 *   watch                   after the firewall rules have been applied
 *   serve                   after the control API has started listening
 *   finishStart             after the Docker and CNI services have started
 */

import type { HostNetwork } from '../host/host-network.js';
import type { HostDeps } from '../host/linux/host-deps.js';
import type { RouterFeature } from '../lib/api/router-feature.js';
import type { Env } from '../lib/core/env.js';
import { type Cidr, parseCidr } from '../lib/core/ip.js';
import type { PeerName } from '../lib/core/peer-name.js';
import type { Scope } from '../lib/core/scope.js';
import type { StoredState } from '../lib/core/stored-state.js';
import type { MeshRunner } from '../mesh/io/mesh-runner.js';
import type { NetworkMembership } from '../mesh/members/network-membership.js';
import type { Mesh } from '../mesh/mesh.js';
import { listActiveRemoteAddresses } from './addresses/active-remote-addresses.js';
import { AddressService, type AddressServiceDeps } from './addresses/address-service.js';
import { ArpAddressProber } from './addresses/arp-address-prober.js';
import { HostAddressAssigner } from './addresses/host-address-assigner.js';
import { registerIpamMetrics } from './addresses/ipam-metrics.js';
import type { IpamConfig } from './addresses/options.js';
import { resolveEffectiveIpamConfig } from './addresses/stored-range.js';
import {
  WorkloadRenumberer,
  type WorkloadRenumbererDeps,
} from './addresses/workload-renumberer.js';
import {
  AttachService,
  type AttachServiceConfig,
  type StoredHostOverlayAddresses,
} from './attach-service.js';
import {
  ContainerDirectory,
  type ContainerDirectoryDeps,
} from './containers/container-directory.js';
import { LocalContainerTracker } from './containers/local-container-tracker.js';
import { registerContainerMetrics } from './containers/metrics.js';
import type { WorkloadParts } from './context.js';
import { createVmCheckRoute, createWorkloadApiRoutes } from './http-routes.js';
import { registerDnsMetrics } from './names/dns-metrics.js';
import { findEtcHostsRoot, isInHostNetns } from './names/hosts-file.js';
import type { NameService, NameServiceDeps } from './names/name-service.js';
import type { DnsConfig } from './names/options.js';
import { inspectContainer } from './registry/container-inspector.js';
import { describeLostSettings, trackLostSettings } from './registry/lost-settings.js';
import { WorkloadRegistryRunner } from './registry/registry-runner.js';
import { WorkloadConnector } from './registry/workload-connector.js';
import { WorkloadInterfaceManager } from './registry/workload-interface-manager.js';
import { WorkloadStore, type WorkloadStoreSectionSpec } from './registry/workload-store.js';
import { targetNetnsExists } from './registry/workload-target.js';
import type { StoredIpamRangeState } from './state.js';
import { answerOversizedPackets } from './vms/answer-oversized-packets.js';
import { type BridgeLoopListener, watchForBridgeLoops } from './vms/bridge-loop-watch.js';
import { DhcpService } from './vms/dhcp-service.js';
import { checkVmPorts, findVmPortProblems } from './vms/vm-port-check.js';
import { VmService } from './vms/vm-service.js';
import { buildWorkloadsReport, describeHostAddress } from './workloads-report.js';

// The router needs these exports to set up the host, before this feature starts.
export { IpamFileStore } from './addresses/ipam-store.js';
export { checkRangeOverlap } from './addresses/range-overlap-check.js';
export { createContainerEngines } from './registry/container-engines.js';
export type { AddressService, ArpAddressProber };

export interface WorkloadsConfig extends AttachServiceConfig {
  readonly bridge: string;
  readonly dockerBridges: readonly string[];
  readonly dbPrefix: string;
  readonly nickname: string;
  readonly noMasqLocal: boolean;
  readonly answersDhcp: boolean;
  /** The configuration of the name service, or null if it is disabled. */
  readonly dns: DnsConfig | null;
}

export interface WorkloadsDeps {
  readonly env: Env;
  /** The peer name of this host. */
  readonly name: PeerName;
  readonly host: HostNetwork;
  readonly hostDeps: HostDeps;
  readonly peering: {
    readonly mesh: Mesh;
    readonly runner: Pick<MeshRunner, 'status'>;
    /** The configured peers whose host names have not been resolved yet. */
    readonly hostnameResolver: { readonly texts: readonly string[] };
    readonly hasStoredPeers: boolean;
    targetCount(): number;
  };
  readonly watchHost: ContainerDirectoryDeps['watchHost'];
  /** The members of the network, or null if it has no password. */
  readonly members: NetworkMembership | null;
  readonly store: StoredState<StoredIpamRangeState & StoredHostOverlayAddresses>;
  /** The sections of `workloads.json` that belong to other features. */
  readonly sections: readonly WorkloadStoreSectionSpec[];
  /**
   * The router's shutdown sequence. Each component adds its stop function when it starts, so that
   * components are stopped in reverse start order.
   */
  readonly scope: Pick<Scope, 'add'>;
}

/**
 * The Docker, CNI and access rule services that `finishStart` needs. They are passed separately
 * because they start after `startWorkloads` has run.
 */
interface LaterFeatures extends Pick<WorkloadRenumbererDeps, 'docker' | 'cni'> {
  readonly rules: { admitWorkload(id: string): Promise<void> };
}

export interface WorkloadsFeature extends RouterFeature, WorkloadParts {
  /** Returns whether a workload is missing from the saved state, or has an ambiguous label. */
  hasUnknownNames(id: string): boolean;
  /**
   * Starts the periodic tasks: checking the workloads' gateways, detecting bridge loops, and
   * answering oversized packets from VMs.
   */
  startWatching(loops: BridgeLoopListener): void;
  /**
   * Starts assigning an overlay address to this host, and starts reattaching containers when they
   * restart.
   * @param previousRange The allocation range before the router restarted, from
   *   `resolveAllocationRange`.
   */
  serve(previousRange: Cidr | null): Promise<void>;
  /**
   * Starts the DHCP server, and starts giving new addresses to workloads whose addresses conflict
   * with other hosts.
   */
  finishStart(features: LaterFeatures): void;
  /**
   * Stops automatically assigning an overlay address to this host. This is the first step of `weave
   * reset`.
   */
  stopExposing(): void;
  /**
   * Stops workload tracking and the DNS server. Call this before `weave reset` removes the
   * interfaces.
   */
  discard(): Promise<void>;
}

/**
 * Returns the IPAM configuration to use, and the allocation range that was in effect before the
 * router restarted. If workloads still have addresses from that earlier range, it overrides the
 * configured range.
 */
export function resolveAllocationRange(
  config: { readonly ipam: IpamConfig | null; readonly kubernetes: object | null },
  { store, env }: { readonly store: StoredState<StoredIpamRangeState>; readonly env: Env },
): { readonly ipam: IpamConfig | null; readonly previousRange: Cidr | null } {
  // On Kubernetes, always use the configured range, because a cluster changes the range on all
  // nodes together and restarts all pods.
  const range = config.kubernetes === null ? store.state.range : null;
  const { ipam, fault } = resolveEffectiveIpamConfig(config.ipam, range);
  env.health.watch(() => fault);
  return { ipam, previousRange: range && parseCidr(range.cidr) };
}

/**
 * Loads the name service module in advance, so that loading it does not prolong the traffic
 * interruption during an upgrade.
 */
export async function preloadWorkloadModules({ dns }: Pick<WorkloadsConfig, 'dns'>): Promise<void> {
  if (dns !== null) await import('./names/name-service.js');
}

export async function startWorkloads(
  config: WorkloadsConfig,
  deps: WorkloadsDeps,
): Promise<WorkloadsFeature> {
  const { env, host, scope } = deps;
  const parts = await startParts(config, deps);
  const { workloads, attachments, ipam, names, vms, arpProber } = parts;
  const hostAddress = createHostAddress(config, deps, parts);
  const listLostSettings = trackLostSettings(workloads.registry);
  let dhcp: DhcpService | null = null;
  env.health.watch(() => listLostSettings().map(describeLostSettings));
  return {
    ...parts,
    hasUnknownNames: (id) =>
      listLostSettings().includes(id) || parts.localContainers.isAmbiguous(id),
    routes: [
      ...createWorkloadApiRoutes(parts),
      createVmCheckRoute(async () =>
        vms === null ? [] : checkVmPorts(config.bridge, { ...deps, vms, dhcp, arpProber }),
      ),
    ],
    registerMetrics: (metrics) => {
      if (ipam !== null) registerIpamMetrics(metrics);
      registerContainerMetrics(metrics);
      registerDnsMetrics(metrics);
      if (names !== null) metrics.registry.registerMetric(names.server.queryDurations);
    },
    report: () =>
      buildWorkloadsReport({
        dns: names?.report() ?? null,
        ipam: ipam?.report() ?? null,
        dhcp: dhcp?.state ?? null,
        vmProblems:
          vms === null ? [] : findVmPortProblems(config.bridge, { ...deps, vms, dhcp, arpProber }),
        externalPorts: host.portSecurity.bridge.externalPorts,
        hosts: names?.hosts ?? [],
        containers: parts.containers.list(),
        ownAddress: describeHostAddress(host.exposures(), hostAddress),
      }),
    startWatching: (loops) => {
      if (names !== null)
        scope.add(
          'DNS problems',
          env.health.watch(() => names.listProblems()),
        );
      env.scheduler.every(5000, 'workload gateway check', () => attachments.reconciler.check());
      watchForBridgeLoops(config.bridge, { env, host, listener: loops });
      scope.add('path MTU discovery for VMs', answerOversizedPackets(deps));
    },
    serve: async (previousRange) => {
      await attachments.removeOutdatedExposures(previousRange);
      hostAddress?.start();
      scope.add('host address assignment', () => hostAddress?.stop());
      workloads.setActionHandlers({
        attach: (id, cidrs, spec) => attachments.reattach(id, cidrs, spec),
      });
    },
    finishStart: (features) => {
      dhcp = startDhcp(config, deps, parts, features);
      startRenumbering(deps, parts, features);
    },
    stopExposing: () => hostAddress?.stop(),
    discard: async () => {
      // Stop the workload registry first. It would otherwise conclude that the workloads have
      // exited when their interfaces are removed.
      workloads.stop();
      names?.hostResolver.withdraw();
      await names?.stop();
    },
  };
}

async function startParts(config: WorkloadsConfig, deps: WorkloadsDeps): Promise<WorkloadParts> {
  const { env, name: localPeer, host, hostDeps, peering, sections, scope } = deps;
  const { dbPrefix, bridge } = config;
  const connector = new WorkloadConnector(bridge, { ...hostDeps, portSecurity: host.portSecurity });
  const interfaceManager = new WorkloadInterfaceManager(connector, hostDeps);
  const workloadStore = new WorkloadStore({ dbPrefix, localPeer, sections }, env);
  scope.add('workload store', () => workloadStore.close());
  const namespaceExists = (target: string): boolean => targetNetnsExists(target, hostDeps.netns);
  const workloads = new WorkloadRegistryRunner(config, {
    env,
    workloadStore,
    host,
    interfaceManager,
    namespaceExists,
  });
  const arpProber = new ArpAddressProber(bridge, { env, host });
  scope.add('address probes', () => arpProber.close());

  const dialTargetCount = (): number => peering.targetCount();
  const shared = {
    ...deps,
    mesh: peering.mesh,
    dialTargetCount,
    hasStoredPeers: peering.hasStoredPeers,
    workloadStore,
    workloads,
    arpProber,
  };
  const ipam = await startAddresses(config, shared);
  if (ipam === null) await workloads.begin();
  const { containers, localContainers } = startContainerDirectory(config, {
    ...shared,
    hasNames: (id) => [...(names?.table.entriesOfContainer(id) ?? [])].length > 0,
  });
  const names: NameService | null = await startNames(config, {
    ...shared,
    containers,
    localContainers,
  });
  const vms =
    ipam &&
    new VmService(
      { bridge, allocationRange: ipam.universe, subnet: ipam.defaultSubnet },
      { ...shared, ipam: ipam.client, names: names?.vms ?? null },
    );
  const dnsListening = names?.server.start() ?? Promise.resolve();
  // The caller awaits this promise only later. Attach an empty handler now, so that Node.js does
  // not report an early failure as an unhandled rejection.
  dnsListening.catch(() => {});
  // Start the workload registry last, so that the services above have subscribed before it emits
  // any events.
  workloads.start();
  scope.add('workload registry', () => workloads.stop());

  const services = { connector, interfaceManager, ipam, vms, names, containers, localContainers };
  const attachments = new AttachService(config, { ...shared, ...services });
  return { ...services, workloads, workloadStore, attachments, arpProber, dnsListening };
}

/** Starts the allocator. Returns null if it is disabled. */
async function startAddresses(
  { ipam: config, nickname, dbPrefix, noMasqLocal: keepSources }: WorkloadsConfig,
  deps: WorkloadsDeps & AddressServiceDeps,
): Promise<AddressService | null> {
  if (config === null) return null;
  const options = { config, localPeer: deps.name, nickname, dbPrefix, keepSources };
  const service = new AddressService(options, deps);
  await service.start();
  deps.scope.add('allocator', () => service.stop());
  return service;
}

/** Starts publishing this host's containers, and collecting those of the other hosts. */
function startContainerDirectory(
  { engineSockets, dns }: WorkloadsConfig,
  deps: WorkloadsDeps &
    Pick<WorkloadParts, 'workloads' | 'workloadStore'> & { hasNames(id: string): boolean },
): { containers: ContainerDirectory; localContainers: LocalContainerTracker } {
  const { mesh } = deps.peering;
  const containers = new ContainerDirectory({
    localPeer: deps.name,
    records: mesh.records,
    mesh,
    watchHost: deps.watchHost,
  });
  const localContainers = new LocalContainerTracker({
    ...deps,
    directory: containers,
    nameLabel: dns?.naming.label ?? null,
    inspect: (id) => inspectContainer(engineSockets, id),
  });
  deps.workloads.subscribe(localContainers);
  const stop = deps.env.scheduler.every(1000, 'container check', () => localContainers.check());
  deps.scope.add('container directory', stop);
  return { containers, localContainers };
}

/** Starts the name service. Returns null if it is disabled. */
async function startNames(
  { dns, ipam, bridge, dockerBridges, engineSockets, exposesItself, hostRoot }: WorkloadsConfig,
  deps: WorkloadsDeps & NameServiceDeps,
): Promise<NameService | null> {
  if (dns === null) return null;
  const { NameService } = await import('./names/name-service.js');
  const { systemdResolved } = await import('./names/split-dns.js');
  const service = new NameService(
    {
      config: dns,
      localPeer: deps.name,
      bridge,
      dockerBridges,
      allocationRange: ipam?.universe ?? null,
      engineSockets,
      registersHostName: exposesItself,
      hostsRoot: findEtcHostsRoot(hostRoot),
      // systemd-resolved knows only the interfaces in the host's own network namespace.
      systemResolver: isInHostNetns() ? systemdResolved : null,
    },
    deps,
  );
  deps.scope.add('name service', () => service.stop());
  await service.start();
  return service;
}

/**
 * Creates the component that assigns this host's address. Returns null if automatic assignment is
 * disabled.
 */
function createHostAddress(
  { exposesItself }: WorkloadsConfig,
  { env, store, peering }: WorkloadsDeps,
  { ipam, attachments }: WorkloadParts,
): HostAddressAssigner | null {
  if (ipam === null || !exposesItself) return null;
  return new HostAddressAssigner({
    env,
    exposures: () => store.state.exposures,
    ipam: () => ipam.client.status(),
    mesh: () => {
      const { targets, peers, connections } = peering.runner.status();
      return {
        dialTargetCount: targets.length + peering.hostnameResolver.texts.length,
        hostCount: peers.length,
        hasLegacyPeers: connections.some(({ isLegacy }) => isLegacy),
      };
    },
    expose: (addresses, call) => attachments.expose(addresses, call),
    activeRemoteAddresses: listActiveRemoteAddresses,
    disable: () => store.update({ exposures: [] }),
  });
}

/** Starts the DHCP server for virtual machines. Returns null if it is disabled. */
function startDhcp(
  { bridge, answersDhcp }: WorkloadsConfig,
  deps: WorkloadsDeps,
  { ipam, vms, attachments }: WorkloadParts,
  { rules }: LaterFeatures,
): DhcpService | null {
  if (ipam === null || vms === null || !answersDhcp) return null;
  const dhcp = new DhcpService(
    { bridge, allocationRange: ipam.universe },
    {
      ...deps,
      vms,
      mesh: deps.peering.runner,
      ipam: ipam.client,
      reconciler: attachments.reconciler,
      applyAllowRules: (id) => rules.admitWorkload(id),
    },
  );
  deps.scope.add('DHCP', () => dhcp.close());
  return dhcp;
}

function startRenumbering(
  { env, host, hostDeps: { engines, ipv6Mapping } }: WorkloadsDeps,
  { ipam, names, workloads: { registry }, attachments: attachOperations }: WorkloadParts,
  { docker, cni }: LaterFeatures,
): void {
  if (ipam === null) return;
  const deps = {
    env,
    host,
    engines,
    ipv6Mapping,
    ipam: ipam.client,
    names,
    registry,
    attachOperations,
    docker,
    cni,
  };
  void ipam.setRenumberer(new WorkloadRenumberer(deps));
}
