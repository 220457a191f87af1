/**
 * Gives a container a new address by disconnecting it from its Docker network and connecting it
 * again. Connecting may fail, for example because no address is free. In that case, the attempt is
 * repeated until it succeeds. Pending reconnections are persisted across router restarts, because
 * Docker would never retry them.
 */

import { errorText } from '../../lib/core/errors.js';
import { OPERATION_FAILED } from '../../lib/core/problems.js';
import type { DockerContext } from './context.js';
import type { PendingContainerReconnect } from './state.js';

export class ContainerReconnector {
  /**
   * Maps each pending reconnection to its last error message, or to null if no attempt has failed
   * yet. The size is limited by the number of local containers.
   */
  readonly #pendingReconnects = new Map<PendingContainerReconnect, string | null>();
  /**
   * Reconnections that `start` is still working on. The size is limited by the number of local
   * containers.
   */
  readonly #reconnectsInProgress = new Set<PendingContainerReconnect>();
  readonly #context: DockerContext;

  constructor(context: DockerContext) {
    for (const reconnection of context.saved.loaded.reconnections)
      this.#pendingReconnects.set(reconnection, null);
    this.#context = context;
    context.saved.registerProvider('reconnections', () => this.list());
    context.env.health.watch(() =>
      [...this.#pendingReconnects].flatMap(([{ container }, lastError]) => {
        const text = `failed to reconnect container ${container.name} to its Docker network with a new address: ${lastError}`;
        return lastError === null
          ? []
          : OPERATION_FAILED.create(`Docker/reconnect/${container.name}`, text);
      }),
    );
  }

  list(): readonly PendingContainerReconnect[] {
    return [...this.#pendingReconnects.keys()];
  }

  /**
   * Disconnects a container from its Docker network, calls the `between` callback, and then
   * connects the container again.
   * @throws {WeaveError} If a step fails. If connecting fails, `retry` tries it again later.
   */
  async start(
    reconnection: PendingContainerReconnect,
    between: () => Promise<void>,
  ): Promise<void> {
    const { engines } = this.#context;
    this.#pendingReconnects.set(reconnection, null);
    this.#reconnectsInProgress.add(reconnection);
    await this.#save();
    try {
      await engines.disconnect(
        reconnection.engine,
        reconnection.network,
        reconnection.container.id,
      );
      await between();
    } finally {
      await this.#connect(reconnection).finally(() =>
        this.#reconnectsInProgress.delete(reconnection),
      );
    }
  }

  /** Retries the pending reconnections. Call this periodically. */
  async retry(): Promise<void> {
    const { engines } = this.#context;
    if (this.#pendingReconnects.size === 0) return;
    const present = await engines.responsiveSockets();
    for (const reconnection of this.list()) {
      if (!present.includes(reconnection.engine) || this.#reconnectsInProgress.has(reconnection))
        continue;
      const isGone =
        (await engines.container(reconnection.engine, reconnection.container.id)) === null;
      if (isGone) await this.#finish(reconnection);
      else await this.#connect(reconnection).catch(() => {});
    }
  }

  async #connect(reconnection: PendingContainerReconnect): Promise<void> {
    const { engines } = this.#context;
    const { engine, container, network, aliases } = reconnection;
    try {
      // The user may have reconnected the container or deleted the network in the meantime.
      const isConnected = (await engines.endpoints(engine, container.id)).has(network);
      if (!isConnected && (await engines.network(engine, network)) !== null) {
        await engines.connect(engine, network, container.id, aliases);
      }
      await this.#finish(reconnection);
    } catch (error) {
      this.#pendingReconnects.set(reconnection, errorText(error));
      throw error;
    }
  }

  async #finish(reconnection: PendingContainerReconnect): Promise<void> {
    this.#pendingReconnects.delete(reconnection);
    await this.#save();
  }

  async #save(): Promise<void> {
    this.#context.saved.markDirty();
    await this.#context.saved.waitUntilSaved();
  }
}
