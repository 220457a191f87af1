/**
 * Finishes setting up containers that have joined one of the plugin's networks. This covers the
 * steps that Docker does not perform: setting interface sysctls, adding the IPv6 address, sending a
 * gratuitous ARP and registering DNS names.
 */

import { basename } from 'node:path/posix';
import type { HostNetwork } from '../../host/host-network.js';
import type { AttachedWorkload } from '../../host/linux/link-state.js';
import { parseComposeReplica } from '../../lib/core/compose-labels.js';
import { isContainerId, SHORT_CONTAINER_ID_LENGTH } from '../../lib/core/container-types.js';
import { parseHostName } from '../../lib/core/domain-name.js';
import { formatCidr } from '../../lib/core/ip.js';
import type { Ipv4ToIpv6Mapping } from '../../lib/core/ipv6-mapping.js';
import { SerialQueue } from '../../lib/core/serial-queue.js';
import type { NameService } from '../../workloads/names/name-service.js';
import type { WorkloadRegistryRunner } from '../../workloads/registry/registry-runner.js';
import type { DockerEndpointConfig, DockerEngineClient, DockerNetwork } from './engine-client.js';
import type {
  DockerLease,
  DockerLeases,
  EndpointDnsSettings,
  LeaseOwnerContainer,
} from './leases.js';
import type { ConfiguredContainer } from './resolver/resolver-manager.js';
import { getEndpointHostVethName, type KernelVethManager } from './veth-manager.js';

export interface ContainerNetworkConfiguratorDeps {
  readonly engines: Pick<
    DockerEngineClient,
    'responsiveSockets' | 'network' | 'endpoints' | 'labels'
  >;
  readonly leases: DockerLeases;
  readonly veths: Pick<KernelVethManager, 'finishSetup'>;
  readonly host: Pick<HostNetwork, 'attachments'>;
  readonly ipv6Mapping: Ipv4ToIpv6Mapping;
  /** Reports whether an address is on an open network. Closed networks carry only IPv4. */
  readonly isOpen: (lease: DockerLease) => boolean;
  readonly workloads: Pick<WorkloadRegistryRunner, 'expectWorkload' | 'containerState'> & {
    readonly registry: Pick<WorkloadRegistryRunner['registry'], 'ports' | 'isAttached' | 'getSpec'>;
  };
  /** The name service, or null if DNS is disabled. */
  readonly names: Pick<NameService, 'handleWorkloadAttached' | 'handleWorkloadDetached'> | null;
  /** Called when a container's interface is up and its names are registered. */
  readonly onConfigured: (configured: ConfiguredContainer) => void;
}

export class ContainerNetworkConfigurator {
  readonly #deps: ContainerNetworkConfiguratorDeps;
  /**
   * The IDs of endpoints whose container has been set up. The size is limited by the number of
   * endpoints.
   */
  #configuredEndpoints = new Set<string>();
  /** Serialises updates, so that a stale container name cannot overwrite a newer one. */
  readonly #queue = new SerialQueue();

  constructor(deps: ContainerNetworkConfiguratorDeps) {
    this.#deps = deps;
  }

  /**
   * Sets up the containers that have joined a network since the last call.
   * @param renamed The ID of a container that has been renamed, or null. That container is set up
   *   again even if it was set up before.
   */
  async setUpPending(renamed: string | null = null): Promise<void> {
    await this.#queue.run('', async () => {
      const { engines } = this.#deps;
      const pending = this.#pendingLeases(renamed);
      const networks = new Set(pending.flatMap(({ endpoint }) => endpoint?.network ?? []));
      if (networks.size === 0) return;
      const results: PromiseSettledResult<void>[] = [];
      for (const socket of await engines.responsiveSockets()) {
        for (const id of networks) {
          const network = await engines.network(socket, id);
          if (network !== null)
            results.push(...(await this.#setUpNetwork(socket, network, pending)));
        }
      }
      for (const result of results) if (result.status === 'rejected') throw result.reason;
    });
  }

