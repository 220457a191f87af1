/**
 * Drives the `WorkloadRegistry` state machine. It watches the bridge's ports and the container
 * engines, and performs the registry's actions.
 *
 *    ports, engines, attach, API ──> registry ──┬──> remove names
 *                                               ├──> release addresses
 *                                               └──> reattach restarted containers
 */

import type { DnsNameRegistry } from '../../dns/name-registry.ts';
import type { MeshContext } from '../../host/context.ts';
import { WORKLOAD_VETH_NAME_PREFIX } from '../../host/linux/interface-names.ts';
import type { IpamClient } from '../../ipam/io/ipam-client.ts';
import { CNI_ATTACHMENT_ID_PREFIX } from '../../lib/api/cni-endpoint.ts';
import {
  type ContainerState,
  isContainerId,
  SHORT_CONTAINER_ID_LENGTH,
} from '../../lib/core/containers.ts';
import {
  errorCode,
  errorFields,
  errorText,
  RequestError,
  WeaveError,
} from '../../lib/core/errors.ts';
import { derive, type Fact } from '../../lib/core/facts.ts';
import { readTextOrNull } from '../../lib/core/io/tolerant-read.ts';
import type { Ip } from '../../lib/core/ip.ts';
import type { Problem } from '../../lib/core/problem.ts';
import type { Scope } from '../../lib/core/scope.ts';
import { sh } from '../../lib/core/shell.ts';
import type { WorkloadsConfig } from '../options.ts';
import { WORKLOAD_SETTINGS_LOST } from '../problems.ts';
import type { WorkloadsState } from '../state.ts';
import type { ContainerEvent } from './container-engine-api.ts';
import { ContainerEngineWatcher } from './container-engine-watcher.ts';
import type { WorkloadConnector } from './workload-connector.ts';
import {
  targetNetnsExists,
  type WorkloadIdentity,
  type WorkloadInterfaceManager,
} from './workload-interface-manager.ts';
import {
  type AttachSpec,
  type GatewayRoute,
  type StoredWorkload,
  WorkloadRegistry,
  type WorkloadRegistryAction,
} from './workload-registry.ts';
import type { WorkloadStore } from './workload-store.ts';

/**
 * The interval between checks of whether each workload is still running. Polling is needed because
 * no event reports the exit of a namespace or process that has no bridge port.
 */
const POLL_INTERVAL_MS = 5000;
/**
 * The longest time from the loss of a port to the check. The check is not immediate, because a
 * detach or an engine's event usually explains the loss first.
 */
const LOST_PORT_CHECK_MS = 1000;

/** Receives notifications about containers. */
export interface WorkloadListener {
  /** Called when an engine reports a container event, such as a start, exit or rename. */
  handleContainer?(event: ContainerEvent): void;
  /**
   * Called after an engine's container list has been read, which may change the results of
   * `containerState`.
   */
  handleContainersListed?(): Promise<void>;
  /**
   * Has an engine reconnect the container that has this address, so that it gets a new one. Returns
   * the new address, or null if the old address does not belong to one of the listener's networks.
   */
  renumber?(address: Ip): Promise<string | null>;
}

/**
 * The services that release addresses, remove DNS names and reattach containers on behalf of the
 * workload registry. Each service is registered through `setActionHandlers` when it starts.
 */
interface RegistryActionHandlers {
  readonly addresses: Pick<IpamClient, 'cancelRequestsFor' | 'findOwner' | 'handleWorkloadRemoved'>;
  readonly names: Pick<DnsNameRegistry, 'remove'>;
  /** Reattaches a restarted container. */
  readonly attach: (
    id: string,
    addresses: readonly string[],
    spec: AttachSpec,
  ) => Promise<readonly string[]>;
}

interface InterfaceContext extends MeshContext<WorkloadsConfig, WorkloadsState> {
  readonly workloadStore: WorkloadStore;
  readonly connector: WorkloadConnector;
  readonly interfaceManager: WorkloadInterfaceManager;
}

/** The context of the services that start after the registry. */
export interface RegistryContext extends InterfaceContext {
  readonly workloads: WorkloadRegistryRunner;
}

