/**
 * Containers that a Docker network gives another address: their engine disconnects and connects
 * them. If the second fails, as when no address is free, it is repeated until it succeeds, also by
 * the next router. Nobody else would connect them again.
 */

import type { Env } from '../core/env.js';
import { errorText } from '../core/errors.js';
import type { DockerEngines } from './docker-engines.js';

export interface Reconnection {
  /** Its socket. */
  readonly engine: string;
  readonly container: { readonly id: string; readonly name: string };
  /** Id. */
  readonly network: string;
  readonly aliases: readonly string[];
}

export interface ReconnectionsDeps {
  readonly engines: Pick<DockerEngines, 'present' | 'idOf' | 'network' | 'connect' | 'disconnect'> &
    Pick<DockerEngines, 'aliases'>;
  readonly env: Env;
  /** Resolves when `list()` is on disk. */
  readonly save: () => Promise<unknown>;
}

export class Reconnections {
  /** → why it failed last. BOUNDED by the containers of this host. */
  readonly #waiting = new Map<Reconnection, string | null>();
  /** Being disconnected or connected by `start`. BOUNDED likewise. */
  readonly #underWay = new Set<Reconnection>();
  readonly #deps: ReconnectionsDeps;

  constructor(stored: readonly Reconnection[], deps: ReconnectionsDeps) {
    for (const one of stored) this.#waiting.set(one, null);
    this.#deps = deps;
  }

  list(): readonly Reconnection[] {
    return [...this.#waiting.keys()];
  }

  /** @param between while it is off the network. @throws {WeaveError} if it stays off. */
  async start(one: Reconnection, between: () => Promise<void>): Promise<void> {
    const { engines, save } = this.#deps;
    this.#waiting.set(one, null);
    this.#underWay.add(one);
    await save();
    try {
      await engines.disconnect(one.engine, one.network, one.container.id);
      await between();
    } finally {
      await this.#connect(one).finally(() => this.#underWay.delete(one));
    }
  }

  /** To be called every few seconds. */
  async retry(): Promise<void> {
    const { engines } = this.#deps;
    if (this.#waiting.size === 0) return;
    const present = await engines.present();
    for (const one of this.list()) {
      if (!present.includes(one.engine) || this.#underWay.has(one)) continue;
      const isGone = (await engines.idOf(one.engine, one.container.id)) === null;
      if (isGone) await this.#settle(one);
      else await this.#connect(one).catch(() => {});
    }
  }

  async #connect(one: Reconnection): Promise<void> {
    const { engines } = this.#deps;
    const { engine, container, network, aliases } = one;
    try {
      // Users may have connected it, or removed the network.
      const isConnected = (await engines.aliases(container.id)).has(network);
      if (!isConnected && (await engines.network(engine, network)) !== null) {
        await engines.connect(engine, network, container.id, { aliases });
      }
      await this.#settle(one);
    } catch (error) {
      this.#waiting.set(one, errorText(error));
      this.#complain();
      throw error;
    }
  }

  async #settle(one: Reconnection): Promise<void> {
    this.#waiting.delete(one);
    this.#complain();
    await this.#deps.save();
  }

  #complain(): void {
    const failed = [...this.#waiting].filter(([, fault]) => fault !== null);
    this.#deps.env.health.set(
      'containers off their Docker network',
      failed.map(
        ([{ container }, fault]) =>
          `the container ${container.name} is off its Docker network, as it could not get another ` +
          `address, which is tried again: ${fault}`,
      ),
    );
  }
}
