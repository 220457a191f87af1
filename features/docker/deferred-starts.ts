/**
 * Gives each container its reserved address, and never the address of another service. See
 * "Containers keep their addresses" in README.md.
 *
 * It also starts the containers that their engine failed to start because of the plugin: either the
 * plugin refused their address request while the engine was restoring them, or the router was not
 * running. They are started one at a time, so that each is identified and gets its own address. The
 * engine records the error in the container's state, so this survives a router restart.
 */

import { setTimeout as delay } from 'node:timers/promises';
import { SHORT_CONTAINER_ID_LENGTH } from '../../lib/core/containers.ts';
import { errorText, RequestError } from '../../lib/core/errors.ts';
import { OwnedFact } from '../../lib/core/facts.ts';
import { waitAtMost } from '../../lib/core/io/waiting.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { SerialQueue } from '../../lib/core/promises.ts';
import { sh } from '../../lib/core/shell.ts';
import { type DockerContext, isWatched } from './context.ts';
import type { DockerEngineClient, ListedContainer } from './engine-client.ts';
import { type DockerLease, getOwnerKey } from './leases.ts';
import { DOCKER_START_FAILED } from './problems.ts';
import type { FailedStart, LeaseOwnerContainer } from './state.ts';

const DEFERRED = 'Weave Net will start this container shortly, so that it keeps its address';
/** The engine's error for a container that shares the network namespace of a stopped one. */
const NO_NAMESPACE = 'cannot join network';
/** Maximum number of consecutive scans. A start that collides with another is deferred again. */
const MAX_PASSES = 3;
/** The sockets for which the `docker` command needs no `-H` option. */
const DEFAULT_SOCKETS = ['/var/run/docker.sock', '/run/docker.sock'];

/** Returns the error that makes the engine leave a container for `DeferredStarts`. */
export const deferStart = (): RequestError => new RequestError('start-deferred', DEFERRED);

/** How long to wait for the other containers that are starting to leave a single candidate. */
const NARROWING_TIMEOUT_MS = 1000;
/**
 * How much longer to wait for a running container. It is rarely the requester, but the engine locks
 * it while writing the result of a health check, which can take seconds on a busy host.
 */
const RUNNING_TIMEOUT_MS = 10_000;
/** How long the last candidate must stay locked, in case the request came from another engine. */
const CONFIRMATION_MS = 50;
/** Maximum number of containers to inspect for one request. */
const MAX_INSPECTED = 1024;

export class DeferredStarts {
  readonly needsRetry = new OwnedFact(false);
  readonly #context: DockerContext;
  readonly #queue = new SerialQueue();
  /** The failures by container ID. The size is limited by the number of local containers. */
  readonly #failures: Map<string, FailedStart>;
  /**
   * The IDs of the containers that were started since the last `startAll`. If the engine still
   * cannot find the plugin, each further attempt would only lock the container for a long time.
   */
  readonly #attempted = new Set<string>();
  #startingId: string | null = null;

