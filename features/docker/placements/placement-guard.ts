/**
 * Keeps Compose services from starting on a host where they are not placed, and reports what
 * differs from a placement. See "Placements" in ../README.md.
 */
import { formatPlaces } from '../../../lib/api/placement-endpoints.js';
import { type ComposeReplica, parseComposeProject } from '../../../lib/core/compose-labels.js';
import { errorFields, RequestError } from '../../../lib/core/errors.js';
import { singleFlight } from '../../../lib/core/io/waiting.js';
import type { Problem } from '../../../lib/core/problem.js';
import { sh } from '../../../lib/core/shell.js';
import { toSafeWord } from '../../../lib/core/untrusted-text.js';
import { COMPOSE_SERVICE_SPLIT } from '../../../workloads/problems.js';
import { type DockerContext, isWatched } from '../context.js';
import type { ListedContainer } from '../engine-client.js';
import { type LeaseOwnerContainer, SERVICE_NAME } from '../state.js';
import type { PlacementBook, ServiceId } from './placement-book.js';

const IN_DIRECTORY = "in the project's directory";
const APPLY = `run 'weave compose' ${IN_DIRECTORY}, and then the command that it prints`;

const isAlive = (state: string): boolean => ['running', 'paused', 'restarting'].includes(state);

export class PlacementGuard {
  /** Reads the engines' state. Call this when a container or a placement has changed. */
  readonly scan = singleFlight(() =>
    this.#scan().catch((error: unknown) => this.#logFailure(error)),
  );
  readonly #context: DockerContext;
  readonly #book: PlacementBook;
  /** The IDs of the existing containers that this router has refused or stopped. */
  readonly #blockedIds = new Set<string>();
  /** The engines' containers and Compose's networks, as of the last scan. */
  #containers: readonly ListedContainer[] = [];
  #networks: readonly { readonly name: string; readonly project: string }[] = [];

  constructor(context: DockerContext, book: PlacementBook) {
    this.#context = context;
    this.#book = book;
    context.env.health.watch(() => [
      ...this.#findMisplacedHere(),
      ...this.#findMisplacedElsewhere(),
      ...this.#findUnapplied(),
      ...this.#findNewNetworks(),
    ]);
  }