export class WorkloadRegistryRunner {
  /** The interface indexes of the bridge's ports. */
  readonly bridgePorts: Fact<readonly number[]> = derive(() => {
    const { config, hostDeps } = this.#context;
    const links = hostDeps.ip.links(hostDeps.netns.host, 'announced');
    return links.filter(({ master }) => master === config.bridge).map(({ index }) => index);
  });
  readonly #context: InterfaceContext;
  readonly #registry: WorkloadRegistry;
  readonly #engineWatcher: ContainerEngineWatcher;
  #actionHandlers: Partial<RegistryActionHandlers> = {};
  /** The registered listeners. The size is limited by the number of services in the router. */
  readonly #listeners: WorkloadListener[] = [];
  #lastCheckMs = 0;

  constructor(context: InterfaceContext) {
    const { config, env, hostDeps, workloadStore } = context;
    this.#context = context;
    this.#engineWatcher = new ContainerEngineWatcher(
      config.engineSockets,
      {
        onEvent: (event) => this.#handleContainer(event),
        onListed: () => void this.handleListed(),
      },
      env.log,
    );
    this.#registry = new WorkloadRegistry(workloadStore.loaded.workloads, {
      containerState: (id, engine) => this.containerState(id, engine),
      engineOf: (id) => this.#engineWatcher.engineOf(id),
      namespaceExists: (target) => targetNetnsExists(target, hostDeps.netns),
    });
    workloadStore.registerProvider('workloads', () => [...this.#registry.list()]);
    env.health.watch(() => this.#registry.warnings());
  }

  /** A read-only view of the registry. All changes must go through this class. */
  get registry(): Omit<
    WorkloadRegistry,
    | 'pollAction'
    | 'expectWorkload'
    | 'addSpec'
    | 'restoreSpec'
    | 'setRoutes'
    | 'detach'
    | 'begin'
    | `handle${string}`
  > {
    return this.#registry;
  }

  /** Registers services that perform the registry's actions. */
  setActionHandlers(executors: Partial<RegistryActionHandlers>): void {
    this.#actionHandlers = { ...this.#actionHandlers, ...executors };
  }

  subscribe(listener: WorkloadListener): void {
    this.#listeners.push(listener);
  }

  /** Asks the listeners to `renumber` a container. Returns null if none has the address. */
  async renumberInEngine(address: Ip): Promise<string | null> {
    for (const listener of this.#listeners) {
      const renumbered = await listener.renumber?.(address);
      if (renumbered) return renumbered;
    }
    return null;
  }

  /**
   * Compares the stored workloads with the host's interfaces at startup, and releases the addresses
   * of workloads that have exited. The bridge must already exist.
   * @param addressOwners The bridge port name of each workload that has allocated addresses, keyed
   *   by workload ID.
   */
  begin(addressOwners: ReadonlyMap<string, string | null> = new Map()): void {
    this.#drive((nowMs) => this.#registry.begin(addressOwners, this.#readInterfaces(), nowMs));
  }

  /** Watches ports and engines until `scope` stops. Call this after subscribing to changes. */
  start(scope: Scope): void {
    const { scheduler } = this.#context.env;
    const isNeeded = (): boolean => this.#registry.needsPolling || this.#hasLostPort();
    scope.add(
      'workload check',
      scheduler.everyWhile(isNeeded, LOST_PORT_CHECK_MS, 'workload check', () => this.check()),
    );
    this.#engineWatcher.start();
    scope.add('container engine watcher', () => this.#engineWatcher.stop());
  }

  /** Reconnects soon to the engines that are unreachable. Call this on a sign that one is back. */
  resetEngineBackoff(): void {
    this.#engineWatcher.resetBackoff();
  }

  /**
   * Returns the state of the container with the given full ID, or null if its engine is
   * unreachable.
   */
  containerState(id: string, engine: string | null = null): ContainerState | null {
    return this.#engineWatcher.stateOf(id, engine);
  }

  /**
   * Looks up the workload for a container, network namespace or PID. If the workload already has
   * addresses, the returned `id` is the ID under which they were allocated. A workload therefore
   * has the same ID whether the user specifies it by name, path or PID.
   * @throws {RequestError} If the target is not a workload, or if its ID belongs to another one.
   */
  async identify(target: string): Promise<WorkloadIdentity & { readonly id: string }> {
    const found = await this.#context.interfaceManager.identify(target);
    const { addresses } = this.#actionHandlers;
    // An address alone proves nothing, because a workload can put any address on its interface. A
    // port name alone is not enough either, because the kernel reuses namespace inode numbers.
    const id = this.#registry.ports().get(found.portName);
    if (
      id !== undefined &&
      found.addresses.some((cidr) => addresses?.findOwner(cidr.address) === id)
    )
      return { ...found, id };
    await this.#assertNameNotReused(found);
    return { ...found, id: found.ident };
  }

  /**
   * Rejects a namespace that has taken the name of another attached namespace, because the two
   * would share their addresses. A namespace outlives `ip netns delete` while it has processes.
   */
  async #assertNameNotReused({ ident, portName }: WorkloadIdentity): Promise<void> {
    const port = this.#registry.find(ident)?.port ?? portName;
    if (port === portName || isContainerId(ident)) return;
    const former = (await this.#context.host.attachments()).find(
      (attachment) => attachment.portName === port,
    );
    if (former === undefined) return;
    // The port may belong to another interface of the same namespace.
    const other = await this.#context.interfaceManager.identify(former.netnsPath).catch(() => null);
    if (other === null || other.portName === portName) return;
    const text = `the name "${ident}" belongs to an earlier network namespace that is still attached; stop its processes, or run "${sh`weave detach ${former.netnsPath}`}"`;
    throw new RequestError('name-in-use', text, 409);
  }

  /**
   * Marks a workload as running, so that its addresses are released when it exits. `port` is the
   * name of its bridge port, if known.
   */
  expectWorkload(id: string, port?: string | null): void {
    this.#drive(() => this.#registry.expectWorkload(id, port));
  }

  /** Drops the names and settings of an earlier namespace with this ID. */
  forgetPredecessor(id: string): void {
    this.#drive(() => this.#registry.forgetPredecessor(id));
  }

  /** Merges `spec` into the workload's stored attachment settings. */
  addSpec(id: string, spec: AttachSpec): void {
    this.#drive(() => this.#registry.addSpec(id, spec));
  }

  restoreSpec(id: string, spec: AttachSpec): void {
    this.#drive(() => this.#registry.restoreSpec(id, spec));
  }

  /** Records the routes for which the workload uses this host as its gateway. */
  setRoutes(id: string, routes: readonly GatewayRoute[]): void {
    this.#drive(() => this.#registry.setRoutes(id, routes));
  }

  /** Records that addresses were detached from the workload. */
  detach(id: string, cidrs: readonly string[], isLast: boolean): void {
    this.#drive(() => this.#registry.detach(id, cidrs, isLast));
  }

  /** Attaches a running container according to its stored settings, in the background. */
  handleRestarted(id: string): void {
    this.#drive((nowMs) => this.#registry.handleContainer({ kind: 'started', id }, nowMs));
  }

  /** Checks which workloads are running, if one has lost its port or the next poll is due. */
  check(): void {
    const nowMs = this.#context.env.clock.nowMs();
    if (nowMs - this.#lastCheckMs < POLL_INTERVAL_MS && !this.#hasLostPort()) return;
    this.#lastCheckMs = nowMs;
    this.#drive(() => this.#registry.handleLivenessCheck(this.#readInterfaces(), nowMs));
  }

  #hasLostPort(): boolean {
    return this.#registry.hasLostPort(this.#readInterfaces());
  }

  /** Includes the ports that are not on the bridge, such as after another program deleted it. */
  #readInterfaces(): ReadonlySet<string> {
    const { links } = this.#context.hostDeps.monitor.interfaces('announced');
    return new Set(links.map(({ name }) => name));
  }

  #handleContainer(event: ContainerEvent): void {
    // Notify the listeners before updating the workload registry, so that they can still look up
    // the container's previous state.
    for (const listener of this.#listeners) listener.handleContainer?.(event);
    this.#drive((nowMs) => this.#registry.handleContainer(event, nowMs));
  }

  /**
   * Updates the registry and the listeners after a container engine's full container list has been
   * read. This catches up on events that were missed while the router was disconnected from the
   * engine.
   */
  async handleListed(): Promise<void> {
    const listeners = this.#listeners.map((listener) => () => listener.handleContainersListed?.());
    for (const match of [() => this.#matchListed(), ...listeners]) {
      try {
        await match();
      } catch (error) {
        this.#context.env.log.warn(
          'failed to synchronise workloads with the container engine',
          errorFields(error),
        );
      }
    }
  }

  async #matchListed(): Promise<void> {
    const attachments = await this.#context.host.attachments();
    const present = new Map(attachments.map(({ portName, cidrs }) => [portName, cidrs]));
    this.#drive((nowMs) => this.#registry.handleListed(present, nowMs));
  }

  #drive(input: (nowMs: number) => void): void {
    input(this.#context.env.clock.nowMs());
    for (
      let action = this.#registry.pollAction();
      action !== null;
      action = this.#registry.pollAction()
    ) {
      this.#perform(action);
    }
  }

  #perform(action: WorkloadRegistryAction): void {
    const { addresses, names } = this.#actionHandlers;
    switch (action.type) {
      case 'ended':
        names?.remove({ containerId: action.id });
        // Cancel the exited workload's pending address requests, unless it is a pod. The container
        // runtime may already be recreating the pod under the same ID. The runtime cancels a pod's
        // requests itself when necessary.
        if (!action.id.startsWith(CNI_ATTACHMENT_ID_PREFIX))
          addresses?.cancelRequestsFor(action.id);
        return;
      case 'remove-names':
        names?.remove({ containerId: action.id });
        return;
      case 'release-addresses':
        addresses?.handleWorkloadRemoved(action.id);
        return;
      case 'save':
        this.#context.workloadStore.markDirty();
        return;
      case 'attach':
        void this.#attach(action);
    }
  }

  async #attach({
    id,
    addresses,
    spec,
  }: WorkloadRegistryAction & { type: 'attach' }): Promise<void> {
    const { log } = this.#context.env;
    const fields = { container: id.slice(0, 12), before: spec.cidrs.join(' ') };
    try {
      const { attach } = this.#actionHandlers;
      if (attach === undefined) throw new WeaveError('router-starting', 'the router is starting');
      const cidrs = await attach(id, addresses, spec);
      const now = { ...fields, addresses: cidrs.join(' ') };
      if (addresses === spec.cidrs) log.info('reattached a restarted container', now);
      else
        log.warn(
          'reattached a restarted container with new addresses because its old ones are in use',
          now,
        );
      this.#drive((nowMs) => this.#registry.handleAttached(id, cidrs, nowMs));
    } catch (error) {
      const refusal = { code: errorCode(error), text: errorText(error) };
      this.#drive((nowMs) => this.#registry.handleRefused(id, refusal, nowMs));
    }
  }
}

