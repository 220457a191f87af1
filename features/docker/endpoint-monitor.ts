/**
 * Watches the interfaces of running containers on the plugin's networks. It restores the multicast
 * route after a link flap, and reports the containers whose lease is missing from `workloads.json`
 * or whose published ports cannot serve IPv6.
 */

import { hasFlapped, readPortHistories } from '../../host/linux/carrier-changes.ts';
import { type AttachedWorkload, isDefaultRoute } from '../../host/linux/link-state.ts';
import { isContainerId, SHORT_CONTAINER_ID_LENGTH } from '../../lib/core/containers.ts';
import { OwnedFact } from '../../lib/core/facts.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { FIREWALL_BLOCKS } from '../../lib/core/problems.ts';
import { sh } from '../../lib/core/shell.ts';
import { WORKLOAD_SETTINGS_LOST } from '../../workloads/problems.ts';
import type { DockerContext } from './context.ts';
import { type DockerLease, publishesOverIpv6 } from './leases.ts';
import { COMPOSE_ALIAS_LOST } from './problems.ts';
import { getEndpointHostVethName, isEndpointPort } from './veth-manager.ts';

export class EndpointMonitor {
  readonly #context: DockerContext;
  /** The carrier changes of each bridge port when its multicast route was last restored. */
  readonly #carrierChangesAtRestore = new Map<string, number | null>();
  /** The containers that had no lease at startup. */
  #containersWithoutLease: readonly AttachedWorkload[] = [];
  /** The names of the containers that have IPv6 and published ports, but no IPv6 default route. */
  readonly #containersWithoutIpv6Route = new OwnedFact<readonly string[]>([]);

  constructor(context: DockerContext) {
    this.#context = context;
    context.facts.portsWithLostLeases.provide(() => listPortsWithLostLeases(context));
    context.env.health.watch(() =>
      this.#containersWithoutLease.filter(this.#lacksLease).map(explainLostLease),
    );
    context.env.health.watch(() => context.leases.list().flatMap(explainLostAlias));
    context.env.health.watch(() => this.#containersWithoutIpv6Route.value.map(explainNoIpv6Route));
  }

  /** Finds the containers without a lease. Call this before the plugin serves requests. */
  async start(): Promise<void> {
    const { host, facts } = this.#context;
    if (facts.portsWithLostLeases.value.size === 0) return;
    this.#containersWithoutLease = (await host.attachments()).filter(
      (each) => isContainerId(each.target) && this.#lacksLease(each),
    );
  }

  readonly #lacksLease = ({ portName }: { portName: string }): boolean =>
    this.#context.facts.portsWithLostLeases.value.has(portName);

  get needsIpv6Check(): boolean {
    return this.#listIpv6Publishers().length + this.#containersWithoutIpv6Route.value.length > 0;
  }

  #listIpv6Publishers(): DockerLease[] {
    // Docker has added a container's routes by the time that it has names.
    return this.#context.leases
      .list()
      .filter((lease) => publishesOverIpv6(lease) && lease.endpoint?.dns);
  }

  /** Call this periodically, because the host gets no event for a route inside a container. */
  async checkIpv6Routes(): Promise<void> {
    const { host, hostDeps } = this.#context;
    const checked = this.#listIpv6Publishers();
    const attachments = checked.length === 0 ? [] : await host.attachments();
    const names = checked.flatMap(({ endpoint, container }) => {
      const port = getEndpointHostVethName(endpoint?.id ?? '');
      const attachment = attachments.find(({ portName }) => portName === port);
      if (attachment === undefined || container === null) return [];
      using inside = hostDeps.netns.open(attachment.netnsPath);
      return hostDeps.ip.routes(inside, 6).some(isDefaultRoute) ? [] : container.name;
    });
    this.#containersWithoutIpv6Route.value = [...new Set(names)];
  }

  async restoreMulticastRoutes(): Promise<void> {
    const { host, veths } = this.#context;
    // Until a container has names, Docker may still add the route, and would fail if it existed.
    const ports = new Set(
      this.#context.leases
        .listEndpoints()
        .flatMap(({ id, hasMulticastRoute, dns }) =>
          hasMulticastRoute && dns ? getEndpointHostVethName(id) : [],
        ),
    );
    for (const port of this.#carrierChangesAtRestore.keys())
      if (!ports.has(port)) this.#carrierChangesAtRestore.delete(port);
    if (ports.size === 0) return;
    const histories = readPortHistories(this.#context.hostDeps.monitor);
    for (const port of ports) {
      const changes = histories.get(port)?.carrierChanges ?? null;
      if (!hasFlapped(changes) || this.#carrierChangesAtRestore.get(port) === changes) continue;
      // Scan after reading the count, so that a link that comes up in between is seen next time.
      const [attachment] = await host.attachments(({ name }) => name === port);
      // Try once for each flap, so that one failing container cannot hold up the others.
      this.#carrierChangesAtRestore.set(port, changes);
      if (attachment?.isUp) veths.addMulticastRoute(attachment);
    }
  }
}

function listPortsWithLostLeases({ hostDeps: { ip, netns }, leases }: DockerContext): Set<string> {
  const leased = new Set(leases.listEndpoints().map(({ id }) => getEndpointHostVethName(id)));
  // A new port gets its lease before the engine moves its other end into the container.
  const moved = ip.links(netns.host).filter(({ peerNetnsId }) => peerNetnsId !== null);
  return new Set(moved.map(({ name }) => name).filter(isEndpointPort)).difference(leased);
}

/** Compose reconnects containers without their aliases when a network's settings change. */
function explainLostAlias({ container, endpoint }: DockerLease): Problem | [] {
  if (!container || !endpoint?.lostAlias) return [];
  return COMPOSE_ALIAS_LOST.create(
    `Docker/${container.name}`,
    `container ${container.name} was reconnected without its aliases, such as ${endpoint.lostAlias}`,
    sh`in its project's directory, run 'docker compose up -d --no-deps --force-recreate ${endpoint.lostAlias}' with your usual -f and -p options`,
  );
}

const explainNoIpv6Route = (name: string): Problem =>
  FIREWALL_BLOCKS.create(
    `Docker/IPv6/${name}`,
    `container ${name} has no IPv6 default route, so its published ports refuse IPv6 clients, which would otherwise appear as a private address`,
    'give IPv6 to the network that provides its default route, or publish its ports on IPv4 only, as in "0.0.0.0:25:25"',
  );

function explainLostLease({ target }: AttachedWorkload): Problem {
  const id = target.slice(0, SHORT_CONTAINER_ID_LENGTH);
  return WORKLOAD_SETTINGS_LOST.create(
    `docker/${id}`,
    `the networks and DNS names of container ${id} are missing from the router's saved state, so it may be blocked`,
    sh`to register them again, run 'docker restart ${id}'`,
  );
}
