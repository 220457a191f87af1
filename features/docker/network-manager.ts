/**
 * Tracks the Docker networks that use this plugin. It also creates the default network, `weave`,
 * when an engine appears, and recreates it after `docker system prune`.
 */

import { basename } from 'node:path/posix';
import { DOCKER_PLUGIN_SOCKET_PATHS } from '../../lib/api/host-resource-names.js';
import type { Env } from '../../lib/core/env.js';
import { errorText } from '../../lib/core/errors.js';
import { OPERATION_FAILED } from '../../lib/core/problems.js';
import type { DockerEngineClient, DockerNetwork } from './engine-client.js';
import {
  type DockerNetworkSettings,
  MULTICAST_OPTION,
  type NamedNetworkStore,
  parseNetworkOptions,
} from './network-settings.js';
import { toPublishedName } from './networks/network-entry.js';
import type { DockerConfig } from './options.js';

const DEFAULT_NETWORK = 'weave';
/** How long an engine may take to finish deleting a network after it has notified the plugin. */
const REMOVAL_MS = 1000;

export interface DockerNetworkManagerOptions
  extends Pick<DockerConfig, 'meshSocket' | 'globalSocket'> {
  /**
   * The subnet of the `weave` network in CIDR notation, or null if that network should not be
   * created.
   */
  readonly defaultSubnet: string | null;
}

export interface DockerNetworkManagerDeps {
  readonly engines: DockerEngineClient;
  /** Called whenever the result of `list()` changes. */
  readonly onChange: () => void;
  readonly env: Env;
}

export class DockerNetworkManager implements NamedNetworkStore {
  readonly #options: DockerNetworkManagerOptions;
  readonly #deps: DockerNetworkManagerDeps;
  /** Settings by network ID. The size is limited by the number of networks in the engines. */
  readonly #networks: Map<string, DockerNetworkSettings>;
  /**
   * The time at which Docker last deleted one of the plugin's networks. Null if there has been no
   * deletion, or if `consumeRecentDeletion` has already reported it.
   */
  #removedAtMs: number | null = null;
  /** The errors of the last `prepare`, by engine socket. */
  #failures: ReadonlyMap<string, string> = new Map();
  readonly #meshDriver: string;
  readonly #globalDriver: string;

