/**
 * Finishes setting up containers that have joined one of the plugin's networks. This covers the
 * steps that Docker does not perform: setting interface sysctls, adding the IPv6 address, sending a
 * gratuitous ARP and registering DNS names.
 */

import { basename } from 'node:path/posix';
import type { AttachedWorkload } from '../../host/linux/link-state.ts';
import { parseComposeProject, parseComposeReplica } from '../../lib/core/compose-labels.ts';
import { isContainerId, SHORT_CONTAINER_ID_LENGTH } from '../../lib/core/containers.ts';
import { parseHostName } from '../../lib/core/domain-name.ts';
import { createFactMap } from '../../lib/core/facts.ts';
import { SerialQueue } from '../../lib/core/promises.ts';
import { parseOrNull } from '../../lib/core/untrusted-text.ts';
import { type DockerContext, isOpen } from './context.ts';
import type { DockerEndpointConfig, DockerNetwork } from './engine-client.ts';
import { toPublishedPorts } from './ipv6/published-ports.ts';
import { type DockerLease, formatLeasedCidrs } from './leases.ts';
import type { ResolverManager } from './resolver/resolver-manager.ts';
import type { EndpointDnsSettings, LeaseOwnerContainer } from './state.ts';
import { getEndpointHostVethName } from './veth-manager.ts';

export class ContainerNetworkConfigurator {
  readonly #context: DockerContext;
  readonly #resolvers: ResolverManager;
  /** The ID of each endpoint's container, once it has been set up. There is one for each lease. */
  readonly #configured = createFactMap<string, string>();
  /** Serialises updates, so that a stale container name cannot overwrite a newer one. */
  readonly #queue = new SerialQueue();

  constructor(context: DockerContext, resolvers: ResolverManager) {
    this.#context = context;
    this.#resolvers = resolvers;
  }

  /**
   * Sets up the containers that have joined a network since the last call.
   * @param renamed The ID of a container that has been renamed, or null. That container is set up
   *   again even if it was set up before.
   */
  async setUpPending(renamed: string | null = null): Promise<void> {
    await this.#queue.run('', async () => {
      const { engines, leases } = this.#context;
      const present = new Set(leases.listEndpoints().map(({ id }) => id));
      for (const [endpoint, container] of this.#configured)
        if (container === renamed || !present.has(endpoint)) this.#configured.delete(endpoint);
      const pending = this.listPending();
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
    const { engines, host, workloads } = this.#context;
    const attachments = await host.attachments();
    return await Promise.allSettled(
      Object.entries(network.Containers ?? {}).map(async ([id, { Name: name, EndpointID }]) => {
        const lease = pending.find(({ endpoint }) => endpoint?.id === EndpointID);
        // While a container is still being connected to the network, the engine lists a
        // placeholder instead of the container ID. Until it has started, inspecting it blocks.
        if (lease === undefined || !isContainerId(id) || workloads.containerState(id) === 'stopped')
          return;
        const replica = parseComposeReplica(await engines.labels(engine, id)) ?? undefined;
        await this.#setUp(lease, { id, name, engine, replica }, attachments, network);
      }),
    );
  }

  /** Returns the leases whose container has joined the network but has not been set up yet. */
  listPending(): DockerLease[] {
    return this.#context.leases
      .list()
      .filter(({ endpoint }) => endpoint?.sandbox && !this.#configured.has(endpoint.id));
  }

  async #setUp(
    lease: DockerLease,
    container: LeaseOwnerContainer,
    attachments: readonly AttachedWorkload[],
    network: DockerNetwork,
  ): Promise<void> {
    const { engines, leases, veths, names } = this.#context;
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
    const present = await veths.finishSetup(
      attachment,
      container.id,
      isOpen(this.#context, lease) ? cidr : null,
    );
    const config = (await engines.endpoints(container.engine, container.id)).get(endpoint.network);
    if (hasLeft()) return;
    // Docker adds the container's short ID to the aliases.
    const shortId = container.id.slice(0, SHORT_CONTAINER_ID_LENGTH);
    const chosen = config?.aliases.filter((alias) => alias !== shortId) ?? [];
    const valid = validNames([container.name, ...chosen]);
    // If the container was renamed, remove its old name from DNS, because another container may now
    // use that name.
    const isRenamed = isKnown && before.name !== container.name;
    const former = isRenamed
      ? { container: before.name, givenNames: validNames([before.name]) }
      : null;
    const cidrs = this.#configuredCidrs(present, formatLeasedCidrs(lease));
    try {
      await names?.handleWorkloadAttached(container.id, cidrs, valid, former, container.replica);
    } finally {
      // The container can resolve other names even if its own could not be registered.
      const { sandbox } = endpoint;
      const dns = toDnsSettings([container.name, ...chosen, shortId], config);
      const lostAlias = config && findLostAlias(container, network, config);
      // Only now are the ports known that the engine has chosen.
      const ports = config ? toPublishedPorts(config.hostPorts) : endpoint.ports;
      if (leases.findByEndpoint(endpoint.id)?.endpoint?.sandbox === sandbox)
        leases.update(cidr.address, { endpoint: { ...endpoint, dns, lostAlias, ports } });
      this.#resolvers.handleConfigured(container, sandbox, attachment.netnsPath);
    }
    if (hasLeft()) return names?.handleWorkloadDetached(container.id, formatLeasedCidrs(lease));
    this.#configured.set(endpoint.id, container.id);
    if (isRenamed) leases.update(cidr.address, { container });
  }

  /**
   * Returns the addresses to register in DNS for a container's interface. These are the given
   * addresses and their derived IPv6 addresses, excluding any that are not configured on the
   * interface. For example, a container that started before IPv6 was enabled has no IPv6 address.
   */
  #configuredCidrs(cidrs: readonly string[], given: readonly string[]): readonly string[] {
    return this.#context.hostDeps.ipv6Mapping
      .withDerivedStrings(given)
      .filter((cidr) => cidrs.includes(cidr));
  }

  /**
   * Tells the workload registry which bridge port belongs to a container. The port is different
   * each time the container starts. If the container already has a port from `weave attach`, the
   * registry keeps that port.
   */
  #registerPort(id: string, port: string, attachments: readonly AttachedWorkload[]): void {
    const { workloads } = this.#context;
    const owners = workloads.registry.ports();
    const hasPort = attachments.some(({ portName }) => owners.get(portName) === id);
    if (!hasPort || !workloads.registry.isAttached(id)) workloads.expectWorkload(id, port);
  }

  /** Updates the DNS names of a renamed container that was attached with `weave attach`. */
  async rename(id: string, formerName: string): Promise<void> {
    const { names, workloads, host } = this.#context;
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

/**
 * Returns the name of a container's service if Compose has dropped that alias. It does so when it
 * recreates a network for containers that already exist. A one-off container never had the alias,
 * nor had one that the user connects to an existing network or to another project's.
 */
function findLostAlias(
  { replica }: LeaseOwnerContainer,
  { Labels, Created }: DockerNetwork,
  { aliases, createdMs }: DockerEndpointConfig,
): string | undefined {
  if (replica?.number == null || replica.project !== parseComposeProject(Labels ?? {})) return;
  return Created > createdMs && !aliases.includes(replica.service) ? replica.service : undefined;
}

function toDnsSettings(
  names: readonly string[],
  { hostname, links, priority }: Pick<DockerEndpointConfig, 'hostname' | 'links' | 'priority'> = {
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

const validNames = (texts: readonly string[]): string[] =>
  texts.flatMap((text) => parseOrNull(parseHostName, text) ?? []);
