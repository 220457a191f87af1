/**
 * Integrates container engines with the router. It serves the Docker network plugin, and
 * dispatches container events to the other modules in this directory.
 *
 *   engine ── plugin socket ──> network driver, IPAM driver ──> bridge, allocator
 *   workload registry ── container started, renamed, removed ──> container setup, leases
 */

import { basename } from 'node:path/posix';
import type { PlacementRequest } from '../../lib/api/placement-endpoints.ts';
import type { ReportSection } from '../../lib/api/router-feature.ts';
import type { PluginReport } from '../../lib/api/status-report.ts';
import { errorFields } from '../../lib/core/errors.ts';
import { type HttpListener, listen } from '../../lib/core/io/http-listener.ts';
import { openOptionalListener } from '../../lib/core/io/optional-listeners.ts';
import { formatCidr, type Ip, stripPrefixLength } from '../../lib/core/ip.ts';
import { SerialQueue } from '../../lib/core/promises.ts';
import type { Scope } from '../../lib/core/scope.ts';
import type { ContainerEvent } from '../../workloads/registry/container-engine-api.ts';
import type { WorkloadListener } from '../../workloads/registry/registry-runner.ts';
import { ContainerNetworkConfigurator } from './container-network-configurator.ts';
import { ContainerReconnector } from './container-reconnector.ts';
import {
  createDockerContext,
  type DockerContext,
  follow,
  isOpen,
  type ParentContext,
} from './context.ts';
import { DeferredStarts } from './deferred-starts.ts';
import { EndpointMonitor } from './endpoint-monitor.ts';
import { EngineOutageMonitor } from './engine-outage-monitor.ts';
import { IpamDriver } from './ipam-driver.ts';
import { LegacyContainers } from './legacy/containers.ts';
import { NetworkDriver } from './network-driver.ts';
import { NetworkCoordinator } from './networks/network-coordinator.ts';
import { PortBinder } from './networks/port-binder.ts';
import type { DockerConfig } from './options.ts';
import { createPlacementRoutes } from './placements/http-routes.ts';
import { PlacementBook } from './placements/placement-book.ts';
import { PlacementGuard } from './placements/placement-guard.ts';
import { createPluginListener, type DriverScope } from './plugin-request-handler.ts';
import { type Linger, ResolverManager } from './resolver/resolver-manager.ts';

const CHECK_INTERVAL_MS = 1000;
const MONITOR_INTERVAL_MS = 5000;
const RETRY_INTERVAL_MS = 15_000;

export class DockerService implements WorkloadListener {
  readonly resolvers: ResolverManager;
  readonly #context: DockerContext;
  /** The background work, which stops before the plugin does. */
  readonly #checks: Scope;
  readonly #ipamDriver: IpamDriver;
  readonly #networkDriver: NetworkDriver;
  readonly #coordinator: NetworkCoordinator;
  readonly #binder: PortBinder;
  readonly #configurator: ContainerNetworkConfigurator;
  readonly #endpointMonitor: EndpointMonitor;
  readonly #legacy: LegacyContainers;
  readonly #reconnector: ContainerReconnector;
  readonly #deferredStarts: DeferredStarts;
  readonly #placements: PlacementBook;
  readonly #placementGuard: PlacementGuard;
  readonly #queue = new SerialQueue();
  readonly #pluginSockets: HttpListener[] = [];
  #hasTriedToServe = false;

