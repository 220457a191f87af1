/**
 * Integrates container engines with the router. It serves the Docker network plugin, and
 * dispatches container events to the other modules in this directory.
 *
 *   engine ── plugin socket ──> network driver, IPAM driver ──> bridge, allocator
 *   workload registry ── container started, renamed, removed ──> container setup, leases
 */

import type { HostNetwork } from '../../host/host-network.js';
import type { HostDeps } from '../../host/linux/host-deps.js';
import type { ReportSection } from '../../lib/api/router-feature.js';
import type { Env } from '../../lib/core/env.js';
import { errorCode, errorText } from '../../lib/core/errors.js';
import { type HttpListener, listen } from '../../lib/core/io/http-listener.js';
import { openOptionalListener } from '../../lib/core/io/optional-listeners.js';
import { formatCidr, type Ip, parseCidr, parseIp, stripPrefixLength } from '../../lib/core/ip.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import { SerialQueue } from '../../lib/core/serial-queue.js';
import type { Mesh } from '../../mesh/mesh.js';
import type { AddressService } from '../../workloads/addresses/address-service.js';
import type { ContainerDirectory } from '../../workloads/containers/container-directory.js';
import type { NameService } from '../../workloads/names/name-service.js';
import type { ContainerEvent } from '../../workloads/registry/container-engine-api.js';
import type {
  WorkloadListener,
  WorkloadRegistryRunner,
} from '../../workloads/registry/registry-runner.js';
import type { WorkloadConnector } from '../../workloads/registry/workload-connector.js';
import type { WorkloadStore } from '../../workloads/registry/workload-store.js';
import { ContainerNetworkConfigurator } from './container-network-configurator.js';
import { ContainerReconnector } from './container-reconnector.js';
import { DeferredStarts } from './deferred-starts.js';
import { buildPluginReport } from './docker-report.js';
import { EndpointMonitor } from './endpoint-monitor.js';
import { type DockerContainerConfig, DockerEngineClient } from './engine-client.js';
import { EngineOutageMonitor } from './engine-outage-monitor.js';
import { IpamDriver } from './ipam-driver.js';
import { type DockerLease, DockerLeases, getAllocatedAddress } from './leases.js';
import { ProxiedContainers, WAIT_ENTRY_POINT } from './legacy/proxied-containers.js';
import {
  createLegacyRouterWarning,
  isRestartingLegacyRouter,
  LEGACY_ROUTER_ENTRY_POINT,
} from './legacy/router-container-warning.js';
import { NetworkDriver } from './network-driver.js';
import { DockerNetworkManager } from './network-manager.js';
import { NetworkCoordinator } from './networks/network-coordinator.js';
import { PortBinder } from './networks/port-binder.js';
import type { DockerConfig } from './options.js';
import { createPluginListener, type PluginCounters } from './plugin-request-handler.js';
import { ReservationMatcher } from './reservation-matcher.js';
import { ResolverManager, type ResolverManagerDeps } from './resolver/resolver-manager.js';
import { dockerStateSection, type StoredLease } from './state.js';
import { KernelVethManager } from './veth-manager.js';

export interface DockerServiceOptions {
  readonly config: DockerConfig;
  readonly bridge: string;
  readonly engineSockets: readonly string[];
}

export interface DockerServiceDeps {
  readonly name: PeerName;
  readonly mesh: Pick<Mesh, 'records' | 'findPeer'>;
  readonly containers: Pick<ContainerDirectory, 'find'>;
  readonly host: HostNetwork;
  readonly hostDeps: HostDeps;
  readonly connector: WorkloadConnector;
  readonly workloads: WorkloadRegistryRunner;
  readonly workloadStore: WorkloadStore;
  /** The address allocator, or null if IPAM is disabled. */
  readonly ipam: AddressService | null;
  /** The name service, or null if DNS is disabled. */
  readonly names: NameService | null;
  /** Whether the router has had time to receive the other hosts' names since it started. */
  readonly hasRemoteNames: () => boolean;
  readonly linger: ResolverManagerDeps['linger'];
  readonly env: Env;
}

