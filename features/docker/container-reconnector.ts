/**
 * Gives a container a new address by disconnecting it from its Docker network and connecting it
 * again. Connecting may fail, for example because no address is free. In that case, the attempt is
 * repeated until it succeeds. Pending reconnections are persisted across router restarts, because
 * Docker would never retry them.
 */

import { errorText } from '../../lib/core/errors.ts';
import { createFactMap } from '../../lib/core/facts.ts';
import { assertWritesAllowed } from '../../lib/core/io/write-freeze.ts';
import { OPERATION_FAILED } from '../../lib/core/problems.ts';
import type { DockerContext } from './context.ts';
import type { PendingContainerReconnect } from './state.ts';

/**
 * How long a container that is still connected is watched. An engine carries out a request even
 * after its caller has timed out or restarted, and has no way to ask whether one is outstanding.
 */
const LATE_DISCONNECT_MS = 30 * 60_000;

export class ContainerReconnector {
  /**
   * Maps each pending reconnection to its last error message, or to null if no attempt has failed
   * yet. The size is limited by the number of local containers.
   */
  readonly #pendingReconnects = createFactMap<PendingContainerReconnect, string | null>();
  /**
   * The IDs of the containers that `start` is still working on. The size is limited by the number
   * of local containers.
   */
  readonly #reconnectsInProgress = new Set<string>();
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
   * @throws {WeaveError} If a step fails. `retry` then connects the container later.
   */
  async start(plan: PendingContainerReconnect, between: () => Promise<void>): Promise<void> {
    const { engines, env } = this.#context;
    const { id } = plan.container;
    assertWritesAllowed();
    const reconnection = { ...plan, watchUntilMs: env.clock.wallMs() + LATE_DISCONNECT_MS };
    this.#pendingReconnects.set(reconnection, null);
    this.#reconnectsInProgress.add(id);
    await this.#save();
    try {
      await engines.disconnect(plan.engine, plan.network, id);
      await between();
    } finally {
      await this.#connect(reconnection).finally(() => this.#reconnectsInProgress.delete(id));
    }
  }

  /** Retries the pending reconnections. Call this periodically. */
  async retry(): Promise<void> {
    const { engines } = this.#context;
    const present = await engines.responsiveSockets();
    for (const reconnection of this.list()) {
      const { engine, container } = reconnection;
      if (!present.includes(engine) || this.#reconnectsInProgress.has(container.id)) continue;
      const isGone = (await engines.container(engine, container.id)) === null;
      if (isGone) await this.#finish(reconnection);
      else await this.#connect(reconnection).catch(() => {});
    }
  }

  async #connect(reconnection: PendingContainerReconnect): Promise<void> {
    const { engines, env } = this.#context;
    const { engine, container, network, aliases, watchUntilMs = 0 } = reconnection;
    try {
      // The user may have reconnected the container or deleted the network in the meantime.
      const isConnected = (await engines.endpoints(engine, container.id)).has(network);
      if (isConnected && env.clock.wallMs() < watchUntilMs) {
        this.#pendingReconnects.set(reconnection, null);
        return;
      }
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
    await this.#context.saved.flush();
  }
}
