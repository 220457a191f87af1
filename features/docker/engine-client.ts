/**
 * A client for the Docker Engine API calls that the plugin makes. Every call has a timeout, because
 * an engine that is starting accepts connections but does not respond.
 * Source: Docker Engine API.
 */

import { existsSync, statSync } from 'node:fs';
import * as z from 'zod';
import type { HeldNetwork } from '../../lib/api/placement-endpoints.ts';
import { parseComposeFiles, parseComposeReplica } from '../../lib/core/compose-labels.ts';
import { DOCKER_GATEWAY_BRIDGE, hasWeaveIpv6, planGateway } from '../../lib/core/docker-gateway.ts';
import { errorText, WeaveError } from '../../lib/core/errors.ts';
import { readOrNull } from '../../lib/core/io/tolerant-read.ts';
import { waitAtMost } from '../../lib/core/io/waiting.ts';
import { parseJsonOrNull } from '../../lib/core/untrusted-text.ts';
import { sendContainerEngineRequest } from '../../workloads/registry/container-engine-api.ts';
import {
  containerList,
  findListedName,
  hasComposeProof,
  inspectContainer,
  readOwnLabels,
} from '../../workloads/registry/container-inspector.ts';
import { isContainerEngineAvailable } from '../../workloads/registry/engine-availability.ts';
import { type LeaseOwnerContainer, type RestartPolicy, restartPolicySchema } from './state.ts';

/** How long an engine must leave a ping unanswered to count as silent. */
const SILENCE_MS = 2000;
/**
 * Timeout for creating or deleting a network. It is long because the engine calls the plugin during
 * these requests.
 */
const CHANGE_TIMEOUT_MS = 60_000;

/** Directories whose presence shows that a Docker engine has run on this host. */
const DOCKER_DIRECTORIES = ['/var/lib/docker', '/run/docker'];
/** The HTTP status that the engine returns if the object to create already exists. */
const HTTP_CONFLICT = 409;
const HTTP_NOT_MODIFIED = 304;
/** Matches Node's message for a failed connect(2), such as "connect ECONNREFUSED". */
const CONNECT_FAILURE = /\bconnect E[A-Z]+/;

const version = z.object({ Components: z.array(z.object({ Name: z.string() })).nullish() });
const standalone = z.object({
  Swarm: z.object({ LocalNodeState: z.literal('inactive') }),
  ClusterStore: z.literal('').optional(),
});
/** An RFC 3339 time, as Unix milliseconds. It is NaN if the engine omits it. */
const creationTime = z.string().default('').transform(Date.parse);
const network = z.object({
  Id: z.string(),
  Name: z.string(),
  Driver: z.string(),
  Created: creationTime,
  Options: z.record(z.string(), z.string()).nullish(),
  Labels: z.record(z.string(), z.string()).nullish(),
  Internal: z.boolean().optional(),
  EnableIPv6: z.boolean().optional(),
  IPAM: z.object({
    Driver: z.string().optional(),
    Config: z
      .array(z.object({ Subnet: z.string().optional(), Gateway: z.string().optional() }))
      .nullish(),
  }),
  /**
   * The running containers on the network, keyed by container ID. Docker includes this field when a
   * single network is inspected, but not when networks are listed.
   */
  Containers: z
    .record(
      z.string(),
      z.object({
        Name: z.string(),
        EndpointID: z.string(),
        MacAddress: z.string().optional(),
        IPv4Address: z.string().optional(),
        IPv6Address: z.string().optional(),
      }),
    )
    .nullish(),
});
const strings = z.array(z.string()).nullish();
const creation = z.object({
  Id: z.string(),
  Name: z.string().default(''),
  State: z.object({ Error: z.string().default('') }),
  Path: z.string().default(''),
  Config: z.object({
    Env: strings,
    Hostname: z.string().default(''),
    Domainname: z.string().default(''),
  }),
  Mounts: z.array(z.object({ Destination: z.string(), RW: z.boolean().default(true) })).nullish(),
  HostConfig: z.object({
    ExtraHosts: strings,
    NetworkMode: z.string().default(''),
    RestartPolicy: restartPolicySchema.nullish(),
  }),
});
const inspection = z.object({
  Created: creationTime,
  Config: z.object({ Hostname: z.string().optional() }).optional(),
  NetworkSettings: z.object({
    /** The published ports, by keys such as `25/tcp`. */
    Ports: z
      .record(z.string(), z.array(z.object({ HostIp: z.string(), HostPort: z.string() })).nullish())
      .nullish(),
    Networks: z
      .record(
        z.string(),
        z.object({
          NetworkID: z.string(),
          Aliases: strings,
          Links: strings,
          GwPriority: z.number().optional(),
        }),
      )
      .nullish(),
  }),
});