  /** Sets up a network's containers concurrently, so that a slow one does not delay the others. */
  async #setUpNetwork(
    engine: string,
    network: DockerNetwork,
    pending: readonly DockerLease[],
  ): Promise<PromiseSettledResult<void>[]> {
    const { engines, host, workloads } = this.#deps;
    const attachments = await host.attachments();
    return await Promise.allSettled(
      Object.entries(network.Containers ?? {}).map(async ([id, { Name: name, EndpointID }]) => {
        const lease = pending.find(({ endpoint }) => endpoint?.id === EndpointID);
        // While a container is still being connected to the network, the engine lists a
        // placeholder instead of the container ID. Until it has started, inspecting it blocks.
        if (lease === undefined || !isContainerId(id) || workloads.containerState(id) === 'stopped')
          return;
        const replica = parseComposeReplica(await engines.labels(engine, id)) ?? undefined;
        await this.#setUp(lease, { id, name, engine, replica }, attachments);
      }),
    );
  }

  /** Returns the leases whose container has joined the network but has not been set up yet. */
  #pendingLeases(renamed: string | null): DockerLease[] {
    const used = this.#deps.leases.list().filter(({ endpoint }) => endpoint !== null);
    const before = this.#configuredEndpoints;
    this.#configuredEndpoints = new Set(
      used.flatMap(({ container, endpoint }) => {
        const isSettled = endpoint !== null && before.has(endpoint.id) && container?.id !== renamed;
        return isSettled ? endpoint.id : [];
      }),
    );
    return used.filter(({ endpoint }) => {
      return (
        endpoint !== null && endpoint.sandbox !== '' && !this.#configuredEndpoints.has(endpoint.id)
      );
    });
  }

  async #setUp(
    lease: DockerLease,
    container: LeaseOwnerContainer,
    attachments: readonly AttachedWorkload[],
  ): Promise<void> {
    const { engines, leases, veths, names, isOpen } = this.#deps;
    const { cidr, endpoint, container: before } = lease;
    if (endpoint === null) return;
    // The container can leave the network during any await, and its address can then be reused.
    const hasLeft = (): boolean => leases.findByAddress(cidr.address)?.endpoint?.id !== endpoint.id;
    if (hasLeft()) return;
    const port = getEndpointHostVethName(endpoint.id);
    const attachment = attachments.find(({ portName }) => portName === port);
    // Skip the container for now if Docker has not yet moved its interface into place and brought
    // it up. A later call to `setUpPending` tries again.
    if (attachment === undefined || !attachment.isUp) return;
    const isKnown = before?.id === container.id;
    if (!isKnown) leases.update(cidr.address, { container });
    this.#registerPort(container.id, port, attachments);
    const present = await veths.finishSetup(attachment, container.id, isOpen(lease) ? cidr : null);
    const config = (await engines.endpoints(container.engine, container.id)).get(endpoint.network);
    if (hasLeft()) return;
    // Docker adds the container's short ID to the aliases.
    const shortId = container.id.slice(0, SHORT_CONTAINER_ID_LENGTH);
    const chosen = config?.aliases.filter((alias) => alias !== shortId) ?? [];
    const valid = [container.name, ...chosen].flatMap(validName);
    // If the container was renamed, remove its old name from DNS, because another container may now
    // use that name.
    const isRenamed = isKnown && before.name !== container.name;
    const former = isRenamed
      ? { container: before.name, givenNames: validName(before.name) }
      : null;
    const cidrs = this.#configuredCidrs(present, [formatCidr(cidr)]);
    try {
      await names?.handleWorkloadAttached(container.id, cidrs, valid, former, container.replica);
    } finally {
      // The container can resolve other names even if its own could not be registered.
      const { sandbox } = endpoint;
      const dns = toDnsSettings([container.name, ...chosen, shortId], config);
      if (leases.findByEndpoint(endpoint.id)?.endpoint?.sandbox === sandbox)
        leases.update(cidr.address, { endpoint: { ...endpoint, dns } });
      this.#deps.onConfigured({ container, sandbox, netnsPath: attachment.netnsPath });
    }
    if (hasLeft()) return names?.handleWorkloadDetached(container.id, [formatCidr(cidr)]);
    this.#configuredEndpoints.add(endpoint.id);
    if (isRenamed) leases.update(cidr.address, { container });
  }

  /**
   * Returns the addresses to register in DNS for a container's interface. These are the given IPv4
   * addresses and their derived IPv6 addresses, excluding any that are not configured on the
   * interface. For example, a container that started before IPv6 was enabled has no IPv6 address.
   */
  #configuredCidrs(cidrs: readonly string[], given: readonly string[]): readonly string[] {
    return this.#deps.ipv6Mapping.withDerivedStrings(given).filter((cidr) => cidrs.includes(cidr));
  }

  /**
   * Tells the workload registry which bridge port belongs to a container. The port is different
   * each time the container starts. If the container already has a port from `weave attach`, the
   * registry keeps that port.
   */
  #registerPort(id: string, port: string, attachments: readonly AttachedWorkload[]): void {
    const { workloads } = this.#deps;
    const owners = workloads.registry.ports();
    const hasPort = attachments.some(({ portName }) => owners.get(portName) === id);
    if (!hasPort || !workloads.registry.isAttached(id)) workloads.expectWorkload(id, port);
  }

  /** Updates the DNS names of a renamed container that was attached with `weave attach`. */
  async rename(id: string, formerName: string): Promise<void> {
    const { names, workloads, host } = this.#deps;
    await this.#queue.run('', async () => {
      const spec = workloads.registry.getSpec(id);
      if (spec === null || workloads.containerState(id) !== 'running') return;
      const ports = workloads.registry.ports();
      const attachment = (await host.attachments()).find(
        ({ portName }) => ports.get(portName) === id,
      );
      if (attachment === undefined) return;
      const former = { container: formerName, givenNames: [] };
      const cidrs = this.#configuredCidrs(attachment.cidrs, spec.cidrs);
      await names?.handleWorkloadAttached(id, cidrs, spec.names, former);
    });
  }
}

function toDnsSettings(
  names: readonly string[],
  { hostname, links, priority }: Omit<DockerEndpointConfig, 'aliases'> = {
    hostname: '',
    links: [],
    priority: 0,
  },
): EndpointDnsSettings {
  const all = [...names, hostname].filter((name) => name !== '');
  return {
    names: [...new Set(all.map((name) => name.toLowerCase()))],
    links: links.map((link) => {
      // The engine may also write a link as `/TARGET:/CONTAINER/ALIAS`.
      const [target = '', alias = target] = link
        .toLowerCase()
        .split(':')
        .map((part) => basename(part));
      return [alias, target];
    }),
    priority,
  };
}

function validName(text: string): string[] {
  try {
    return [parseHostName(text)];
  } catch {
    return [];
  }
}
