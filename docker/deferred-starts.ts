/**
 * Starts the containers whose address request the plugin refused while their engine was restoring
 * them. They are started one at a time, so that each is identified and gets its own address. The
 * engine records the refusal in the container's state, so this survives a router restart.
 */
import type { Env } from '../core/env.js';
import { errorText, RequestError } from '../core/errors.js';
import { SerialQueue } from '../core/serial-queue.js';
import type { DockerEngineClient, ListedContainer } from './engine-client.js';

const DEFERRED = 'Weave Net will start this container shortly, so that it keeps its address';
/** The engine's error for a container that shares the network namespace of a stopped one. */
const NO_NAMESPACE = 'cannot join network';
/** Maximum number of consecutive scans. A start that collides with another is deferred again. */
const MAX_PASSES = 3;

/** Returns the error that makes the engine leave a container for `DeferredStarts`. */
export const deferStart = (): RequestError => new RequestError('start-deferred', DEFERRED);

export interface DeferredStartsDeps {
  readonly engines: Pick<
    DockerEngineClient,
    'runningSockets' | 'listContainers' | 'container' | 'start'
  >;
  readonly isStopping: () => boolean;
  readonly env: Pick<Env, 'log'>;
}

export class DeferredStarts {
  readonly #deps: DeferredStartsDeps;
  readonly #queue = new SerialQueue();
  #startingId: string | null = null;
  #needsRetry = false;

  constructor(deps: DeferredStartsDeps) {
    this.#deps = deps;
  }

  /** The ID of the container that is being started, or null. */
  get startingId(): string | null {
    return this.#startingId;
  }

  /** Starts all deferred containers. Call this when an engine begins to answer. */
  async startAll(): Promise<void> {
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

  /** Finishes what `startAll` could not. Call this periodically. */
  async retry(): Promise<void> {
    if (this.#needsRetry) await this.startAll();
  }

  async #scan(socket: string): Promise<void> {
    const { engines } = this.#deps;
    const all = await engines.listContainers(socket);
    // Compose creates a service after those that it depends on, and the engine lists newest first.
    const exited = all.filter(({ state }) => state === 'exited').reverse();
    for (const container of exited) {
      const config = await engines.container(socket, container.id);
      if (config?.startError.includes(DEFERRED) !== true) continue;
      // Another container may be deferred during this start, so scan again afterwards.
      this.#needsRetry = true;
      if (!(await this.#start(container))) continue;
      const modes = [container.id, container.name].map((target) => `container:${target}`);
      for (const sidecar of exited.filter(({ networkMode }) => modes.includes(networkMode))) {
        const { hasRestartPolicy, startError } =
          (await engines.container(socket, sidecar.id)) ?? {};
        if (hasRestartPolicy && startError?.includes(NO_NAMESPACE)) await this.#start(sidecar);
      }
    }
  }

  async #start({ engine, id, name }: ListedContainer): Promise<boolean> {
    const { engines, isStopping, env } = this.#deps;
    if (isStopping()) return false;
    this.#startingId = id;
    try {
      await engines.start(engine, id);
      env.log.info('started a Docker container that was waiting for its address', { name });
      return true;
    } catch (error) {
      env.log.warn('failed to start a Docker container', { name, error: errorText(error) });
      return false;
    } finally {
      this.#startingId = null;
    }
  }
}
