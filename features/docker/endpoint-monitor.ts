/**
 * Watches the interfaces of running containers on the plugin's networks. It restores the multicast
 * route after a link flap, and reports the containers whose lease is missing from `workloads.json`
 * or whose published ports cannot serve IPv6.
 */
import { hasFlapped, readPortHistories } from '../../host/linux/carrier-changes.ts';
import { type AttachedWorkload, isDefaultRoute } from '../../host/linux/link-state.ts';
import { isContainerId, SHORT_CONTAINER_ID_LENGTH } from '../../lib/core/containers.ts';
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
  /** The containers that had no lease at startup, and have kept their interface since. */
  #containersWithoutLease: readonly AttachedWorkload[] = [];
  /** A cache of the bridge ports that have a lease. It is rebuilt on every miss. */
  #leasedPorts = new Set<string>();
  /** The names of the containers that have IPv6 and published ports, but no IPv6 default route. */
  #containersWithoutIpv6Route: readonly string[] = [];

  constructor(context: DockerContext) {
    this.#context = context;
    context.facts.portsWithLostLeases.provide(() => listPortsWithLostLeases(context));
    context.env.health.watch(() => this.#containersWithoutLease.map(explainLostLease));
    context.env.health.watch(() => context.leases.list().flatMap(explainLostAlias));
    context.env.health.watch(() => this.#containersWithoutIpv6Route.map(explainNoIpv6Route));
  }

  /** Finds the containers without a lease. Call this before the plugin serves requests. */
  async start(): Promise<void> {
    const { host } = this.#context;
    if (![...(await host.interfaceNames())].some((port) => this.#lacksLease(port))) return;
    this.#containersWithoutLease = (await host.attachments()).filter(({ portName, target }) =>
      this.hasLostLease(portName, target),
    );
  }

  /** Call this every few seconds. */
  async check(): Promise<void> {
    await this.#forgetStoppedContainers();
    await this.#restoreMulticastRoutes();
    await this.#checkIpv6Routes();
  }

  /** Returns whether a bridge port belongs to a container whose lease is missing. */
  hasLostLease(port: string, workloadId: string): boolean {
    // A port is attributed to its container only after it has had a lease.
    return isContainerId(workloadId) && this.#lacksLease(port);
  }

  #lacksLease(port: string): boolean {
    if (!isEndpointPort(port) || this.#leasedPorts.has(port)) return false;
    this.#leasedPorts = new Set(
      this.#context.leases.listEndpoints().map(({ id }) => getEndpointHostVethName(id)),
    );
    return !this.#leasedPorts.has(port);
  }

  async #forgetStoppedContainers(): Promise<void> {
    if (this.#containersWithoutLease.length === 0) return;
    const interfaces = await this.#context.host.interfaceNames();
    this.#containersWithoutLease = this.#containersWithoutLease.filter(({ portName }) =>
      interfaces.has(portName),
    );
  }

  async #checkIpv6Routes(): Promise<void> {
    const { host, hostDeps, leases } = this.#context;
    // Docker has added a container's routes by the time that it has names.
    const checked = leases
      .list()
      .filter((lease) => publishesOverIpv6(lease) && lease.endpoint?.dns);
    const attachments = checked.length === 0 ? [] : await host.attachments();
    const names = checked.flatMap(({ endpoint, container }) => {
      const port = getEndpointHostVethName(endpoint?.id ?? '');
      const attachment = attachments.find(({ portName }) => portName === port);
      if (attachment === undefined || container === null) return [];
      using inside = hostDeps.netns.open(attachment.netnsPath);
      return hostDeps.ip.routes(inside, 6).some(isDefaultRoute) ? [] : container.name;
    });
    this.#containersWithoutIpv6Route = [...new Set(names)];
  }

  async #restoreMulticastRoutes(): Promise<void> {
    const { host, veths } = this.#context;
    const ports = new Set(
      this.#context.leases
        .listEndpoints()
        .flatMap(({ id, hasMulticastRoute }) =>
          hasMulticastRoute ? getEndpointHostVethName(id) : [],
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