  constructor(parent: ParentContext, linger: Linger) {
    const context = createDockerContext(parent);
    this.#context = context;
    this.#binder = new PortBinder(context);
    this.#coordinator = new NetworkCoordinator(context);
    this.resolvers = new ResolverManager(context, this.#coordinator.directory, linger);
    context.scope.add('Docker plugin', () =>
      Promise.all(this.#pluginSockets.splice(0).map((socket) => socket.close())),
    );
    this.#checks = context.scope.createChild('Docker checks');
    this.#deferredStarts = new DeferredStarts({ ...context, scope: this.#checks });
    this.#placements = new PlacementBook(context);
    this.#placementGuard = new PlacementGuard(context, this.#placements);
    this.#ipamDriver = new IpamDriver(
      context,
      this.#coordinator,
      this.#deferredStarts,
      this.#placementGuard,
    );
    this.#networkDriver = new NetworkDriver(
      context,
      this.#ipamDriver,
      this.#coordinator,
      this.#binder,
      this.#placementGuard,
      this.resolvers,
    );
    this.#configurator = new ContainerNetworkConfigurator(context, this.resolvers);
    this.#endpointMonitor = new EndpointMonitor(context);
    this.#reconnector = new ContainerReconnector(context);
    this.#legacy = new LegacyContainers(context);
    context.register({
      report: () => this.report(),
      routes: createPlacementRoutes((request) => this.#changePlacement(request)),
    });
  }

  async #changePlacement({ project, sign, apply }: PlacementRequest): Promise<boolean> {
    const { engines, networks } = this.#context;
    const isSigned = sign !== undefined && this.#placements.sign(project, sign);
    if (apply === undefined) return isSigned;
    return await this.#queue.run('engine', async () => {
      for (const socket of await engines.runningSockets())
        await networks.createMissing(socket, apply?.heldNetworks ?? []);
      const isApplied = this.#placements.apply(project, apply);
      this.#placementGuard.clearBlocked(project);
      await this.#placementGuard.scan();
      return isSigned || isApplied;
    });
  }

  /**
   * Starts the Docker network plugin. Call this only when the rest of the router is ready, because
   * Docker may send requests as soon as the plugin's socket exists.
   */
  async servePlugin(): Promise<void> {
    const { workloads, engines, networks, env } = this.#context;
    await this.#dropOrphanedLeases();
    await this.#endpointMonitor.start();
    this.#binder.start();
    if (engines.isDockerInstalled()) await this.#serveAllSockets();
    workloads.subscribe(this);
    // A script may need the network again as soon as `docker system prune` has returned.
    networks.onDeleted = (id) =>
      void networks
        .waitUntilDeleted(id)
        .then(() => this.#prepareNetworks())
        .catch((error: unknown) =>
          env.log.warn('failed to recreate the Docker networks', errorFields(error)),
        );
    this.#startChecks();
    // The workload registry may have listed the containers before this service subscribed to it, so
    // ask the registry to notify its subscribers of the listing again. Don't await the result,
    // because Docker may itself be blocked waiting for this plugin.
    void workloads.handleListed();
  }

  /** Each periodic task runs only while it is needed, so a host without Docker runs none. */
  #startChecks(): void {
    const context = { ...this.#context, scope: this.#checks };
    const outageMonitor = new EngineOutageMonitor(context);
    follow(context, 'multicast routes', () => this.#endpointMonitor.restoreMulticastRoutes());
    follow(context, 'placements', () => {
      // The scan reads the placements only after it has asked the engines, which is not tracked.
      void this.#placements.decided.value;
      return this.#placementGuard.scan();
    });
    const every = (ms: number, name: string, isNeeded: () => boolean, run: () => unknown): void =>
      this.#checks.add(name, context.env.scheduler.everyWhile(isNeeded, ms, name, run));
    every(
      CHECK_INTERVAL_MS,
      'set up Docker containers',
      () => this.#configurator.listPending().length > 0,
      () => this.#configurator.setUpPending(),
    );
    every(
      MONITOR_INTERVAL_MS,
      'check Docker endpoints',
      () => this.#endpointMonitor.needsIpv6Check,
      () => this.#endpointMonitor.checkIpv6Routes(),
    );
    every(
      MONITOR_INTERVAL_MS,
      "check Docker's firewall rules",
      () => outageMonitor.needsFirewallCheck,
      () => outageMonitor.checkFirewallRules(),
    );
    every(
      MONITOR_INTERVAL_MS,
      'check placements',
      () => this.#placementGuard.needsRescan.value,
      this.#placementGuard.scan,
    );
    every(
      RETRY_INTERVAL_MS,
      'check Docker bridges',
      () => this.#coordinator.needsBridgeCheck,
      () => this.#coordinator.checkBridges(),
    );
    every(
      RETRY_INTERVAL_MS,
      'reconnect Docker containers',
      () => this.#reconnector.list().length > 0,
      () => this.#reconnector.retry(),
    );
    every(
      RETRY_INTERVAL_MS,
      'start Docker containers',
      () => this.#deferredStarts.needsRetry.value,
      () => this.#deferredStarts.retry(),
    );
    every(
      RETRY_INTERVAL_MS,
      'expire Docker reservations',
      () => this.#ipamDriver.hasStaleReservations,
      () => this.#ipamDriver.expireReservations(),
    );
    every(
      RETRY_INTERVAL_MS,
      'prepare Docker networks',
      () => context.networks.needsRetry,
      () => this.#prepareNetworks(),
    );
    every(
      RETRY_INTERVAL_MS,
      'scan Docker containers',
      () => this.#legacy.needsScan.value,
      () => this.#legacy.scan(),
    );
  }

  /**
   * Restores restart policies, deletes the plugin's Docker networks and then stops the service. This
   * is part of `weave reset`. The order matters, because Docker can only delete a network while its
   * plugin is running. Returns a message for each failure.
   */
  async discard(): Promise<readonly string[]> {
    const { engines, networks, scope } = this.#context;
    // Stop the periodic checks first, or they would recreate the default network.
    await this.#checks.stop();
    const sockets = this.#isServing ? await engines.runningSockets() : [];
    const problems = [
      ...(await this.#placementGuard.restartPolicies.close()),
      ...(await networks.removeAll(sockets)),
    ];
    await scope.stop();
    return problems;
  }

  /**
   * Gives a container a new address by reconnecting it to its Docker network. Returns the new
   * address, or null if `allocated` does not belong to a connected Docker container.
   * @throws {WeaveError} If the container cannot be reconnected.
   */
  async renumber(allocated: Ip): Promise<string | null> {
    const { leases, engines } = this.#context;
    const held = leases.findByAllocatedAddress(allocated);
    if (held === null) return null;
    const { endpoint, container, isReleased } = held;
    const { address } = held.cidr;
    // If the address is only reserved for a stopped container, cancel the reservation. Otherwise
    // the container would get the same conflicting address when it restarts.
    if (isReleased) await this.#ipamDriver.dropLease(address);
    if (endpoint === null || container === null) return null;
    const { network } = endpoint;
    for (const socket of await engines.responsiveSockets()) {
      if ((await engines.container(socket, container.id)) === null) continue;
      const aliases = (await engines.endpoints(socket, container.id)).get(network)?.aliases ?? [];
      // Free the old address while the container is disconnected. Otherwise, the container would
      // get the same address when it reconnects.
      const release = (): Promise<void> => this.#ipamDriver.dropLease(address);
      const plan = { engine: socket, container, network, aliases };
      await this.#reconnector.start(plan, release);
      const joined = (await engines.network(socket, network))?.Containers?.[container.id];
      const lease = joined === undefined ? null : leases.findByEndpoint(joined.EndpointID);
      await this.#configurator.setUpPending();
      return lease === null ? null : formatCidr(lease.cidr);
    }
    return null;
  }

  report(): ReportSection {
    const { config, leases, counters } = this.#context;
    const used = leases.list().filter(({ isReleased }) => !isReleased);
    const names = new Set(used.flatMap(({ container }) => container?.name ?? []));
    return {
      plugin: this.#isServing ? buildPluginReport(config.docker) : undefined,
      docker: {
        containers: [...names].sort(),
        networks: this.#coordinator.directory.report(),
        routedAddresses: this.#coordinator.routedAddresses,
        hostPorts: used
          .filter((lease) => isOpen(this.#context, lease))
          .flatMap(({ container, endpoint }) =>
            (endpoint?.ports ?? []).map(({ protocol, first, last }) => ({
              container: container?.name ?? 'unknown',
              protocol,
              first,
              last,
            })),
          ),
      },
      placements: this.#placements.report(),
      counters,
    };
  }

  handleContainer({ kind, id, formerName }: ContainerEvent): void {
    const logFailure = (error: unknown): void =>
      this.#context.env.log.warn(
        'failed to finish setting up a container on a Docker network',
        errorFields(error),
      );
    if (kind === 'started' || kind === 'destroyed') this.#deferredStarts.clearFailure(id);
    if (kind === 'started') void this.#placementGuard.handleStarted(id);
    if (kind === 'died') void this.#placementGuard.scan();
    if (kind === 'destroyed') void this.#placementGuard.handleDestroyed(id);
    if (kind === 'started') {
      void this.#binder.identifyNow();
      void this.#configurator.setUpPending().catch(logFailure);
      void this.#legacy.handleStarted(id);
    } else if (kind === 'destroyed') {
      void this.#ipamDriver.forgetContainer(id).catch(logFailure);
      if (this.#legacy.needsScan.value) void this.#legacy.scan();
    } else if (kind === 'renamed') {
      void this.#configurator.setUpPending(id).catch(logFailure);
      if (formerName === undefined) return;
      void this.#configurator.rename(id, formerName).catch(logFailure);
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
    const { engines, networks } = this.#context;
    await this.#queue.run('engine', async () => {
      const sockets = await engines.responsiveSockets();
      // Do nothing if the service is shutting down. A new router process may already be listening
      // on the plugin's socket paths.
      if (this.#checks.isStopping) return;
      if (sockets.length > 0) await this.#serveAllSockets();
      if (this.#isServing) await networks.prepare(sockets, this.#placements.heldNetworks);
      await this.#placementGuard.scan();
      await this.#legacy.scan();
      await this.#releaseMissedLeases();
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
    const { leases, veths } = this.#context;
    for (const { cidr, endpoint, isExternal } of leases.list()) {
      const isLost = endpoint !== null && !veths.exists(endpoint.id);
      if (isExternal && isLost) await this.#ipamDriver.dropLease(cidr.address);
    }
  }

  async #serveAllSockets(): Promise<void> {
    const { config, env } = this.#context;
    const { meshSocket, globalSocket } = config.docker;
    if (this.#hasTriedToServe) return;
    this.#hasTriedToServe = true;
    if (meshSocket !== null)
      await openOptionalListener('plugin-mesh-socket', () => this.#serve(meshSocket, 'local'), env);
    if (globalSocket !== null)
      await openOptionalListener('plugin-socket', () => this.#serve(globalSocket, 'global'), env);
  }

  async #serve(path: string, scope: DriverScope): Promise<void> {
    if (this.#checks.isStopping) return;
    const { counters, env } = this.#context;
    const ipam = scope === 'local' ? this.#ipamDriver : null;
    const handle = createPluginListener(this.#context, scope, this.#networkDriver, ipam);
    const socket = await listen({ kind: 'unix', path }, handle, () => {
      counters['docker-request-failures'] += 1;
    });
    this.#pluginSockets.push(socket);
    env.log.info('serving the Docker network plugin', { socket: path });
  }

  async #prepareNetworks(): Promise<void> {
    const { engines, networks } = this.#context;
    await this.#queue.run('engine', async () => {
      const sockets = await engines.runningSockets();
      if (!this.#checks.isStopping) await networks.prepare(sockets, this.#placements.heldNetworks);
    });
  }

  /**
   * Releases the addresses of containers that were stopped or removed while the engine could not
   * reach the plugin.
   */
  async #releaseMissedLeases(): Promise<void> {
    const { host, workloads, leases, veths } = this.#context;
    const known = leases.list().filter(({ container }) => container !== null);
    if (known.length === 0) return;
    const attachments = await host.attachments();
    const present = new Set(attachments.flatMap(({ cidrs }) => cidrs.map(stripPrefixLength)));
    for (const { cidr, container, endpoint, isReleased } of known) {
      const { address } = cidr;
      const state = workloads.containerState(container?.id ?? '', container?.engine);
      const isUsed = present.has(address) || leases.isNew(address);
      if (state === null || state === 'running' || (isUsed && !isReleased)) continue;
      if (endpoint !== null) await veths.remove(endpoint.id);
      // The engine may have requested the address again while this method was waiting.
      if (!isReleased && !leases.isNew(address)) await this.#ipamDriver.release(address);
      if (state === 'gone' && container !== null)
        await this.#ipamDriver.forgetContainer(container.id);
    }
  }
}

/** Builds the `plugin` section of the report. Source: spec/weave-net-2/http-api.md 8. */
function buildPluginReport({ globalSocket, meshSocket }: DockerConfig['docker']): PluginReport {
  // Docker names a driver after its socket file.
  const driver = (path: string | null): string => basename(path ?? '', '.sock');
  return {
    socket: globalSocket ?? '',
    meshSocket: meshSocket ?? '',
    driverName: driver(globalSocket),
    meshDriverName: driver(meshSocket),
  };
}