const CHECK_INTERVAL_MS = 1000;
const MONITOR_INTERVAL_MS = 5000;
const RETRY_INTERVAL_MS = 15_000;

export class DockerService implements WorkloadListener {
  readonly #options: DockerServiceOptions;
  readonly #deps: DockerServiceDeps;
  readonly #engines: DockerEngineClient;
  readonly #veths: KernelVethManager;
  readonly #leases: DockerLeases;
  readonly #ipamDriver: IpamDriver;
  readonly #networkDriver: NetworkDriver;
  readonly #networkManager: DockerNetworkManager;
  readonly #coordinator: NetworkCoordinator;
  readonly #binder: PortBinder;
  readonly #configurator: ContainerNetworkConfigurator;
  readonly #endpointMonitor: EndpointMonitor;
  readonly #proxiedContainers: ProxiedContainers;
  readonly #reconnector: ContainerReconnector;
  readonly #resolvers: ResolverManager;
  readonly #deferredStarts: DeferredStarts;
  readonly #outageMonitor: EngineOutageMonitor;
  readonly #queue = new SerialQueue();
  #pluginSockets: HttpListener[] = [];
  #stopChecks = (): void => {};
  #isStopping = false;
  /**
   * Whether the containers must be listed again because a Docker inspect request failed. The
   * failure may have hidden a container that is waiting to be attached.
   */
  #needsScan = false;
  #hasTriedToServe = false;
  /** The Weave Net 2 router that Docker is set to restart, as of the last scan. */
  #legacyRouter: DockerContainerConfig | null = null;
  readonly counters: PluginCounters & Record<string, number> = {
    'docker-requests': 0,
    'docker-request-failures': 0,
  };

