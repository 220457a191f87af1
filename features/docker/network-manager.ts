/**
 * Tracks the Docker networks that use this plugin. It also creates the default network, `weave`,
 * and those of placed Compose projects, and recreates them after `docker system prune`.
 */
import { basename } from 'node:path/posix';
import { setTimeout as delay } from 'node:timers/promises';
import { MIN_BRIDGE_MTU } from '../../host/bridge/bridge-plan.ts';
import { DOCKER_PLUGIN_SOCKET_PATHS } from '../../lib/api/host-resource-names.ts';
import type { HeldNetwork } from '../../lib/api/placement-endpoints.ts';
import { errorText, RequestError } from '../../lib/core/errors.ts';
import { createFactMap, OwnedFact } from '../../lib/core/facts.ts';
import { formatCidr, parseCidr } from '../../lib/core/ip.ts';
import { OPERATION_FAILED } from '../../lib/core/problems.ts';
import type { FeatureContext } from '../../workloads/context.ts';
import { findTokenInGateway } from './address-pool.ts';
import type { DockerEngineClient, DockerNetwork } from './engine-client.ts';
import { toPublishedName } from './network-entry.ts';
import type { DockerConfig } from './options.ts';
import type { DockerNetworkSettings } from './state.ts';

export const MULTICAST_OPTION = 'works.weave.multicast';
/**
 * The name of the network option that sets the MTU. Docker's built-in drivers use the same name.
 */
export const MTU_OPTION = 'com.docker.network.driver.mtu';
const TRUE = /^(|1|t|true)$/i;
const FALSE = /^(0|f|false)$/i;
const DEFAULT_NETWORK = 'weave';
/** How long an engine may take to finish deleting a network after it has notified the plugin. */
const REMOVAL_MS = 1000;
const REMOVAL_POLL_MS = 10;

export class DockerNetworkManager {
  /** The names under which Docker knows the plugin's drivers. */
  readonly drivers: readonly [mesh: string, global: string];
  /** Called when an engine has begun to delete a network. */
  onDeleted: (id: string) => void = () => {};
  readonly #context: FeatureContext<DockerConfig>;
  readonly #engines: DockerEngineClient;
  readonly #markDirty: () => void;
  /** Settings by network ID. The size is limited by the number of networks in the engines. */
  readonly #networks = createFactMap<string, DockerNetworkSettings>();
  /** The errors of the last `prepare`, by engine socket. */
  readonly #failures = new OwnedFact(new Map<string, string>());

  constructor(
    context: FeatureContext<DockerConfig>,
    engines: DockerEngineClient,
    stored: readonly (readonly [string, DockerNetworkSettings])[],
    markDirty: () => void,
  ) {
    this.#context = context;
    this.#engines = engines;
    for (const [id, settings] of stored) this.#networks.set(id, settings);
    this.#markDirty = markDirty;
    context.env.health.watch(() =>
      [...this.#failures.value].map(([socket, reason]) =>
        OPERATION_FAILED.create(
          `Docker/network/${socket}`,
          `a Docker network is not available: ${reason}`,
        ),
      ),
    );
    const { meshSocket, globalSocket } = context.config.docker;
    // Docker names a driver after its socket file.
    this.drivers = [
      basename(meshSocket ?? DOCKER_PLUGIN_SOCKET_PATHS.mesh, '.sock'),
      basename(globalSocket ?? DOCKER_PLUGIN_SOCKET_PATHS.network, '.sock'),
    ];
  }

  /** Whether `prepare` has failed, and must be called again. */
  get needsRetry(): boolean {
    return this.#failures.value.size > 0;
  }

