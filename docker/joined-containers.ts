/**
 * What an engine does not do for the containers that it connects with our networks: settings of
 * their interface, an ARP announcement, DNS names.
 */
import { isContainerId } from '../core/containers.js';
import { parseHostName } from '../core/domain-name.js';
import { formatCidr } from '../core/ip.js';
import type { Ipv6Twins } from '../core/ipv6-twins.js';
import { SerialQueue } from '../core/serial-queue.js';
import type { HostNetwork } from '../host/host-network.js';
import type { Attachment } from '../host/linux/link-state.js';
import type { NameService } from '../workloads/names/name-service.js';
import type { BookRunner } from '../workloads/registry/book-runner.js';
import type { DockerEngines } from './docker-engines.js';
import { type KernelEndpointLinks, portName } from './endpoint-links.js';
import type { Lease, LeasedContainer, Leases } from './leases.js';

export interface JoinedContainersDeps {
  readonly engines: Pick<DockerEngines, 'present' | 'network' | 'aliases'>;
  readonly leases: Leases;
  readonly links: Pick<KernelEndpointLinks, 'complete'>;
  readonly host: Pick<HostNetwork, 'attachments'>;
  readonly twins: Ipv6Twins;
  readonly workloads: Pick<BookRunner, 'expect' | 'containerState'> & {
    readonly book: Pick<BookRunner['book'], 'ports' | 'isAttached' | 'wishOf'>;
  };
  /** null: off. */
  readonly names: Pick<NameService, 'workloadAttached'> | null;
}

export class JoinedContainers {
  readonly #deps: JoinedContainersDeps;
  /** Endpoints whose container is known and set up. BOUNDED by the endpoints. */
  #settled = new Set<string>();
  /** In the order of the events, as each call asks an engine for the present name. */
  readonly #queue = new SerialQueue();

  constructor(deps: JoinedContainersDeps) {
    this.#deps = deps;
  }

  /**
   * Sets up containers that got an endpoint since the last call.
   * @param renamed id of a container that is set up again, since it has another name.
   */
  async settleAll(renamed: string | null = null): Promise<void> {
    await this.#queue.run('', async () => {
      const { engines, host } = this.#deps;
      const fresh = this.#fresh(renamed);
      const networks = new Set(fresh.flatMap(({ endpoint }) => endpoint?.network ?? []));
      for (const socket of networks.size > 0 ? await engines.present() : []) {
        for (const network of networks) {
          const found = await engines.network(socket, network);
          const attachments = await host.attachments();
          for (const [id, { Name, EndpointID }] of Object.entries(found?.Containers ?? {})) {
            const lease = fresh.find(({ endpoint }) => endpoint?.id === EndpointID);
            // While a container is being connected, the engine puts something else here.
            if (lease === undefined || !isContainerId(id)) continue;
            await this.#settle(lease, { id, name: Name, engine: socket }, attachments);
          }
        }
      }
    });
  }

  /** @returns those whose container has joined and is not set up. */
  #fresh(renamed: string | null): Lease[] {
    const used = this.#deps.leases.list().filter(({ endpoint }) => endpoint !== null);
    const before = this.#settled;
    this.#settled = new Set(
      used.flatMap(({ container, endpoint }) => {
        const isSettled = endpoint !== null && before.has(endpoint.id) && container?.id !== renamed;
        return isSettled ? endpoint.id : [];
      }),
    );
    return used.filter(({ endpoint }) => {
      return endpoint !== null && endpoint.sandbox !== '' && !this.#settled.has(endpoint.id);
    });
  }

  async #settle(
    lease: Lease,
    container: LeasedContainer,
    attachments: readonly Attachment[],
  ): Promise<void> {
    const { engines, leases, links, names } = this.#deps;
    const { cidr, endpoint, container: before } = lease;
    if (endpoint === null) return;
    const port = portName(endpoint.id);
    const attachment = attachments.find(({ portName }) => portName === port);
    // The engine is still about to move the interface, or to give it its addresses.
    if (attachment === undefined || !attachment.isUp) return;
    const isKnown = before?.id === container.id;
    if (!isKnown) leases.update(cidr.address, { container });
    this.#tellPort(container.id, port, attachments);
    await links.complete(attachment, container.id);
    const aliases = (await engines.aliases(container.id)).get(endpoint.network) ?? [];
    this.#settled.add(endpoint.id);
    const chosen = aliases.filter((alias) => !container.id.startsWith(alias));
    const valid = [container.name, ...chosen].flatMap(validName);
    // Another container may soon have the name that this one had before.
    const isRenamed = isKnown && before.name !== container.name;
    const former = isRenamed ? { container: before.name, given: validName(before.name) } : null;
    const cidrs = this.#presentOn(attachment, [formatCidr(cidr)]);
    await names?.workloadAttached(container.id, cidrs, valid, former);
    if (isRenamed) leases.update(cidr.address, { container });
  }

  /** One that came before its host had IPv6 lacks those addresses. */
  #presentOn({ cidrs }: Attachment, given: readonly string[]): readonly string[] {
    return this.#deps.twins.completeTexts(given).filter((cidr) => cidrs.includes(cidr));
  }

  /** At each start of a container its port is another one. That of `weave attach` counts as well. */
  #tellPort(id: string, port: string, attachments: readonly Attachment[]): void {
    const { workloads } = this.#deps;
    const holders = workloads.book.ports();
    const hasPort = attachments.some(({ portName }) => holders.get(portName) === id);
    if (!hasPort || !workloads.book.isAttached(id)) workloads.expect(id, port);
  }

  /** A container that `weave attach` attached has another name. */
  async rename(id: string, formerName: string): Promise<void> {
    const { names, workloads, host } = this.#deps;
    await this.#queue.run('', async () => {
      const wish = workloads.book.wishOf(id);
      if (wish === null || workloads.containerState(id) !== 'running') return;
      const ports = workloads.book.ports();
      const attachment = (await host.attachments()).find(
        ({ portName }) => ports.get(portName) === id,
      );
      if (attachment === undefined) return;
      const former = { container: formerName, given: [] };
      const cidrs = this.#presentOn(attachment, wish.cidrs);
      await names?.workloadAttached(id, cidrs, wish.names, former);
    });
  }
}

function validName(text: string): string[] {
  try {
    return [parseHostName(text)];
  } catch {
    return [];
  }
}