  constructor(context: DockerContext) {
    this.#context = context;
    this.#failures = new Map(
      context.saved.loaded.failedStarts.map((failure) => [failure.id, failure]),
    );
    context.saved.registerProvider('failedStarts', () => this.listFailures());
    context.env.health.watch(() => this.listFailures().map(explainFailedStart));
  }

  /** The ID of the container that is being started, or null. */
  get startingId(): string | null {
    return this.#startingId;
  }

  listFailures(): FailedStart[] {
    return [...this.#failures.values()];
  }

  /** Withdraws the warning about a container. Call this when it starts or is removed. */
  clearFailure(id: string): void {
    if (this.#failures.delete(id)) this.#context.saved.markDirty();
  }

  /** Starts all deferred containers. Call this when an engine begins to answer. */
  async startAll(): Promise<void> {
    this.#attempted.clear();
    await this.#scanEngines();
  }

  /** Finishes what `startAll` could not. Call this periodically. */
  async retry(): Promise<void> {
    if (this.needsRetry.value) await this.#scanEngines();
  }

  async #scanEngines(): Promise<void> {
    await this.#queue.run('', async () => {
      try {
        for (let pass = 0; pass < MAX_PASSES; pass++) {
          this.needsRetry.value = false;
          for (const socket of await this.#context.engines.runningSockets())
            await this.#scan(socket);
          if (!this.needsRetry.value) return;
        }
      } catch (error) {
        this.needsRetry.value = true;
        this.#context.env.log.warn('failed to find the Docker containers to start; retrying', {
          error: errorText(error),
        });
      }
    });
  }

  async #scan(socket: string): Promise<void> {
    const { engines } = this.#context;
    const all = await engines.listContainers(socket);
    // Compose creates a service after those that it depends on, and the engine lists newest first.
    const exited = all.filter(({ state }) => state === 'exited').reverse();
    for (const { id, engine } of this.listFailures()) {
      if (engine === socket && !exited.some((each) => each.id === id)) this.clearFailure(id);
    }
    // A container is listed as restarting until the engine has cleaned up after its failed start.
    for (const container of all.filter(({ state }) => state === 'restarting')) {
      if (await this.#isWaiting(container)) this.needsRetry.value = true;
    }
    for (const container of exited) {
      if (!(await this.#isWaiting(container))) continue;
      // Another container may be deferred during this start, so scan again afterwards.
      this.needsRetry.value = true;
      const isRunning = await this.#start(container);
      const modes = [container.id, container.name].map((target) => `container:${target}`);
      for (const sidecar of exited.filter(({ networkMode }) => modes.includes(networkMode))) {
        const { hasRestartPolicy, startError } =
          (await engines.container(socket, sidecar.id)) ?? {};
        if (!hasRestartPolicy || !startError?.includes(NO_NAMESPACE)) continue;
        if (isRunning) await this.#start(sidecar);
        else this.#recordFailure(sidecar, `it shares the network of ${container.name}`);
      }
    }
  }

  /**
   * Reports whether a container's last start failed because of the plugin. The engine clears the
   * error when a start succeeds, so a container that the user has stopped since has none.
   */
  async #isWaiting({ engine, id }: ListedContainer): Promise<boolean> {
    const { engines, networks } = this.#context;
    const config = await engines.container(engine, id);
    if (config === null) return false;
    const { startError, hasRestartPolicy } = config;
    if (!hasRestartPolicy) return false;
    if (startError.includes(DEFERRED)) return true;
    if (this.#attempted.has(id)) return false;
    return networks.drivers.some((driver) => isPluginUnreachable(startError, driver));
  }

  async #start(container: ListedContainer): Promise<boolean> {
    const { engine, id, name } = container;
    const { engines, scope, env } = this.#context;
    if (scope.isStopping) return false;
    this.#startingId = id;
    this.#attempted.add(id);
    try {
      await engines.start(engine, id);
      this.clearFailure(id);
      env.log.info('started a Docker container that was waiting for its address', { name });
      return true;
    } catch (error) {
      env.log.warn('failed to start a Docker container', { name, error: errorText(error) });
      this.#recordFailure(container, errorText(error));
      return false;
    } finally {
      this.#startingId = null;
    }
  }

  #recordFailure({ id, name, engine }: ListedContainer, error: string): void {
    // The next router tries again.
    if (this.#context.scope.isStopping) return;
    this.#failures.set(id, { id, name, engine, error });
    this.#context.saved.markDirty();
  }
}

function explainFailedStart({ id, name, engine, error }: FailedStart): Problem {
  const docker = DEFAULT_SOCKETS.includes(engine) ? 'docker' : sh`docker -H unix://${engine}`;
  return DOCKER_START_FAILED.create(
    `Docker/${name}`,
    `failed to start container ${name}, which was waiting for the router: ${error}`,
    `fix the cause, and then run '${docker} ${sh`start ${id.slice(0, SHORT_CONTAINER_ID_LENGTH)}`}'`,
  );
}

/**
 * Recognises the engine's errors for a plugin whose socket is missing or refuses connections.
 * Source: Docker 20.10 and 28, plugin/errors.go and pkg/plugins.
 */
const isPluginUnreachable = (error: string, driver: string): boolean =>
  [`plugin "${driver}" not found`, `/${driver}.sock: connect: `].some((text) =>
    error.includes(text),
  );

/**
 * Returns the reservations that belong to the requesting container, best first.
 * @param leases The leases in the requested range.
 * @param name The container's name, which Docker 29 and later send.
 * @throws {RequestError} `start-deferred` if the router will start the container itself.
 */