  list(): [string, DockerNetworkSettings][] {
    return [...this.#networks];
  }

  get(id: string): DockerNetworkSettings | null {
    return this.#networks.get(id) ?? null;
  }

  set(id: string, settings: DockerNetworkSettings): void {
    this.#networks.set(id, settings);
    this.#markDirty();
  }

  delete(id: string): void {
    if (this.#networks.delete(id)) this.#markDirty();
    this.onDeleted(id);
  }

  /** Waits until the engines have finished deleting a network, after which its name is free. */
  async waitUntilDeleted(id: string): Promise<void> {
    for (const socket of await this.#engines.responsiveSockets()) {
      for (let waitedMs = 0; waitedMs < REMOVAL_MS; waitedMs += REMOVAL_POLL_MS) {
        if ((await this.#engines.network(socket, id)) === null) break;
        await delay(REMOVAL_POLL_MS);
      }
    }
  }

  /**
   * Prepares the plugin's networks on each Docker engine. It loads the settings of any existing
   * network that the router doesn't know yet, and creates the default `weave` network and the
   * held ones if they are missing.
   */
  async prepare(sockets: readonly string[], held: readonly HeldNetwork[]): Promise<void> {
    const failures = new Map<string, string>();
    for (const socket of sockets) {
      try {
        await this.#load(socket);
        await Promise.all([this.createMissing(socket, held), this.#createDefault(socket)]);
      } catch (error) {
        failures.set(socket, errorText(error));
      }
    }
    this.#failures.value = failures;
  }

  /**
   * Creates those of the networks whose names are free.
   * @throws {WeaveError} `container-engine-failed`
   */
  async createMissing(socket: string, held: readonly HeldNetwork[]): Promise<void> {
    const present = held.length === 0 ? [] : await this.#engines.networks(socket);
    for (const network of held) {
      if (!present.some(({ Name }) => Name === network.Name))
        await this.#engines.createNetwork(socket, this.drivers[0], network);
    }
  }

  /**
   * Finds a network and its name, asking the engines if necessary. Returns null if no engine that
   * answers has such a network.
   */
  async identify(matches: (id: string, settings: DockerNetworkSettings) => boolean) {
    const find = () =>
      this.list().flatMap(([id, settings]) =>
        settings.name !== null && matches(id, settings) ? { id, name: settings.name } : [],
      )[0] ?? null;
    if (find() === null) {
      const sockets = await this.#engines.responsiveSockets();
      await Promise.allSettled(sockets.map((socket) => this.#load(socket)));
    }
    return find();
  }

  async #load(socket: string): Promise<void> {
    for (const { Id, Name, Internal, Options, IPAM } of await this.listInEngine(socket)) {
      const known = this.get(Id) ?? parseNetworkOptions(Options ?? {}, IPAM.Config ?? []);
      if (known.name === null)
        this.set(Id, { ...known, name: toPublishedName(Name), isInternal: Internal === true });
    }
  }

  async #createDefault(socket: string): Promise<void> {
    const { config, ipam, env } = this.#context;
    if (config.docker.meshSocket === null || ipam === null) return;
    const [meshDriver] = this.drivers;
    const subnet = formatCidr(ipam.defaultSubnet);
    const present = await this.#engines.network(socket, DEFAULT_NETWORK);
    if (present !== null) {
      const subnets = present.IPAM.Config?.map(({ Subnet }) => Subnet) ?? [];
      const usesPlugin = present.Driver === meshDriver;
      if (usesPlugin && subnets.includes(subnet)) return;
      if (!usesPlugin || (await this.#engines.hasContainers(socket, DEFAULT_NETWORK))) {
        throw new Error(
          `a Docker network named "weave" already exists with driver ${present.Driver} and subnet ${subnets.join(' ')}; if it is not needed, remove it with "docker network rm weave", and the router will recreate it`,
        );
      }
      // The default subnet has changed, and no container depends on the old network.
      await this.#engines.deleteNetwork(socket, present.Id);
    }
    await this.#engines.createNetwork(socket, meshDriver, {
      Name: DEFAULT_NETWORK,
      Internal: false,
      Labels: {},
      Options: { [MULTICAST_OPTION]: 'true' },
      Subnets: [{ Subnet: subnet }],
    });
    env.log.info('created a Docker network', { network: DEFAULT_NETWORK, subnet });
  }

  /**
   * Deletes all of the plugin's networks, for `weave reset`. Returns a message for each failure.
   */
  async removeAll(sockets: readonly string[]): Promise<string[]> {
    const problems: string[] = [];
    for (const socket of sockets) {
      try {
        for (const { Id, Name } of await this.listInEngine(socket)) {
          await this.#engines.deleteNetwork(socket, Id).catch((error: unknown) => {
            problems.push(`cannot remove the Docker network "${Name}": ${errorText(error)}`);
          });
        }
        await this.#engines.restoreGateway(socket);
      } catch (error) {
        problems.push(`cannot clean up the Docker networks: ${errorText(error)}`);
      }
    }
    return problems;
  }

  /** Finds a network that takes a subnet from the plugin's IPAM driver, but has another driver. */
  async findForeign(subnet: string): Promise<DockerNetwork | null> {
    const [meshDriver] = this.drivers;
    const sockets = await this.#engines.responsiveSockets();
    const lists = sockets.map((socket) => this.#engines.networks(socket).catch(() => []));
    const isForeign = ({ Driver, IPAM }: DockerNetwork): boolean =>
      IPAM.Driver === meshDriver &&
      !this.drivers.includes(Driver) &&
      IPAM.Config?.some(({ Subnet }) => Subnet === subnet) === true;
    return (await Promise.all(lists)).flat().find(isForeign) ?? null;
  }

  async listInEngine(socket: string): Promise<readonly DockerNetwork[]> {
    const all = await this.#engines.networks(socket);
    return all.filter(({ Driver }) => this.drivers.includes(Driver));
  }
}

/**
 * Parses the driver options and the pools of `docker network create`.
 * @throws {RequestError} `option-invalid`
 */
export function parseNetworkOptions(
  given: Readonly<Record<string, unknown>>,
  pools: NonNullable<DockerNetwork['IPAM']['Config']>,
): Omit<DockerNetworkSettings, 'isInternal'> {
  const token = pools.map(({ Gateway }) => findTokenInGateway(Gateway)).find(Boolean) ?? null;
  const subnets = pools.flatMap(({ Subnet }) => (Subnet ? formatCidr(parseCidr(Subnet)) : []));
  const ipv6 = subnets.some((subnet) => subnet.includes(':')) && { dualStackPools: subnets };
  // Multicast works on Docker's bridges, whereas Weave Net 2's custom networks had to ask for it.
  const hasMulticast = parseMulticast(given[MULTICAST_OPTION] ?? token !== null);
  const mtu = parseMtu(given[MTU_OPTION]);
  return { hasMulticast, mtu, name: null, token, subnet: null, ...ipv6 };
}

function parseMtu(value: unknown): number | null {
  const text = String(value ?? 0);
  // An MTU of 0 selects the default, as it does for Docker's bridge driver.
  if (text === '0') return null;
  const mtu = /^\d{1,5}$/.test(text) ? Number(text) : 0;
  if (mtu >= MIN_BRIDGE_MTU) return mtu;
  throw createOptionError(MTU_OPTION, text, `${MIN_BRIDGE_MTU} or more`);
}

/**
 * Parses the value of the `works.weave.multicast` network option. An empty string means true.
 * @throws {RequestError} `option-invalid`
 */
function parseMulticast(value: unknown): boolean {
  const text = String(value);
  if (TRUE.test(text)) return true;
  if (FALSE.test(text)) return false;
  throw createOptionError(MULTICAST_OPTION, text, 'true or false');
}

const createOptionError = (option: string, value: string, expected: string): RequestError =>
  new RequestError(
    'option-invalid',
    `unrecognized value ${JSON.stringify(value.slice(0, 64))} for option ${option}; expected ${expected}`,
  );
