/**
 * Starts the containers that their engine failed to start because of the plugin: either the plugin
 * refused their address request while the engine was restoring them, or the router was not running.
 * They are started one at a time, so that each is identified and gets its own address. The engine
 * records the error in the container's state, so this survives a router restart.
 */
import { SHORT_CONTAINER_ID_LENGTH } from '../../lib/core/container-types.js';
import type { Env } from '../../lib/core/env.js';
import { errorText, RequestError } from '../../lib/core/errors.js';
import type { Problem } from '../../lib/core/problem.js';
import { SerialQueue } from '../../lib/core/serial-queue.js';
import type { DockerEngineClient, ListedContainer } from './engine-client.js';
import { DOCKER_START_FAILED } from './problems.js';

const DEFERRED = 'Weave Net will start this container shortly, so that it keeps its address';
/** The engine's error for a container that shares the network namespace of a stopped one. */
const NO_NAMESPACE = 'cannot join network';
/** Maximum number of consecutive scans. A start that collides with another is deferred again. */
const MAX_PASSES = 3;
/** The sockets for which the `docker` command needs no `-H` option. */
const DEFAULT_SOCKETS = ['/var/run/docker.sock', '/run/docker.sock'];

/** Returns the error that makes the engine leave a container for `DeferredStarts`. */
export const deferStart = (): RequestError => new RequestError('start-deferred', DEFERRED);

/** A container that the router failed to start, and that has not run since. */
export interface FailedStart extends Pick<ListedContainer, 'id' | 'name' | 'engine'> {
  readonly error: string;
}

export interface DeferredStartsDeps {
  readonly engines: Pick<
    DockerEngineClient,
    'runningSockets' | 'listContainers' | 'container' | 'start'
  >;
  readonly isStopping: () => boolean;
  /** The names under which the engine knows the plugin's drivers. */
  readonly drivers: readonly string[];
  /** Called whenever the result of `listFailures()` changes. */
  readonly onChange: () => void;
  readonly env: Pick<Env, 'log' | 'health'>;
}

export class DeferredStarts {
  readonly #deps: DeferredStartsDeps;
  readonly #queue = new SerialQueue();
  /** The failures by container ID. The size is limited by the number of local containers. */
  readonly #failures: Map<string, FailedStart>;
  /**
   * The IDs of the containers that were started since the last `startAll`. If the engine still
   * cannot find the plugin, each further attempt would only lock the container for a long time.
   */
  readonly #attempted = new Set<string>();
  #startingId: string | null = null;
  #needsRetry = false;

  constructor(stored: readonly FailedStart[], deps: DeferredStartsDeps) {
    this.#deps = deps;
    this.#failures = new Map(stored.map((failure) => [failure.id, failure]));
    deps.env.health.watch(() => this.listFailures().map(explainFailedStart));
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
    if (this.#failures.delete(id)) this.#deps.onChange();
  }

  /** Starts all deferred containers. Call this when an engine begins to answer. */
  async startAll(): Promise<void> {
    this.#attempted.clear();
    await this.#scanEngines();
  }

  /** Finishes what `startAll` could not. Call this periodically. */
  async retry(): Promise<void> {
    if (this.#needsRetry) await this.#scanEngines();
  }

  async #scanEngines(): Promise<void> {
    await this.#queue.run('', async () => {
      try {
        for (let pass = 0; pass < MAX_PASSES; pass++) {
          this.#needsRetry = false;
          for (const socket of await this.#deps.engines.runningSockets()) await this.#scan(socket);
          if (!this.#needsRetry) return;
        }
      } catch (error) {
        this.#needsRetry = true;
        this.#deps.env.log.warn('failed to find the Docker containers to start; retrying', {
          error: errorText(error),
        });
      }
    });
  }

  async #scan(socket: string): Promise<void> {
    const { engines } = this.#deps;
    const all = await engines.listContainers(socket);
    // Compose creates a service after those that it depends on, and the engine lists newest first.
    const exited = all.filter(({ state }) => state === 'exited').reverse();
    for (const { id, engine } of this.listFailures()) {
      if (engine === socket && !exited.some((each) => each.id === id)) this.clearFailure(id);
    }
    // A container is listed as restarting until the engine has cleaned up after its failed start.
    for (const container of all.filter(({ state }) => state === 'restarting')) {
      if (await this.#isWaiting(container)) this.#needsRetry = true;
    }
    for (const container of exited) {
      if (!(await this.#isWaiting(container))) continue;
      // Another container may be deferred during this start, so scan again afterwards.
      this.#needsRetry = true;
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
    const { engines, drivers } = this.#deps;
    const config = await engines.container(engine, id);
    if (config === null) return false;
    const { startError, hasRestartPolicy } = config;
    if (!hasRestartPolicy) return false;
    if (startError.includes(DEFERRED)) return true;
    if (this.#attempted.has(id)) return false;
    return drivers.some((driver) => isPluginUnreachable(startError, driver));
  }

  async #start(container: ListedContainer): Promise<boolean> {
    const { engine, id, name } = container;
    const { engines, isStopping, env } = this.#deps;
    if (isStopping()) return false;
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
    if (this.#deps.isStopping()) return;
    this.#failures.set(id, { id, name, engine, error });
    this.#deps.onChange();
  }
}

function explainFailedStart({ id, name, engine, error }: FailedStart): Problem {
  const docker = DEFAULT_SOCKETS.includes(engine) ? 'docker' : `docker -H unix://${engine}`;
  return DOCKER_START_FAILED.create(
    `Docker/${name}`,
    `failed to start container ${name}, which was waiting for the router: ${error}`,
    `fix the cause, and then run '${docker} start ${id.slice(0, SHORT_CONTAINER_ID_LENGTH)}'`,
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
