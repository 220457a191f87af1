/**
 * Attaches containers that were created through the Docker API proxy, including the proxy of
 * Weave Net 2. They are recognised by their entry point, `/w/w` (the wait program), which delays
 * the container's command until its overlay interface is ready.
 *
 * When such a container first starts, its network settings are saved in the workload registry. The
 * registry then attaches it on every start, as it does after `weave attach`.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { nextBackoffMs } from '../core/backoff.js';
import { WeaveError } from '../core/errors.js';
import { type Cidr, cidrContains, parseCidr } from '../core/ip.js';
import type { Ipv4ToIpv6Mapping } from '../core/ipv6-mapping.js';
import type { WorkloadRegistryRunner } from '../workloads/registry/registry-runner.js';
import type { WorkloadInterfaceManager } from '../workloads/registry/workload-interface-manager.js';
import { type AttachSpec, EMPTY_ATTACH_SPEC } from '../workloads/registry/workload-registry.js';
import { parseWeaveCidrVariable, WAIT_ENTRY_POINT, WAIT_MOUNT_POINT } from './container-rewrite.js';
import type { DockerContainerConfig, DockerEngineClient } from './engine-client.js';
import type { DockerConfig } from './options.js';

const POLL_BACKOFF = { firstMs: 30, maxMs: 1000, factor: 1.5 };

export interface ProxiedContainersDeps {
  readonly engines: Pick<DockerEngineClient, 'container' | 'kill' | 'runningSockets'>;
  readonly workloads: Pick<
    WorkloadRegistryRunner,
    'handleRestarted' | 'addSpec' | 'detach' | 'containerState' | 'registry'
  >;
  readonly interfaceManager: Pick<WorkloadInterfaceManager, 'isReady'>;
  /** The address allocator, or null if IPAM is disabled. */
  readonly ipam: { readonly universe: Cidr } | null;
  readonly ipv6Mapping: Ipv4ToIpv6Mapping;
}

export class ProxiedContainers {
  readonly #config: DockerConfig['proxied'];
  readonly #deps: ProxiedContainersDeps;

  constructor(config: DockerConfig['proxied'], deps: ProxiedContainersDeps) {
    this.#config = config;
    this.#deps = deps;
  }

  /** Handles a container start event. Attaches the container if it is new and uses `/w/w`. */
  async handleStarted(id: string): Promise<void> {
    const { engines, workloads } = this.#deps;
    if (workloads.registry.getSpec(id) !== null) return;
    for (const socket of await engines.runningSockets()) {
      const container = await engines.container(socket, id);
      if (container !== null) this.#attachIfNew(container);
    }
  }

  /**
   * Reconciles the existing containers with the workload registry. Attaches containers that started
   * while the router was down, and applies changed router options to the others.
   */
  async handleListed(containers: readonly DockerContainerConfig[]): Promise<void> {
    const { workloads } = this.#deps;
    for (const container of containers) {
      const { id, isRunning } = container;
      const stored = workloads.registry.getSpec(id);
      const wanted = this.#specFor(container);
      this.#attachIfNew(container);
      if (stored === null || wanted === null) continue;
      this.#updateSpec(container, stored, wanted);
      // Attach the container again if its interface is not marked as ready. The previous router
      // process may have stopped partway through attaching it.
      if (isRunning && !(await this.#isReady(id))) void workloads.handleRestarted(id);
    }
  }

  /**
   * Waits until a container that has just started is attached or has exited.
   * @throws {WeaveError} `attach-failed`, after killing the container. Its command has not run.
   */
  async waitUntilAttached(socket: string, name: string, signal: AbortSignal): Promise<void> {
    const { engines, workloads } = this.#deps;
    for (let ms = POLL_BACKOFF.firstMs; !signal.aborted; ms = nextBackoffMs(POLL_BACKOFF, ms)) {
      const container = await engines.container(socket, name);
      if (!container?.isRunning || this.#specFor(container) === null) return;
      const { id } = container;
      const error = workloads.registry.getAttachError(id);
      if (await this.#isReady(id)) return;
      if (error !== null) {
        await engines.kill(socket, id);
        throw new WeaveError('attach-failed', `failed to attach the container: ${error}`);
      }
      await delay(ms);
    }
  }

  /**
   * Updates a container's saved network settings after `--ipalloc-range` or `--no-multicast-route`
   * has changed. The new settings take effect when the container next starts.
   */
  #updateSpec(
    { id, isRunning }: DockerContainerConfig,
    stored: AttachSpec,
    wanted: AttachSpec,
  ): void {
    const { workloads, ipam, ipv6Mapping } = this.#deps;
    const isOutOfRange = (cidr: string): boolean => {
      if (ipam === null || cidr.startsWith('net:')) return false;
      const ipv4 = ipv6Mapping.toIpv4(parseCidr(cidr).address);
      return ipv4 === null || !cidrContains(ipam.universe, ipv4);
    };
    if (!isRunning && !wanted.hasStaticAddresses && stored.cidrs.every(isOutOfRange)) {
      workloads.detach(id, stored.cidrs, true);
      workloads.addSpec(id, wanted);
    } else if (stored.multicastRoute !== wanted.multicastRoute) {
      workloads.addSpec(id, { ...stored, multicastRoute: wanted.multicastRoute });
    }
  }

  #attachIfNew(container: DockerContainerConfig): void {
    const { workloads } = this.#deps;
    const { id } = container;
    const spec = this.#specFor(container);
    const isKnown = workloads.registry.getSpec(id) !== null || workloads.registry.isDetached(id);
    if (spec === null || isKnown || workloads.containerState(id) !== 'running') return;
    workloads.addSpec(id, spec);
    // Attach in the background. The allocation may have to wait for other hosts, and that must not
    // delay other containers.
    void workloads.handleRestarted(id);
  }

  /**
   * Returns a container's overlay network settings, or null if the container was not created
   * through the proxy or should not be attached.
   */
  #specFor(container: DockerContainerConfig): AttachSpec | null {
    const { entryPoint, env, networkMode, mounts, hasOwnHostsEntry } = container;
    const { hasDns, hasMulticastRoute, rewritesHosts, waitDirectory } = this.#config;
    // An image can set its own entry point, WEAVE_CIDR and volumes, but it cannot declare a
    // read-only mount. Requiring that mount stops an image from attaching itself to the overlay.
    const waitMount = mounts.get(WAIT_MOUNT_POINT);
    if (entryPoint !== WAIT_ENTRY_POINT || !waitMount?.isReadOnly) return null;
    const args = parseWeaveCidrVariable(env, networkMode, true);
    if (args === null) return null;
    const cidrs = args.length === 0 ? ['net:default'] : args.map((arg) => arg.replace(/^ip:/, ''));
    const isLegacy = !waitMount.hostPath.startsWith(waitDirectory);
    const editsHosts = rewritesHosts && !hasOwnHostsEntry && !mounts.has('/etc/hosts');
    return {
      ...EMPTY_ATTACH_SPEC,
      cidrs,
      hasStaticAddresses: cidrs.some((cidr) => !cidr.startsWith('net:')),
      // Containers created by Weave Net 2 always need the multicast route, because their `/w/w`
      // entry point blocks until that route exists.
      multicastRoute: hasMulticastRoute || isLegacy,
      cidrsWithoutDns: hasDns ? [] : cidrs,
      hosts: editsHosts ? { own: true, others: [] } : null,
    };
  }

  async #isReady(id: string): Promise<boolean> {
    // Treat an error as "not ready", because the container may exit during the check.
    return await this.#deps.interfaceManager.isReady(id).catch(() => false);
  }
}