  constructor(options: DockerServiceOptions, deps: DockerServiceDeps) {
    this.#options = options;
    this.#deps = deps;
    const { config, bridge, engineSockets } = options;
    const { host, hostDeps, connector, workloads, ipam, names, mesh, containers } = deps;
    const workloadStore = deps.workloadStore.section(dockerStateSection);
    const { env } = deps;
    env.health.watch(() => this.#legacyRouter && createLegacyRouterWarning(this.#legacyRouter));
    const onChange = (): void => workloadStore.markDirty();
    const onNetworkChange = (): void => {
      onChange();
      this.#coordinator.handleLocalChange();
      this.#resolvers.handleLeasesChanged();
    };
    const stored = heldLeases(workloadStore.loaded.leases, ipam);
    this.#leases = new DockerLeases(stored, env.clock, onNetworkChange);
    workloadStore.registerProvider('leases', () => this.#leases.list().map(storedLease));
    const engines = new DockerEngineClient(engineSockets);
    this.#engines = engines;
    this.#veths = new KernelVethManager(bridge, { ...hostDeps, connector });
    const defaultSubnet = config.meshSocket === null ? null : (ipam?.defaultSubnet ?? null);
    this.#networkManager = new DockerNetworkManager(
      { ...config, defaultSubnet: defaultSubnet && formatCidr(defaultSubnet) },
      workloadStore.loaded.networks,
      { engines, onChange: onNetworkChange, env },
    );
    workloadStore.registerProvider('networks', () => this.#networkManager.list());
    const coordinator = new NetworkCoordinator({
      localPeer: deps.name,
      records: mesh.records,
      leases: this.#leases,
      networks: this.#networkManager,
      ipam,
      host,
      findHostName: (peer) => mesh.findPeer(peer)?.nickname ?? null,
      hasRemoteRecords: deps.hasRemoteNames,
      env,
    });
    this.#coordinator = coordinator;
    names?.server.avoid((ip) => coordinator.directory.findByAddress(ip)?.kind === 'automatic');
    const isOpen = (lease: DockerLease): boolean => coordinator.getKind(lease) === 'open';
    this.#binder = new PortBinder({
      ...hostDeps,
      nftTables: host.nftTables,
      engines,
      leases: this.#leases,
      drivers: this.#networkManager.drivers,
      isOpen,
      env,
    });
    this.#deferredStarts = new DeferredStarts(workloadStore.loaded.failedStarts, {
      engines,
      isStopping: () => this.#isStopping,
      drivers: this.#networkManager.drivers,
      onChange,
      env,
    });
    workloadStore.registerProvider('failedStarts', () => this.#deferredStarts.listFailures());
    const isWatched = (engine: string): boolean => workloads.containerState('', engine) !== null;
    this.#outageMonitor = new EngineOutageMonitor(engineSockets, {
      leases: this.#leases,
      isWatched,
      isDockerInstalled: () => engines.isDockerInstalled(),
      listChains: () => hostDeps.nft.listChains(hostDeps.netns.host),
      env,
    });
    this.#ipamDriver = new IpamDriver({
      allocator: ipam,
      leases: this.#leases,
      reservations: new ReservationMatcher({
        engines,
        isWatched,
        deferredStarts: this.#deferredStarts,
      }),
      chooseSubnet: (token, signal) => coordinator.chooseSubnet(token, signal),
      listClosedRanges: () => coordinator.listClosedRanges(),
      findForeignNetwork: async (subnet) =>
        await this.#networkManager.findForeign(
          await engines.responsiveSockets(),
          formatCidr(subnet),
        ),
      isAddressPresent: (address) => this.#isAddressPresent(address),
      timeoutSignal: (ms) => AbortSignal.timeout(ms),
      onReleased: (lease) => this.#removeNames(lease),
      env,
    });
    this.#resolvers = new ResolverManager({
      leases: this.#leases,
      networks: this.#networkManager,
      directory: coordinator.directory,
      isOpen,
      hasStopped: ({ origin, containerId }) =>
        containers.find(origin, containerId)?.health === 'stopped',
      netns: hostDeps.netns,
      names,
      hasRemoteNames: deps.hasRemoteNames,
      linger: deps.linger,
      hasOtherNetworks: async ({ engine, id }) =>
        [...(await engines.endpoints(engine, id)).keys()].some(
          (network) => !this.#networkManager.has(network),
        ),
      env,
    });
    this.#configurator = new ContainerNetworkConfigurator({
      onConfigured: (container) => this.#resolvers.handleConfigured(container),
      engines,
      leases: this.#leases,
      veths: this.#veths,
      host,
      workloads,
      names,
      isOpen,
      ipv6Mapping: hostDeps.ipv6Mapping,
    });
    this.#endpointMonitor = new EndpointMonitor({
      leases: this.#leases,
      veths: this.#veths,
      host,
      env,
    });
    this.#proxiedContainers = new ProxiedContainers(engines, workloads);
    this.#reconnector = new ContainerReconnector(workloadStore.loaded.reconnections, {
      engines,
      env,
      save: async () => {
        workloadStore.markDirty();
        await workloadStore.waitUntilSaved();
      },
    });
    workloadStore.registerProvider('reconnections', () => this.#reconnector.list());
    this.#networkDriver = new NetworkDriver({
      leases: this.#leases,
      ipam: this.#ipamDriver,
      universe: ipam?.universe ?? null,
      isEngineStandalone: () => engines.isStandalone(),
      veths: this.#veths,
      networks: this.#networkManager,
      coordinator,
      binder: this.#binder,
      env,
    });
  }

  /** Returns whether a bridge port belongs to a container that is missing from the saved state. */
  hasLostLease(port: string, workloadId: string): boolean {
    return this.#endpointMonitor.hasLostLease(port, workloadId);
  }

  /**
   * Starts the Docker network plugin. Call this only when the rest of the router is ready, because
   * Docker may send requests as soon as the plugin's socket exists.
   */
  async start(): Promise<void> {
    const { workloads } = this.#deps;
    const { scheduler } = this.#deps.env;
    await this.#dropOrphanedLeases();
    await this.#endpointMonitor.start();
    this.#binder.start();
    if (this.#engines.isDockerInstalled()) await this.#serveAllSockets();
    workloads.subscribe(this);
    const stops = [
      scheduler.every(CHECK_INTERVAL_MS, 'set up Docker containers', async () => {
        if (this.#networkManager.consumeRecentDeletion()) await this.#prepareNetworks();
        if (this.#coordinator.isWaiting) this.#coordinator.updateRules();
        await this.#configurator.setUpPending();
      }),
      scheduler.every(CHECK_INTERVAL_MS, 'bind Docker ports', () => this.#binder.poll()),
      scheduler.every(MONITOR_INTERVAL_MS, 'check Docker endpoints', () =>
        this.#endpointMonitor.check(),
      ),
      scheduler.every(MONITOR_INTERVAL_MS, 'check Docker engines', () =>
        this.#outageMonitor.check(),
      ),
      scheduler.every(RETRY_INTERVAL_MS, 'reconnect Docker containers', () =>
        this.#reconnector.retry(),
      ),
      scheduler.every(RETRY_INTERVAL_MS, 'start Docker containers', () =>
        this.#deferredStarts.retry(),
      ),
      scheduler.every(RETRY_INTERVAL_MS, 'expire Docker reservations', () =>
        this.#ipamDriver.expireReservations(
          ({ id, engine }) => workloads.containerState(id, engine) === 'gone',
        ),
      ),
      scheduler.every(RETRY_INTERVAL_MS, 'prepare Docker networks', async () => {
        if (this.#networkManager.needsRetry) await this.#prepareNetworks();
      }),
      scheduler.every(RETRY_INTERVAL_MS, 'scan Docker containers', async () => {
        // The router receives no event when a container's restart policy changes.
        if (this.#needsScan || this.#legacyRouter !== null) await this.#scanContainers();
      }),
    ];
    this.#stopChecks = () => {
      for (const stop of stops) stop();
    };
    // The workload registry may have listed the containers before this service subscribed to it, so
    // ask the registry to notify its subscribers of the listing again. Don't await the result,
    // because Docker may itself be blocked waiting for this plugin.
    void workloads.handleListed();
  }

  async stop(): Promise<void> {
    this.#isStopping = true;
    this.#stopChecks();
    await Promise.all(this.#pluginSockets.splice(0).map((socket) => socket.close()));
    await this.#resolvers.stop();
    await this.#coordinator.stop();
    await this.#binder.stop();
  }

  /**
   * Starts answering DNS queries in the running containers. Call this before the previous router
   * exits, because a client waits five seconds before it repeats a lost query.
   */
  startResolvers(): void {
    this.#resolvers.start();
  }

  /** Call this before `stop` if another router is about to take over. */
  prepareHandOver(): void {
    this.#resolvers.prepareHandOver();
  }

  /**
   * Deletes the plugin's Docker networks and then stops the service. This is part of `weave reset`.
   * The order matters, because Docker can only delete a network while its plugin is running.
   * Returns a message for each network that could not be deleted.
   */
  async discard(): Promise<readonly string[]> {
    // Stop the periodic checks first, or they would recreate the default network.
    this.#isStopping = true;
    this.#stopChecks();
    const sockets = this.#isServing ? await this.#engines.runningSockets() : [];
    const problems = await this.#networkManager.removeAll(sockets);
    await this.stop();
    return problems;
  }

  /**
   * Gives a container a new address by reconnecting it to its Docker network. Returns the new
   * address, or null if `allocated` does not belong to a connected Docker container.
   * @throws {WeaveError} If the container cannot be reconnected.
   */
  async renumber(allocated: Ip): Promise<string | null> {
    const held = this.#leases.findByAllocatedAddress(allocated);
    if (held === null) return null;
    const { endpoint, container, isReleased } = held;
    const { address } = held.cidr;
    // If the address is only reserved for a stopped container, cancel the reservation. Otherwise
    // the container would get the same conflicting address when it restarts.
    if (isReleased) await this.#ipamDriver.dropLease(address);
    if (endpoint === null || container === null) return null;
    const { network } = endpoint;
    for (const socket of await this.#engines.responsiveSockets()) {
      if ((await this.#engines.container(socket, container.id)) === null) continue;
      const aliases =
        (await this.#engines.endpoints(socket, container.id)).get(network)?.aliases ?? [];
      // Free the old address while the container is disconnected. Otherwise, the container would
      // get the same address when it reconnects.
      const release = (): Promise<void> => this.#ipamDriver.dropLease(address);
      const plan = { engine: socket, container, network, aliases };
      await this.#reconnector.start(plan, release);
      const joined = (await this.#engines.network(socket, network))?.Containers?.[container.id];
      const lease = joined === undefined ? null : this.#leases.findByEndpoint(joined.EndpointID);
      await this.#configurator.setUpPending();
      return lease === null ? null : formatCidr(lease.cidr);
    }
    return null;
  }

  report(): ReportSection {
    const { config } = this.#options;
    const used = this.#leases.list().filter(({ isReleased }) => !isReleased);
    const names = new Set(used.flatMap(({ container }) => container?.name ?? []));
    const closed = this.#coordinator.directory.claims.filter(({ kind }) => kind !== 'open');
    const subnets = new Set(closed.map(({ subnet }) => formatCidr(subnet)));
    return {
      Plugin: this.#isServing ? buildPluginReport(config) : undefined,
      docker: { containers: [...names].sort(), closedSubnets: [...subnets] },
      counters: this.counters,
    };
  }

  handleContainer({ kind, id, formerName }: ContainerEvent): void {
    if (kind === 'started' || kind === 'destroyed') this.#deferredStarts.clearFailure(id);
    if (kind === 'started') {
      void this.#binder.poll();
      void this.#configurator.setUpPending().catch((error) => this.#logFailure(error));
      void this.#proxiedContainers.handleStarted(id).catch((error) => this.#scanLater(error));
    } else if (kind === 'destroyed') {
      void this.#ipamDriver.forgetContainer(id).catch((error) => this.#logFailure(error));
      if (this.#legacyRouter !== null) void this.#scanContainers();
    } else if (kind === 'renamed') {
      void this.#configurator.setUpPending(id).catch((error) => this.#logFailure(error));
      if (formerName === undefined) return;
      void this.#configurator.rename(id, formerName).catch((error) => this.#logFailure(error));
    }
  }

  /**
   * Reconciles the plugin's state with the container engines after their containers have been
   * listed. This compensates for any container events that were missed.
   */
  async handleContainersListed(): Promise<void> {
    try {
      await this.#reconcile();
    } finally {
      // This comes last, because a container can only get back an address that has been released.
      if (this.#isServing) void this.#deferredStarts.startAll();
    }
  }

  async #reconcile(): Promise<void> {
    await this.#queue.run('engine', async () => {
      const sockets = await this.#engines.responsiveSockets();
      // Do nothing if the service is shutting down. A new router process may already be listening
      // on the plugin's socket paths.
      if (this.#isStopping) return;
      if (sockets.length > 0) await this.#serveAllSockets();
      if (this.#isServing) await this.#networkManager.prepare(sockets);
      await this.#scanContainers();
      await this.#releaseMissedLeases();
    });
  }

  /**
   * Finds the containers that are waiting to be attached to the overlay. Also finds a leftover
   * Weave Net 2 router container that Docker is set to restart.
   */
  async #scanContainers(): Promise<void> {
    this.#needsScan = false;
    try {
      const found = await this.#engines.findByEntryPoint([
        WAIT_ENTRY_POINT,
        LEGACY_ROUTER_ENTRY_POINT,
      ]);
      this.#legacyRouter = found.find(isRestartingLegacyRouter) ?? null;
      for (const container of found) this.#proxiedContainers.attachIfNew(container);
    } catch (error) {
      this.#scanLater(error);
    }
  }

  #scanLater(error: unknown): void {
    this.#needsScan = true;
    this.#deps.env.log.warn('failed to inspect Docker containers; retrying', {
      error: errorText(error),
    });
  }

  get #isServing(): boolean {
    return this.#pluginSockets.length > 0;
  }

  /**
   * Frees leaked addresses that were chosen by a third-party IPAM driver. An address has leaked if
   * its container's interface no longer exists. This can happen after a reboot, because Docker
   * doesn't always tell the plugin that the endpoint was deleted.
   */
  async #dropOrphanedLeases(): Promise<void> {
    for (const { cidr, endpoint, isExternal } of this.#leases.list()) {
      const isLost = endpoint !== null && !this.#veths.exists(endpoint.id);
      if (isExternal && isLost) await this.#ipamDriver.dropLease(cidr.address);
    }
  }

  async #serveAllSockets(): Promise<void> {
    const { meshSocket, globalSocket } = this.#options.config;
    if (this.#hasTriedToServe) return;
    this.#hasTriedToServe = true;
    const serve = (path: string, scope: 'local' | 'global') => () => this.#serve(path, scope);
    if (meshSocket !== null) {
      await openOptionalListener('plugin-mesh-socket', serve(meshSocket, 'local'), this.#deps.env);
    }
    if (globalSocket !== null) {
      await openOptionalListener('plugin-socket', serve(globalSocket, 'global'), this.#deps.env);
    }
  }

  async #serve(path: string, scope: 'local' | 'global'): Promise<void> {
    if (this.#isStopping) return;
    const { log } = this.#deps.env;
    const ipam = scope === 'local' ? this.#ipamDriver : null;
    // A request shows that an engine is running, and it may be about to defer its containers.
    const onRequest = (): void => this.#deps.workloads.resetEngineBackoff();
    const { counters } = this;
    const deps = { network: this.#networkDriver, ipam, counters, onRequest, log };
    const handle = createPluginListener({ scope }, deps);
    const socket = await listen({ kind: 'unix', path }, handle, () => {
      counters['docker-request-failures'] += 1;
    });
    this.#pluginSockets.push(socket);
    log.info('serving the Docker network plugin', { socket: path });
  }

  async #prepareNetworks(): Promise<void> {
    await this.#queue.run('engine', async () => {
      await this.#networkManager.prepare(await this.#engines.runningSockets());
    });
  }

  /**
   * Releases the addresses of containers that were stopped or removed while the engine could not
   * reach the plugin.
   */
  async #releaseMissedLeases(): Promise<void> {
    const { host, workloads } = this.#deps;
    const known = this.#leases.list().filter(({ container }) => container !== null);
    if (known.length === 0) return;
    const attachments = await host.attachments();
    const present = new Set(attachments.flatMap(({ cidrs }) => cidrs.map(stripPrefixLength)));
    for (const { cidr, container, endpoint, isReleased } of known) {
      const { address } = cidr;
      const state = workloads.containerState(container?.id ?? '', container?.engine);
      const isUsed = present.has(address) || this.#leases.isNew(address);
      if (state === null || state === 'running' || (isUsed && !isReleased)) continue;
      if (endpoint !== null) await this.#veths.remove(endpoint.id);
      // The engine may have requested the address again while this method was waiting.
      if (!isReleased && !this.#leases.isNew(address)) await this.#ipamDriver.release(address);
      if (state === 'gone' && container !== null)
        await this.#ipamDriver.forgetContainer(container.id);
    }
  }

  #removeNames({ container, cidr }: DockerLease): void {
    if (container === null) return;
    this.#deps.names?.handleWorkloadDetached(container.id, [formatCidr(cidr)]);
  }

  async #isAddressPresent(address: Ip): Promise<boolean> {
    const start = `${address}/`;
    const attachments = await this.#deps.host.attachments();
    return attachments.some(({ cidrs }) => cidrs.some((cidr) => cidr.startsWith(start)));
  }

  #logFailure(error: unknown): void {
    this.#deps.env.log.warn('failed to finish setting up a container on a Docker network', {
      code: errorCode(error),
      error: errorText(error),
    });
  }
}

/**
 * Filters the address leases that were loaded from disk. A lease is kept only if IPAM still shows
 * its address as allocated to Docker, because the address may otherwise belong to another workload
 * by now.
 */
const heldLeases = (stored: readonly StoredLease[], ipam: AddressService | null) =>
  stored
    .map(({ cidr, allocatedAs, ...lease }) => ({
      ...lease,
      cidr: parseCidr(cidr),
      ...(allocatedAs !== undefined && { allocatedAs: parseIp(allocatedAs) }),
    }))
    .filter((lease) => {
      const address = getAllocatedAddress(lease);
      return ipam === null || ipam.client.findOwner(address) === address;
    });

const storedLease = ({ leasedAtMs: _, cidr, ...lease }: DockerLease): StoredLease => ({
  ...lease,
  cidr: formatCidr(cidr),
});
