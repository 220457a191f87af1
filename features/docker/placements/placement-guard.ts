/**
 * Keeps a Compose service from running here if it is placed on another host. It only reports any
 * other container. See "Placements" in ../README.md.
 */

import { IDLE_SETTINGS, SETTINGS_LABEL } from '../../../lib/api/placement-endpoints.ts';
import { parseComposeProject } from '../../../lib/core/compose-labels.ts';
import { errorFields, RequestError } from '../../../lib/core/errors.ts';
import { OwnedFact } from '../../../lib/core/facts.ts';
import { singleFlight } from '../../../lib/core/io/waiting.ts';
import { type DockerContext, isWatched, listWatchedEngines } from '../context.ts';
import { deferStart } from '../deferred-starts.ts';
import type { ListedContainer } from '../engine-client.ts';
import { toPublishedName } from '../network-entry.ts';
import { type LeaseOwnerContainer, SERVICE_NAME } from '../state.ts';
import {
  type ComposeNetwork,
  isAlive,
  type JudgedContainer,
  judgeContainers,
} from './judge-containers.ts';
import type { PlacementBook } from './placement-book.ts';
import { explainPlacement, findLocalProblems, findRemoteProblems } from './placement-problems.ts';
import { RestartPolicies } from './restart-policies.ts';