/**
 * Warns of attached workloads that `workloads.json` lacks. The returned function lists those
 * that have not been attached again. Call this at startup, when no attach is in progress.
 */
export function trackLostSettings({ env, workloads }: RegistryContext): () => readonly string[] {
  const { registry } = workloads;
  let ids = registry
    .attachedWorkloads()
    .flatMap((workload) => (hasLostSettings(workload) ? workload.id : []));
  const list = () => {
    ids = ids.filter((id) => registry.isAttached(id) && registry.getSpec(id) === null);
    return ids;
  };
  env.health.watch(() => list().map(describeLostSettings));
  return list;
}

const describeLostSettings = (id: string): Problem =>
  WORKLOAD_SETTINGS_LOST.create(
    `workloads/${id}`,
    `the names and options of ${isContainerId(id) ? `container ${id.slice(0, SHORT_CONTAINER_ID_LENGTH)}` : id} are missing from the router's saved state, so access rules may block it`,
  );

/**
 * Skips pods, which have no names, and ports without an alias, which Weave Net 2 attached. The
 * Docker plugin reports its own ports (features/docker/endpoint-monitor.ts).
 */
function hasLostSettings({ port, spec }: StoredWorkload): boolean {
  if (spec !== null || !port?.startsWith(WORKLOAD_VETH_NAME_PREFIX)) return false;
  // The file is missing if the port has just been deleted.
  const alias = readTextOrNull(`/sys/class/net/${port}/ifalias`)?.trim() ?? '';
  return alias !== '' && !alias.startsWith(CNI_ATTACHMENT_ID_PREFIX);
}