export async function matchReservations(
  context: DockerContext,
  deferredStarts: DeferredStarts,
  leases: readonly DockerLease[],
  name: string | null,
): Promise<DockerLease[]> {
  const { engines } = context;
  const sockets = [...new Set(leases.flatMap(({ container }) => container?.engine ?? []))];
  const reserved = leases
    .filter(({ isReleased }) => isReleased)
    .reverse()
    .sort(byPreference);
  for (const socket of sockets) {
    if (isWatched(context, socket) || !(await engines.isSilent(socket))) continue;
    // The engine is restoring its containers, and answers no request until they have started.
    const own = reserved.filter(
      ({ container, expiresAtMs }) => container?.name === name && expiresAtMs === undefined,
    );
    if (own.length > 0) return own;
    throw deferStart();
  }
  if (reserved.length === 0) return [];
  const lists = sockets.map((socket) => engines.listContainers(socket).catch(() => []));
  const all = (await Promise.all(lists)).flat();
  const findUsable = createLookup(reserved, all);
  const candidates =
    name === null
      ? await findLocked(engines, all, (container) => findUsable([container]).length > 0)
      : all.filter((container) => container.name === name);
  if (candidates.length > 1) {
    // No user is waiting for these starts, so they can be repeated one at a time.
    const others = candidates.filter(({ id }) => id !== deferredStarts.startingId);
    if (others.length < candidates.length && others.every(({ state }) => state === 'restarting'))
      throw deferStart();
  }
  return new Set(candidates.map(getServiceKey)).size === 1 ? findUsable(candidates) : [];
}

/**
 * Returns the containers that may be the requester, or none if it has no reservation. The engine
 * locks the requester until the plugin replies, so each container that answers is ruled out.
 */
async function findLocked(
  engines: DockerEngineClient,
  all: readonly ListedContainer[],
  hasReservation: (container: ListedContainer) => boolean,
): Promise<ListedContainer[]> {
  const owners = new Set(all.filter(hasReservation));
  if (owners.size === 0 || all.length > MAX_INSPECTED) return [];
  const locked = new Set(all);
  const isDecided = new Promise<void>((resolve) => {
    const check = (): void => {
      if (locked.size === 1 || owners.size === 0) resolve();
    };
    check();
    for (const container of all) {
      engines.waitUntilUnlocked(container).then(
        () => {
          locked.delete(container);
          owners.delete(container);
          check();
        },
        // A container whose request failed remains a candidate.
        () => {},
      );
    }
  });
  await waitAtMost(isDecided, NARROWING_TIMEOUT_MS + 10 * all.length);
  if ([...locked].some(({ state }) => state === 'running'))
    await waitAtMost(isDecided, RUNNING_TIMEOUT_MS);
  if (owners.size > 0) await delay(CONFIRMATION_MS);
  return owners.size === 0 ? [] : [...locked];
}

/**
 * Creates a function that returns the reservations of some containers of one service: first their
 * own, and then those of the service that no stopped container is waiting for.
 */
function createLookup(reserved: readonly DockerLease[], all: readonly ListedContainer[]) {
  const stopped = new Set(all.filter(({ state }) => state !== 'running').map(getOwnerKey));
  const entries = reserved.flatMap((lease) =>
    lease.container === null
      ? []
      : { lease, owner: getOwnerKey(lease.container), service: getServiceKey(lease.container) },
  );
  return (containers: readonly ListedContainer[]): DockerLease[] => {
    const owners = new Set(containers.map(getOwnerKey));
    const services = new Set(containers.map(getServiceKey));
    return [
      ...entries.filter(({ owner }) => owners.has(owner)),
      ...entries.filter(({ owner, service }) => services.has(service) && !stopped.has(owner)),
    ].map(({ lease }) => lease);
  };
}

/** Returns a key that is equal for containers that can stand in for each other. */
const getServiceKey = ({ id, replica }: Pick<LeaseOwnerContainer, 'id' | 'replica'>): string =>
  replica?.number == null ? id : `${replica.project}/${replica.service}`;

/** Sorts a container's current reservation before the ones that it had earlier. */
const byPreference = (a: DockerLease, b: DockerLease): number =>
  (b.expiresAtMs ?? Number.MAX_SAFE_INTEGER) - (a.expiresAtMs ?? Number.MAX_SAFE_INTEGER);