export class PlacementGuard {
  /** Reads the engines' state. Call this when a container or a placement has changed. */
  readonly scan = singleFlight(() =>
    this.#scan().catch((error: unknown) => {
      this.needsRescan.value = true;
      this.#logFailure(error);
    }),
  );
  /**
   * Whether the last scan has failed or found a problem. The plugin is not told when a bridge is
   * removed, and the engine may list a container as running just after it has reported its death.
   */
  readonly needsRescan = new OwnedFact(false);
  readonly restartPolicies: RestartPolicies;
  readonly #context: DockerContext;
  readonly #book: PlacementBook;
  /** The IDs of the existing containers that this router has refused or stopped. */
  readonly #blockedIds = new Set<string>();
  /** The engines' containers and Compose's networks, as of the last scan. */
  #containers: readonly ListedContainer[] = [];
  #networks: readonly ComposeNetwork[] = [];

  constructor(context: DockerContext, book: PlacementBook) {
    this.#context = context;
    this.#book = book;
    this.restartPolicies = new RestartPolicies(context);
    context.env.health.watch(() => [
      ...this.#findLocalProblems(),
      ...findRemoteProblems(context, book),
    ]);
  }

  /**
   * Call this when a named container asks for an address. Docker 29, which sends that name, would
   * start the container without the network after a refusal by `assertMayJoin`.
   * @throws {RequestError} `service-misplaced` or `start-deferred`.
   */
  async assertMayStart(name: string): Promise<void> {
    if (this.#book.isEmpty) return;
    for (const { container } of this.#context.leases.list()) {
      if (container?.name === name) this.#assertAnswerable(container);
    }
    for (const { id, replica } of await this.#findMisplaced('name', name)) {
      this.#blockedIds.add(id);
      void this.scan();
      const { reason, advice } = explainPlacement(this.#book, replica);
      throw new RequestError('service-misplaced', `${reason}; ${advice}`, 409);
    }
  }

  /**
   * Call this when a container joins one of the plugin's networks. The engine has then locked the
   * container, but already lists its name with the endpoint.
   * @throws {RequestError} `service-misplaced` or `start-deferred`.
   */
  async assertMayJoin(networkId: string, endpointId: string): Promise<void> {
    if (this.#book.isEmpty) return;
    const { engines, leases } = this.#context;
    this.#assertAnswerable(leases.findByEndpoint(endpointId)?.container ?? null);
    for (const socket of listWatchedEngines(this.#context)) {
      const endpoints = Object.values((await engines.network(socket, networkId))?.Containers ?? {});
      const name = endpoints.find((each) => each.EndpointID === endpointId)?.Name;
      if (name !== undefined) await this.assertMayStart(name);
    }
  }

  /** Returns whether a network replaces a bridge only so that starts on it can be refused. */
  isStandIn(networkId: string): boolean {
    const name = this.#context.networks.get(networkId)?.name;
    return this.#book.heldNetworks.some(
      ({ Name, Labels }) =>
        toPublishedName(Name) === name && Labels[SETTINGS_LABEL] === IDLE_SETTINGS,
    );
  }

  /**
   * An engine that is restoring its containers cannot say which project one comes from. If that
   * matters, the router starts the container afterwards, and decides then.
   */
  #assertAnswerable(owner: LeaseOwnerContainer | null): void {
    if (owner?.replica === undefined || isWatched(this.#context, owner.engine)) return;
    if (this.#book.isPlacedElsewhere(owner.replica)) throw deferStart();
  }

  /** Stops a misplaced container that has started without a network of the plugin. */
  async handleStarted(id: string): Promise<void> {
    const { engines, env } = this.#context;
    try {
      for (const container of this.#book.isEmpty ? [] : await this.#findMisplaced('id', id)) {
        this.#blockedIds.add(id);
        await engines.kill(container);
        env.log.warn('stopped a container that is placed on another host', {
          name: container.name,
        });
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

  /** Withdraws the reports of a project's blocked containers. */
  clearBlocked(project: string): void {
    for (const { id, replica } of this.#containers) {
      if (replica?.project === project) this.#blockedIds.delete(id);
    }
  }

  async #findMisplaced(key: 'id' | 'name', value: string): Promise<JudgedContainer[]> {
    const found: JudgedContainer[] = [];
    for (const socket of listWatchedEngines(this.#context)) {
      const similar = await this.#context.engines.listContainers(socket, { [key]: [value] });
      const suspects = similar.filter(
        (each) => each[key] === value && each.replica && this.#book.isPlacedElsewhere(each.replica),
      );
      if (suspects.length > 0)
        found.push(...judgeContainers(this.#book, suspects, await this.#listNetworks(socket)));
    }
    return found.filter(({ verdict }) => verdict === 'misplaced');
  }

  async #listNetworks(socket: string): Promise<ComposeNetwork[]> {
    const { engines, networks } = this.#context;
    return (await engines.networks(socket)).flatMap(({ Name, Labels, Driver }) => {
      const project = parseComposeProject(Labels ?? {});
      const isWeave = networks.drivers.includes(Driver);
      const isRelevant = project !== null && (isWeave || Driver === 'bridge');
      return isRelevant ? { name: Name, project, isWeave } : [];
    });
  }

  #judgeAll(): JudgedContainer[] {
    return judgeContainers(this.#book, this.#containers, this.#networks);
  }

  #findLocalProblems() {
    return findLocalProblems(this.#book, this.#judgeAll(), this.#networks, this.#blockedIds);
  }

  #logFailure(error: unknown): void {
    this.#context.env.log.warn('failed to check the Compose placements', errorFields(error));
  }

  async #scan(): Promise<void> {
    const { engines, scope } = this.#context;
    const isIdle = (this.#book.isEmpty && this.restartPolicies.isEmpty) || scope.isStopping;
    const sockets = isIdle ? [] : listWatchedEngines(this.#context);
    const containers = await Promise.all(sockets.map((socket) => engines.listContainers(socket)));
    const networks = await Promise.all(sockets.map((socket) => this.#listNetworks(socket)));
    this.#containers = containers.flat();
    this.#networks = networks.flat();
    const judged = this.#judgeAll();
    if (sockets.length > 0 || (this.#book.isEmpty && !scope.isStopping))
      this.#publishCopies(judged);
    const misplaced = judged.filter(({ verdict }) => verdict === 'misplaced');
    await this.restartPolicies.update(sockets, misplaced);
    this.needsRescan.value = this.#findLocalProblems().length > 0;
  }

  #publishCopies(containers: readonly JudgedContainer[]): void {
    const book = this.#book;
    const copies = book.projects.flatMap((project) => {
      const running = containers.flatMap(({ replica, state, verdict }) =>
        replica.project === project && isAlive(state) && verdict !== 'foreign'
          ? replica.service
          : [],
      );
      const applied = [...(book.applied.get(project)?.services ?? [])];
      const names = [...new Set(running)].filter((service) => SERVICE_NAME.test(service));
      return book.concernsThisHost(project) ? { project, applied, running: names.sort() } : [];
    });
    book.directory.publish(copies);
  }
}
