/**
 * The networks that container engines have of this plugin. One of them, `weave`, exists on every
 * engine: it is made when an engine comes, and again after `docker system prune`.
 */
import type { Env } from '../core/env.js';
import { errorCode, errorText } from '../core/errors.js';
import type { DockerEngines, DockerNetwork } from './docker-engines.js';
import {
  MULTICAST_OPTION,
  type NetworkOptions,
  type NetworkSettings,
  parseNetworkOptions,
} from './network-driver.js';
import type { DockerConfig } from './options.js';

const DEFAULT_NETWORK = 'weave';
/** Drivers are named like their sockets. */
export const LOCAL_DRIVER = 'weavemesh';
const GLOBAL_DRIVER = 'weave';
/** Until then an engine may still be about to remove a network. */
const REMOVAL_MS = 1000;

export interface EngineNetworksOptions {
  readonly managed: DockerConfig['managed'];
  /** Of the network `weave`, `a.b.c.d/n`; null: there is none. */
  readonly defaultSubnet: string | null;
}

export interface EngineNetworksDeps {
  readonly engines: DockerEngines;
  /** `list()` has changed. */
  readonly onChange: () => void;
  readonly env: Env;
}

export class EngineNetworks implements NetworkOptions {
  readonly #options: EngineNetworksOptions;
  readonly #deps: EngineNetworksDeps;
  /** By id. BOUNDED by the engines' networks. */
  readonly #networks: Map<string, NetworkSettings>;
  /** When an engine last removed one. */
  #removedAtMs: number | null = null;

  constructor(
    options: EngineNetworksOptions,
    stored: readonly (readonly [string, NetworkSettings])[],
    deps: EngineNetworksDeps,
  ) {
    this.#options = options;
    this.#networks = new Map(stored);
    this.#deps = deps;
  }

  list(): [string, NetworkSettings][] {
    return [...this.#networks];
  }

  has(id: string): boolean {
    return this.#networks.has(id);
  }

  get(id: string): NetworkSettings | null {
    const settings = this.#networks.get(id) ?? null;
    const { managed } = this.#options;
    return managed === null ? settings : { mtu: null, ...settings, ...managed };
  }

  set(id: string, settings: NetworkSettings): void {
    this.#networks.set(id, settings);
    this.#deps.onChange();
  }

  delete(id: string): void {
    this.#removedAtMs = this.#deps.env.clock.nowMs();
    if (this.#networks.delete(id)) this.#deps.onChange();
  }

  /** @returns whether an engine has removed a network since the last call. */
  hasLost(): boolean {
    const { clock } = this.#deps.env;
    if (this.#removedAtMs === null || clock.nowMs() - this.#removedAtMs < REMOVAL_MS) return false;
    this.#removedAtMs = null;
    return true;
  }

  /** Learns the networks made by earlier versions, and creates the one that always exists. */
  async prepare(sockets: readonly string[]): Promise<void> {
    const faults: string[] = [];
    for (const socket of sockets) {
      try {
        for (const { Id, Options } of await this.#on(socket)) {
          if (!this.#networks.has(Id)) this.set(Id, parseNetworkOptions(Options ?? {}));
        }
        await this.#createDefault(socket);
      } catch (error) {
        faults.push(`the Docker network "weave" is not available: ${errorText(error)}`);
      }
    }
    this.#deps.env.health.set('Docker network "weave"', faults);
  }

  async #createDefault(socket: string): Promise<void> {
    const { engines } = this.#deps;
    const { log } = this.#deps.env;
    const { defaultSubnet: subnet } = this.#options;
    if (subnet === null) return;
    const present = await engines.network(socket, DEFAULT_NETWORK);
    if (present === null) {
      const options = { [MULTICAST_OPTION]: 'true' };
      const plan = { name: DEFAULT_NETWORK, driver: LOCAL_DRIVER, subnet, options };
      await engines.createNetwork(socket, plan);
      log.info('created a Docker network', { network: DEFAULT_NETWORK, subnet });
      return;
    }
    const subnets = present.IPAM.Config?.map(({ Subnet }) => Subnet) ?? [];
    if (present.Driver === LOCAL_DRIVER && subnets.includes(subnet)) return;
    const has = `driver ${present.Driver}, subnet ${subnets.join(' ')}`;
    throw new Error(
      `it exists already, but with ${has}; remove it with "docker network rm weave", ` +
        'and the router creates it again',
    );
  }

  /** For `weave reset`. */
  async removeAll(sockets: readonly string[]): Promise<void> {
    const { engines } = this.#deps;
    const { log } = this.#deps.env;
    for (const socket of sockets) {
      for (const { Id, Name } of await this.#on(socket)) {
        try {
          await engines.deleteNetwork(socket, Id);
        } catch (error) {
          log.warn('a Docker network could not be removed', {
            network: Name,
            code: errorCode(error),
            error: errorText(error),
          });
        }
      }
    }
  }

  async #on(socket: string): Promise<readonly DockerNetwork[]> {
    return await this.#deps.engines.networks(socket, [LOCAL_DRIVER, GLOBAL_DRIVER]);
  }
}