type Filters = Readonly<Record<string, readonly string[]>>;

export type DockerNetwork = z.infer<typeof network>;

/** A port on the host, as the engine describes it. An empty address stands for all addresses. */
export interface HostPort {
  readonly protocol: string;
  readonly address: string;
  readonly port: number;
}

/** A container's settings on one network. */
export interface DockerEndpointConfig {
  readonly aliases: readonly string[];
  readonly hostname: string;
  /** Each link has the form `TARGET` or `TARGET:ALIAS`. */
  readonly links: readonly string[];
  readonly priority: number;
  /** When the container was created, in Unix milliseconds. */
  readonly createdMs: number;
  readonly hostPorts: readonly HostPort[];
}

export interface ListedContainer extends LeaseOwnerContainer {
  /** The engine's word for the state, such as `running`, `restarting` or `exited`. */
  readonly state: string;
  readonly networkMode: string;
  /** The names of its networks, even if it is not running. */
  readonly networks: readonly string[];
  readonly composeFiles: readonly string[];
}

export interface DockerContainerConfig {
  readonly id: string;
  readonly name: string;
  /** The path of the container's entry point. */
  readonly entryPoint: string;
  readonly env: readonly string[];
  /** The container's Docker network mode. */
  readonly networkMode: string;
  /** Whether the container has a restart policy, so that the engine starts it automatically. */
  readonly hasRestartPolicy: boolean;
  /** Why the last attempt to start the container failed. Empty if it succeeded. */
  readonly startError: string;
  /** The container's mounts, keyed by their paths in the container. */
  readonly mounts: ReadonlyMap<string, { readonly isReadOnly: boolean }>;
  /** Whether `--add-host` defines an address for the container's own hostname. */
  readonly hasOwnHostsEntry: boolean;
}

export class DockerEngineClient {
  readonly #sockets: readonly string[];
  /** The sockets whose engine has identified itself as Podman. */
  readonly #podmanSockets = new Set<string>();
  /** The change time of each socket file at which its engine has identified itself as Docker. */
  readonly #dockerSocketTimes = new Map<string, number>();
  /** The unanswered ping of each engine. It resolves after SILENCE_MS at the latest. */
  readonly #pings = new Map<string, Promise<void>>();

  /**
   * Creates a client for the given Unix sockets. Sockets that turn out to belong to Podman are
   * ignored.
   */
  constructor(sockets: readonly string[]) {
    this.#sockets = sockets;
  }

  /**
   * Reports whether Docker appears to be installed on this host. The engine may not be running yet.
   */
  isDockerInstalled(): boolean {
    const traces = [
      ...DOCKER_DIRECTORIES,
      ...this.#sockets.filter((path) => path.includes('docker')),
    ];
    return traces.some((path) => existsSync(path));
  }

  /** The sockets of all engines that are not known to be Podman. */
  get dockerSockets(): readonly string[] {
    return this.#sockets.filter((socket) => !this.#podmanSockets.has(socket));
  }