  /**
   * Call this when a named container asks for an address. Docker 29, which sends that name, would
   * start the container without the network after a refusal by `assertMayJoin`.
   * @throws {RequestError} `service-misplaced`
   */
  async assertMayStart(name: string): Promise<void> {
    if (this.#book.isEmpty) return;
    const { engines, leases } = this.#context;
    for (const lease of leases.list()) {
      if (lease.container?.name === name) this.#assertRestoredAllowed(lease.container);
    }
    for (const socket of this.#listWatchedEngines()) {
      const similar = await engines.listContainers(socket, { name: [name] });
      this.#assertAllowed(similar.find((each) => each.name === name));
    }
  }

  /**
   * Call this when a container joins one of the plugin's networks. The engine has then locked the
   * container, but already lists its name with the endpoint.
   * @throws {RequestError} `service-misplaced`
   */
  async assertMayJoin(networkId: string, endpointId: string): Promise<void> {
    if (this.#book.isEmpty) return;
    const { engines, leases } = this.#context;
    this.#assertRestoredAllowed(leases.findByEndpoint(endpointId)?.container ?? null);
    for (const socket of this.#listWatchedEngines()) {
      const endpoints = Object.values((await engines.network(socket, networkId))?.Containers ?? {});
      const name = endpoints.find((each) => each.EndpointID === endpointId)?.Name;
      if (name !== undefined) await this.assertMayStart(name);
    }
  }

  /** An engine that is restoring its containers answers nothing, but they have reservations. */
  #assertRestoredAllowed(owner: LeaseOwnerContainer | null): void {
    if (owner !== null && !isWatched(this.#context, owner.engine)) this.#assertAllowed(owner);
  }

  #assertAllowed(container: LeaseOwnerContainer | undefined): void {
    if (container?.replica === undefined || this.#book.allows(container.replica)) return;
    this.#blockedIds.add(container.id);
    void this.scan();
    const { reason, advice } = this.#explain(container.replica);
    throw new RequestError('service-misplaced', `${reason}; ${advice}`, 409);
  }

  /** Stops a misplaced container, which can start only on Docker's own networks. */
  async handleStarted(id: string): Promise<void> {
    const { engines, env } = this.#context;
    try {
      for (const socket of this.#book.isEmpty ? [] : this.#listWatchedEngines()) {
        for (const container of this.#listMisplaced(
          await engines.listContainers(socket, { id: [id] }),
        )) {
          this.#blockedIds.add(id);
          await engines.halt(container);
          env.log.warn('stopped a container that is not placed on this host', {
            name: container.name,
          });
        }
      }
    } catch (error) {
      this.#logFailure(error);
    }
    await this.scan();
  }

  async handleDestroyed(id: string): Promise<void> {
    this.#blockedIds.delete(id);
    await this.scan();
  }

  /**
   * Call this periodically. The plugin is not told when a bridge is removed, and the engine may
   * list a container as running just after it has reported its death.
   */
  async recheck(): Promise<void> {
    const isRunning = this.#listMisplaced().some(({ state }) => isAlive(state));
    if (isRunning || this.#findNewNetworks().length > 0) await this.scan();
  }

  /** Withdraws the reports of a project's blocked containers. */
  clearBlocked(project: string): void {
    for (const { id, replica } of this.#containers) {
      if (replica?.project === project) this.#blockedIds.delete(id);
    }
  }

  #logFailure(error: unknown): void {
    this.#context.env.log.warn('failed to check the Compose placements', errorFields(error));
  }

  async #scan(): Promise<void> {
    const { engines, scope } = this.#context;
    const sockets = this.#book.isEmpty || scope.isStopping ? [] : this.#listWatchedEngines();
    const containers = await Promise.all(sockets.map((socket) => engines.listContainers(socket)));
    this.#containers = containers.flat();
    if (sockets.length > 0 || (this.#book.isEmpty && !scope.isStopping)) this.#publishCopies();
    const networks = await Promise.all(sockets.map((socket) => engines.networks(socket)));
    this.#networks = networks.flat().flatMap(({ Name, Labels, Driver }) => {
      const project = parseComposeProject(Labels ?? {});
      return project === null || Driver !== 'bridge' ? [] : { name: Name, project };
    });
  }

  #publishCopies(): void {
    const book = this.#book;
    const copies = book.projects.flatMap((project) => {
      const running = this.#containers.flatMap(({ replica, state }) =>
        replica?.project === project && isAlive(state) && SERVICE_NAME.test(replica.service)
          ? replica.service
          : [],
      );
      const applied = [...(book.applied.get(project)?.services ?? [])];
      return book.concernsThisHost(project)
        ? { project, applied, running: [...new Set(running)].sort() }
        : [];
    });
    book.directory.publish(copies);
  }

  #listWatchedEngines(): string[] {
    return this.#context.engines.dockerSockets.filter((each) => isWatched(this.#context, each));
  }

  /** A host that a placement does not name may have an unrelated project of the same name. */
  #listMisplaced(
    containers = this.#containers,
  ): (ListedContainer & { readonly replica: ComposeReplica })[] {
    return containers.flatMap(({ replica, ...container }) => {
      if (replica === undefined || this.#book.allows(replica)) return [];
      const counts =
        this.#book.concernsThisHost(replica.project) || this.#blockedIds.has(container.id);
      return counts ? { ...container, replica } : [];
    });
  }

  #explain({ project, service }: ServiceId): { reason: string; advice: string } {
    const places = this.#book.placesOf(project);
    const hosts = places.flatMap(({ host, services }) => (services.includes(service) ? host : []));
    const subject = `the service ${toSafeWord(service)} of the project ${project}`;
    if (hosts.length > 0)
      return {
        reason: `${subject} is placed on ${hosts.join(', ')}`,
        advice: APPLY,
      };
    const where = this.#book.signed.has(project) ? 'an admin' : 'each host';
    return {
      reason: `${subject} is not placed on any host`,
      advice: `add it to '${sh`weave compose ${formatPlaces(places)}`}', and run that on ${where}, ${IN_DIRECTORY}`,
    };
  }

  #findMisplacedHere(): Problem[] {
    return this.#listMisplaced().flatMap(({ id, name, state, replica }) => {
      const isBlocked = this.#blockedIds.has(id);
      if (!isBlocked && !isAlive(state)) return [];
      const { reason, advice } = this.#explain(replica);
      return COMPOSE_SERVICE_SPLIT.create(
        `Docker/placement/${name}`,
        `${reason}, ${isBlocked ? `so ${name} was kept from running here` : `but ${name} runs here`}`,
        advice,
      );
    });
  }

  /** Another host may know its containers on Weave Net but not the placement, or the reverse. */
  #findMisplacedElsewhere(): Problem[] {
    const { containers, localPeer, mesh } = this.#context;
    const { signed, directory } = this.#book;
    const running = [
      ...[...signed.keys()]
        .flatMap((project) => directory.find(project))
        .flatMap(({ host, project, running }) =>
          running.map((service) => ({ host, project, service })),
        ),
      ...(signed.size === 0 ? [] : containers.list()).flatMap(({ origin, replica, health }) =>
        replica === null || health === 'stopped' ? [] : { host: origin, ...replica },
      ),
    ];
    const problems = running.flatMap(({ host, ...service }) => {
      if (host === localPeer || !mesh.findPeer(host) || this.#book.allows(service, host)) return [];
      const { reason, advice } = this.#explain(service);
      const name = this.#book.nameOf(host);
      return COMPOSE_SERVICE_SPLIT.create(
        `Docker/placement/${name}/${service.service}.${service.project}`,
        `${reason}, but runs on ${name}`,
        advice === APPLY ? `on ${name}, ${advice}` : advice,
      );
    });
    return [...new Map(problems.map((problem) => [problem.message, problem])).values()];
  }

  #findUnapplied(): Problem[] {
    const { localPeer, mesh } = this.#context;
    return [...this.#book.signed].flatMap(([project, placement]) => {
      const own = { host: localPeer, applied: this.#book.applied.get(project)?.services ?? [] };
      const others = this.#book.directory.find(project).filter(({ host }) => mesh.findPeer(host));
      return [own, ...others].flatMap(({ host, applied }) => {
        const placed = placement.get(host) ?? [];
        if (`${[...placed].sort()}` === `${[...applied].sort()}`) return [];
        const name = host === localPeer ? 'this host' : this.#book.nameOf(host);
        return COMPOSE_SERVICE_SPLIT.create(
          `Docker/placement/${name}/${project}`,
          `the project ${project} has ${placed.join(', ') || 'no service'} placed on ${name}, but its copy there is set up for ${applied.join(', ') || 'none'}`,
          `on ${name}, ${APPLY}`,
        );
      });
    });
  }

  #findNewNetworks(): Problem[] {
    return this.#networks.flatMap(({ name, project }) => {
      if (this.#book.applied.get(project)?.otherNetworks.includes(name) !== false) return [];
      return COMPOSE_SERVICE_SPLIT.create(
        `Docker/placement/network/${name}`,
        `the network ${name} of the placed project ${project} is a local bridge, so it does not reach other hosts`,
        `${APPLY}; if the project no longer has it, run '${sh`docker network rm ${name}`}'`,
      );
    });
  }
}
