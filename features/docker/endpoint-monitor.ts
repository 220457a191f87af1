/**
 * Watches the interfaces of running containers on the plugin's networks. It restores the multicast
 * route after a link flap, and reports the containers whose lease is missing from `workloads.json`.
 */

import type { HostNetwork } from '../../host/host-network.js';
import { hasFlapped, readCarrierChanges } from '../../host/linux/carrier-changes.js';
import type { AttachedWorkload } from '../../host/linux/link-state.js';
import { isContainerId, SHORT_CONTAINER_ID_LENGTH } from '../../lib/core/container-types.js';
import type { Env } from '../../lib/core/env.js';
import type { Problem } from '../../lib/core/problem.js';
import { WORKLOAD_SETTINGS_LOST } from '../../workloads/problems.js';
import type { DockerEndpoint, DockerLeases } from './leases.js';
import { getEndpointHostVethName, isEndpointPort, type KernelVethManager } from './veth-manager.js';

export interface EndpointMonitorDeps {
  readonly leases: Pick<DockerLeases, 'list'>;
  readonly veths: Pick<KernelVethManager, 'addMulticastRoute'>;
  readonly host: Pick<HostNetwork, 'attachments' | 'interfaceNames'>;
  readonly env: Pick<Env, 'health'>;
}

export class EndpointMonitor {
  readonly #deps: EndpointMonitorDeps;
  /** The carrier changes of each bridge port when its multicast route was last restored. */
  readonly #carrierChangesAtRestore = new Map<string, number | null>();
  /** The containers that had no lease at startup, and have kept their interface since. */
  #containersWithoutLease: readonly AttachedWorkload[] = [];
  /** A cache of the bridge ports that have a lease. It is rebuilt on every miss. */
  #leasedPorts = new Set<string>();

  constructor(deps: EndpointMonitorDeps) {
    this.#deps = deps;
    deps.env.health.watch(() => this.#containersWithoutLease.map(explainLostLease));
  }

  /** Finds the containers without a lease. Call this before the plugin serves requests. */
  async start(): Promise<void> {
    const { host } = this.#deps;
    if (![...(await host.interfaceNames())].some((port) => this.#lacksLease(port))) return;
    this.#containersWithoutLease = (await host.attachments()).filter(({ portName, target }) =>
      this.hasLostLease(portName, target),
    );
  }

  /** Call this every few seconds. */
  async check(): Promise<void> {
    await this.#forgetStoppedContainers();
    await this.#restoreMulticastRoutes();
  }

  /** Returns whether a bridge port belongs to a container whose lease is missing. */
  hasLostLease(port: string, workloadId: string): boolean {
    // A port is attributed to its container only after it has had a lease.
    return isContainerId(workloadId) && this.#lacksLease(port);
  }

  #lacksLease(port: string): boolean {
    if (!isEndpointPort(port) || this.#leasedPorts.has(port)) return false;
    this.#leasedPorts = new Set(this.#endpoints().map(({ id }) => getEndpointHostVethName(id)));
    return !this.#leasedPorts.has(port);
  }

  #endpoints(): DockerEndpoint[] {
    return this.#deps.leases.list().flatMap(({ endpoint }) => endpoint ?? []);
  }

  async #forgetStoppedContainers(): Promise<void> {
    if (this.#containersWithoutLease.length === 0) return;
    const interfaces = await this.#deps.host.interfaceNames();
    this.#containersWithoutLease = this.#containersWithoutLease.filter(({ portName }) =>
      interfaces.has(portName),
    );
  }

  async #restoreMulticastRoutes(): Promise<void> {
    const { host, veths } = this.#deps;
    const ports = new Set(
      this.#endpoints().flatMap(({ id, hasMulticastRoute }) =>
        hasMulticastRoute ? getEndpointHostVethName(id) : [],
      ),
    );
    for (const port of this.#carrierChangesAtRestore.keys())
      if (!ports.has(port)) this.#carrierChangesAtRestore.delete(port);
    for (const port of ports) {
      const changes = readCarrierChanges(port);
      if (!hasFlapped(changes) || this.#carrierChangesAtRestore.get(port) === changes) continue;
      // Scan after reading the count, so that a link that comes up in between is seen next time.
      const attachment = (await host.attachments()).find(({ portName }) => portName === port);
      // Try once for each flap, so that one failing container cannot hold up the others.
      this.#carrierChangesAtRestore.set(port, changes);
      if (attachment?.isUp) veths.addMulticastRoute(attachment);
    }
  }
}

function explainLostLease({ target }: AttachedWorkload): Problem {
  const id = target.slice(0, SHORT_CONTAINER_ID_LENGTH);
  return WORKLOAD_SETTINGS_LOST.create(
    `docker/${id}`,
    `the networks and DNS names of container ${id} are missing from the router's saved state, so it may be blocked`,
    `to register them again, run 'docker restart ${id}'`,
  );
}