  /** Returns the sockets of the Docker engines that are responding. */
  async responsiveSockets(): Promise<readonly string[]> {
    return (await this.#detectDocker()).responsive;
  }

  /**
   * Like `responsiveSockets`, but includes the engines that accept a connection and do not answer.
   * Use this where skipping such an engine would be mistaken for having nothing to do.
   */
  async runningSockets(): Promise<readonly string[]> {
    const { responsive, silent } = await this.#detectDocker();
    return [...responsive, ...silent];
  }

  /** Reports whether the engines say that they have neither a swarm nor a cluster store. */
  async isStandalone(): Promise<boolean> {
    const sockets = await this.responsiveSockets();
    const infos = await Promise.all(sockets.map((each) => get(each, '/info').catch(() => null)));
    return infos.length > 0 && infos.every((info) => standalone.safeParse(info).success);
  }

  async #detectDocker(): Promise<Record<'responsive' | 'silent', string[]>> {
    const responsive: string[] = [];
    const silent: string[] = [];
    for (const socket of this.#sockets) {
      if (this.#podmanSockets.has(socket) || !isContainerEngineAvailable(socket)) continue;
      // Docker runs two programs to report its version, so each engine is asked for it only once.
      const changedMs = readOrNull(() => statSync(socket).ctimeMs) ?? Number.NaN;
      const path = this.#dockerSocketTimes.get(socket) === changedMs ? '/_ping' : '/version';
      const reply = await sendContainerEngineRequest(socket, { path }).catch((error: unknown) => {
        // A stopped engine may leave its socket file behind.
        if (!CONNECT_FAILURE.test(errorText(error))) silent.push(socket);
        return null;
      });
      if (reply?.status !== 200) continue;
      const { Components } = version.safeParse(parseJsonOrNull(reply.body)).data ?? {};
      if (Components?.some(({ Name }) => Name.includes('Podman'))) {
        this.#podmanSockets.add(socket);
      } else {
        this.#dockerSocketTimes.set(socket, changedMs);
        responsive.push(socket);
      }
    }
    return { responsive, silent };
  }

  /** @throws {WeaveError} `container-engine-failed` */
  async networks(socket: string): Promise<readonly DockerNetwork[]> {
    return z.array(network).parse(await get(socket, '/networks'));
  }

  /**
   * Inspects a network. Returns null if it does not exist.
   * @throws {WeaveError} `container-engine-failed`
   */
  async network(socket: string, nameOrId: string): Promise<DockerNetwork | null> {
    const response = await get(socket, `/networks/${encodeURIComponent(nameOrId)}`);
    return response === null ? null : network.parse(response);
  }

  /**
   * Creates a network. It is not an error if the network already exists.
   * @throws {WeaveError} `container-engine-failed`, with the engine's error message.
   */
  async createNetwork(socket: string, driver: string, network: HeldNetwork): Promise<void> {
    const { Subnets, ...settings } = network;
    const IPAM = { Driver: driver, Config: Subnets };
    const json = { ...settings, CheckDuplicate: true, Driver: driver, IPAM };
    await change(socket, 'POST', '/networks/create', json, HTTP_CONFLICT);
  }

  /**
   * Creates the gateway network. The engine refuses to delete one that is in use.
   * @throws {WeaveError} `container-engine-failed`
   */
  async replaceGateway(
    socket: string,
    replaced: DockerNetwork | null,
    hasIpv6 = true,
  ): Promise<void> {
    if (replaced !== null) await change(socket, 'DELETE', `/networks/${replaced.Id}`);
    const { options, subnets } = planGateway(replaced, hasIpv6);
    const json = {
      Name: DOCKER_GATEWAY_BRIDGE,
      CheckDuplicate: true,
      Driver: 'bridge',
      EnableIPv6: hasIpv6,
      Options: Object.fromEntries(options),
      IPAM: { Driver: 'default', Config: subnets.map((Subnet) => ({ Subnet })) },
    };
    await change(socket, 'POST', '/networks/create', json, HTTP_CONFLICT);
  }

  /**
   * Takes back the IPv6 that Weave Net gave the gateway network, unless containers still use that.
   * @throws {WeaveError} `container-engine-failed`
   */
  async restoreGateway(socket: string): Promise<void> {
    const gateway = await this.network(socket, DOCKER_GATEWAY_BRIDGE);
    if (gateway === null || !hasWeaveIpv6(gateway)) return;
    if (Object.keys(gateway.Containers ?? {}).length === 0)
      await this.replaceGateway(socket, gateway, false);
  }

  /**
   * Connects a container to a network.
   * @throws {WeaveError} `container-engine-failed`
   */
  async connect(
    socket: string,
    network: string,
    container: string,
    aliases: readonly string[],
  ): Promise<void> {
    await change(socket, 'POST', `/networks/${network}/connect`, {
      Container: container,
      EndpointConfig: aliases.length === 0 ? {} : { Aliases: aliases },
    });
  }

  /**
   * Forcibly disconnects a container from a network.
   * @throws {WeaveError} `container-engine-failed`
   */
  async disconnect(socket: string, network: string, container: string): Promise<void> {
    const json = { Container: container, Force: true };
    await change(socket, 'POST', `/networks/${network}/disconnect`, json);
  }

  /** Inspects a container. Returns null if it does not exist. */
  async container(socket: string, nameOrId: string): Promise<DockerContainerConfig | null> {
    const path = `/containers/${encodeURIComponent(nameOrId)}/json`;
    const { data } = creation.safeParse(await get(socket, path));
    if (data === undefined) return null;
    const { Id, Name, Path, State, Config, HostConfig, Mounts } = data;
    const ownNames = [Config.Hostname, `${Config.Hostname}.${Config.Domainname}`];
    return {
      id: Id,
      name: Name.replace(/^\//, ''),
      entryPoint: Path,
      env: Config.Env ?? [],
      networkMode: HostConfig.NetworkMode,
      hasRestartPolicy: !['', 'no'].includes(HostConfig.RestartPolicy?.Name ?? ''),
      startError: State.Error,
      mounts: new Map(Mounts?.map(({ Destination, RW }) => [Destination, { isReadOnly: !RW }])),
      hasOwnHostsEntry: (HostConfig.ExtraHosts ?? []).some((line) =>
        ownNames.includes(line.replace(/[:=].*/, '')),
      ),
    };
  }

  /** Returns whether any container, running or stopped, is connected to a network. */
  async hasContainers(socket: string, network: string): Promise<boolean> {
    return (await listAll(socket, { network: [network] })).length > 0;
  }

  /** Starts a container. It is not an error if the container is already running. */
  async start(socket: string, id: string): Promise<void> {
    await change(socket, 'POST', `/containers/${id}/start`, undefined, HTTP_NOT_MODIFIED);
  }

  /** Stops a container without a grace period. The engine then ignores its restart policy. */
  async kill({ engine, id }: ListedContainer): Promise<void> {
    await change(engine, 'POST', `/containers/${id}/stop?t=0`, undefined, HTTP_NOT_MODIFIED);
  }

  /** Returns a container's restart policy, or null if the container does not exist. */
  async restartPolicy(socket: string, id: string): Promise<RestartPolicy | null> {
    const { data } = creation.safeParse(await get(socket, `/containers/${id}/json`));
    return data?.HostConfig.RestartPolicy ?? null;
  }

  async setRestartPolicy(socket: string, id: string, policy: RestartPolicy): Promise<void> {
    await change(socket, 'POST', `/containers/${id}/update`, { RestartPolicy: policy });
  }

  /**
   * Disconnects all containers from a network and then deletes it.
   * @throws {WeaveError} `container-engine-failed`
   */
  async deleteNetwork(socket: string, id: string): Promise<void> {
    const present = await this.network(socket, id);
    if (present === null) return;
    for (const Container of Object.keys(present.Containers ?? {})) {
      await this.disconnect(socket, id, Container);
    }
    await change(socket, 'DELETE', `/networks/${id}`);
  }

  /**
   * Returns all containers, whether running or stopped, whose entry point is one of the given
   * paths.
   * @throws {WeaveError} `container-engine-failed`
   */
  async findByEntryPoint(programs: readonly string[]): Promise<readonly DockerContainerConfig[]> {
    const found: DockerContainerConfig[] = [];
    for (const socket of await this.runningSockets()) {
      for (const { Id, Command } of await listAll(socket)) {
        if (!programs.some((path) => Command.startsWith(`${path} `))) continue;
        const container = await this.container(socket, Id);
        if (container !== null) found.push(container);
      }
    }
    return found;
  }

  /** Returns the labels that a container was started with, or none if it does not exist. */
  async labels(socket: string, container: string): Promise<Readonly<Record<string, string>>> {
    return (await inspectContainer([socket], container))?.labels ?? {};
  }

  /** Returns a container's settings on each of its networks, keyed by network ID. */
  async endpoints(socket: string, id: string): Promise<ReadonlyMap<string, DockerEndpointConfig>> {
    const { data } = inspection.safeParse(await get(socket, `/containers/${id}/json`));
    if (data === undefined) return new Map();
    const hostPorts = Object.entries(data.NetworkSettings.Ports ?? {}).flatMap(([key, bindings]) =>
      (bindings ?? []).map(({ HostIp, HostPort }) => ({
        protocol: key.replace(/.*\//, ''),
        address: HostIp,
        port: Number(HostPort),
      })),
    );
    const container = { hostname: data.Config?.Hostname ?? '', createdMs: data.Created, hostPorts };
    return new Map(
      Object.values(data.NetworkSettings.Networks ?? {}).map(
        ({ NetworkID, Aliases, Links, GwPriority = 0 }) => [
          NetworkID,
          { ...container, aliases: Aliases ?? [], links: Links ?? [], priority: GwPriority },
        ],
      ),
    );
  }

  /** Lists all containers, newest first. The engine answers even if some of them are locked. */
  async listContainers(socket: string, filters?: Filters): Promise<ListedContainer[]> {
    const listed = (await listAll(socket, filters)).map(async (container) => ({
      id: container.Id,
      name: findListedName(container) ?? '',
      engine: socket,
      state: container.State,
      networkMode: container.HostConfig?.NetworkMode ?? '',
      networks: Object.keys(container.NetworkSettings?.Networks ?? {}),
      composeFiles: parseComposeFiles(container.Labels ?? {}),
      replica: (await readReplica(socket, container.ImageID, container.Labels ?? {})) ?? undefined,
    }));
    return await Promise.all(listed);
  }

  /** Waits while the engine has locked a container, as it does to start or connect it. */
  async waitUntilUnlocked({ engine, id }: ListedContainer): Promise<void> {
    // Use a long timeout, because Docker logs every cancelled request as an error.
    const request = { path: `/containers/${id}/json`, timeoutMs: CHANGE_TIMEOUT_MS };
    await sendContainerEngineRequest(engine, request);
  }

  /**
   * Reports whether an engine accepts connections but does not answer. Calls share one ping, so
   * only the first call has to wait.
   */
  async isSilent(socket: string): Promise<boolean> {
    let ping = this.#pings.get(socket);
    if (ping === undefined) {
      const request = { path: '/_ping', timeoutMs: CHANGE_TIMEOUT_MS };
      const forget = (): boolean => this.#pings.delete(socket);
      ping = waitAtMost(
        sendContainerEngineRequest(socket, request).then(forget, forget),
        SILENCE_MS,
      );
      this.#pings.set(socket, ping);
    }
    await ping;
    return this.#pings.get(socket) === ping;
  }
}

/** Returns a container's place in its project. It inspects the image only if that is necessary. */
async function readReplica(socket: string, imageId: string, labels: Record<string, string>) {
  const claimed = parseComposeReplica(labels);
  if (claimed === null || hasComposeProof(labels, imageId)) return claimed;
  return parseComposeReplica(await readOwnLabels(socket, imageId, labels));
}

/** Lists the running and the stopped containers. */
async function listAll(socket: string, filters?: Filters) {
  const query = filters ? `&filters=${encodeURIComponent(JSON.stringify(filters))}` : '';
  return containerList.parse(await get(socket, `/containers/json?all=true${query}`));
}

async function get(socket: string, path: string): Promise<unknown> {
  const { status, body } = await sendContainerEngineRequest(socket, { path });
  if (status === 404) return null;
  if (status !== 200) throw failed(body);
  return parseJsonOrNull(body);
}

async function change(
  socket: string,
  method: 'POST' | 'DELETE',
  path: string,
  json?: unknown,
  accepted = 200,
): Promise<void> {
  const request = { method, path, json, timeoutMs: CHANGE_TIMEOUT_MS };
  const { status, body } = await sendContainerEngineRequest(socket, request);
  if (status >= 300 && status !== accepted) throw failed(body);
}

function failed(body: string): WeaveError {
  const message = Object(parseJsonOrNull(body)).message ?? body;
  return new WeaveError('container-engine-failed', `Docker: ${String(message).slice(0, 500)}`);
}