  constructor(
    options: DockerNetworkManagerOptions,
    stored: readonly (readonly [string, DockerNetworkSettings])[],
    deps: DockerNetworkManagerDeps,
  ) {
    this.#options = options;
    this.#networks = new Map(stored);
    this.#deps = deps;
    deps.env.health.watch(() =>
      [...this.#failures].map(([socket, reason]) =>
        OPERATION_FAILED.create(
          `Docker/${socket}`,
          `the Docker network "weave" is not available: ${reason}`,
        ),
      ),
    );
    // Docker names a driver after its socket file.
    this.#meshDriver = basename(options.meshSocket ?? DOCKER_PLUGIN_SOCKET_PATHS.mesh, '.sock');
    this.#globalDriver = basename(
      options.globalSocket ?? DOCKER_PLUGIN_SOCKET_PATHS.network,
      '.sock',
    );
  }

  /** The names under which Docker knows the plugin's drivers. */
  get drivers(): readonly string[] {
    return [this.#meshDriver, this.#globalDriver];
  }

  /** Whether `prepare` has failed, and must be called again. */
  get needsRetry(): boolean {
    return this.#failures.size > 0;
  }

  list(): [string, DockerNetworkSettings][] {
    return [...this.#networks];
  }

  has(id: string): boolean {
    return this.#networks.has(id);
  }

  get(id: string): DockerNetworkSettings | null {
    return this.#networks.get(id) ?? null;
  }

  set(id: string, settings: DockerNetworkSettings): void {
    this.#networks.set(id, settings);
    this.#deps.onChange();
  }

  delete(id: string): void {
    this.#removedAtMs = this.#deps.env.clock.nowMs();
    if (this.#networks.delete(id)) this.#deps.onChange();
  }

  /**
   * Checks whether Docker has finished deleting a network, so that the caller can recreate the
   * default network. A deletion counts as finished after REMOVAL_MS. Each deletion is reported only
   * once.
   */
  consumeRecentDeletion(): boolean {
    const { clock } = this.#deps.env;
    if (this.#removedAtMs === null || clock.nowMs() - this.#removedAtMs < REMOVAL_MS) return false;
    this.#removedAtMs = null;
    return true;
  }

  /**
   * Prepares the plugin's networks on each Docker engine. It loads the settings of any existing
   * network that the router doesn't know yet, and creates the default `weave` network if that is
   * missing.
   */
  async prepare(sockets: readonly string[]): Promise<void> {
    const failures = new Map<string, string>();
    for (const socket of sockets) {
      try {
        await this.#load(socket);
        await this.#createDefault(socket);
      } catch (error) {
        failures.set(socket, errorText(error));
      }
    }
    this.#failures = failures;
  }

  async identify(matches: (id: string, settings: DockerNetworkSettings) => boolean) {
    const find = () =>
      this.list().flatMap(([id, settings]) =>
        settings.name !== null && matches(id, settings) ? { id, name: settings.name } : [],
      )[0] ?? null;
    if (find() === null) {
      const sockets = await this.#deps.engines.responsiveSockets();
      await Promise.allSettled(sockets.map((socket) => this.#load(socket)));
    }
    return find();
  }

  async #load(socket: string): Promise<void> {
    for (const { Id, Name, Internal, Options, IPAM } of await this.#listNetworks(socket)) {
      const known = this.get(Id) ?? parseNetworkOptions(Options ?? {}, IPAM.Config?.[0]?.Gateway);
      if (known.name === null)
        this.set(Id, { ...known, name: toPublishedName(Name), isInternal: Internal === true });
    }
  }

  async #createDefault(socket: string): Promise<void> {
    const { engines } = this.#deps;
    const { log } = this.#deps.env;
    const { defaultSubnet: subnet } = this.#options;
    if (subnet === null) return;
    const present = await engines.network(socket, DEFAULT_NETWORK);
    if (present !== null) {
      const subnets = present.IPAM.Config?.map(({ Subnet }) => Subnet) ?? [];
      const usesPlugin = present.Driver === this.#meshDriver;
      if (usesPlugin && subnets.includes(subnet)) return;
      if (!usesPlugin || (await engines.hasContainers(socket, DEFAULT_NETWORK))) {
        throw new Error(
          `a Docker network named "weave" already exists with driver ${present.Driver} and subnet ${subnets.join(' ')}; if it is not needed, remove it with "docker network rm weave", and the router will recreate it`,
        );
      }
      // The default subnet has changed, and no container depends on the old network.
      await engines.deleteNetwork(socket, present.Id);
    }
    const options = { [MULTICAST_OPTION]: 'true' };
    const plan = { name: DEFAULT_NETWORK, driver: this.#meshDriver, subnet, options };
    await engines.createNetwork(socket, plan);
    log.info('created a Docker network', { network: DEFAULT_NETWORK, subnet });
  }

  /**
   * Deletes all of the plugin's networks, for `weave reset`. Returns a message for each failure.
   */
  async removeAll(sockets: readonly string[]): Promise<string[]> {
    const problems: string[] = [];
    for (const socket of sockets) {
      try {
        for (const { Id, Name } of await this.#listNetworks(socket)) {
          await this.#deps.engines.deleteNetwork(socket, Id).catch((error: unknown) => {
            problems.push(`cannot remove the Docker network "${Name}": ${errorText(error)}`);
          });
        }
      } catch (error) {
        problems.push(`cannot list the Docker networks: ${errorText(error)}`);
      }
    }
    return problems;
  }

  /** Finds a network that takes a subnet from the plugin's IPAM driver, but has another driver. */
  async findForeign(sockets: readonly string[], subnet: string): Promise<DockerNetwork | null> {
    const lists = sockets.map((socket) => this.#deps.engines.networks(socket).catch(() => []));
    const isForeign = ({ Driver, IPAM }: DockerNetwork): boolean =>
      IPAM.Driver === this.#meshDriver &&
      !this.#isOwnDriver(Driver) &&
      IPAM.Config?.some(({ Subnet }) => Subnet === subnet) === true;
    return (await Promise.all(lists)).flat().find(isForeign) ?? null;
  }

  #isOwnDriver(driver: string): boolean {
    return driver === this.#meshDriver || driver === this.#globalDriver;
  }

  async #listNetworks(socket: string): Promise<readonly DockerNetwork[]> {
    const all = await this.#deps.engines.networks(socket);
    return all.filter(({ Driver }) => this.#isOwnDriver(Driver));
  }
}
