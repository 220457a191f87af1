/**
 * A client for the Docker Engine API calls that the plugin makes. Every call has a timeout, because
 * an engine that is starting accepts connections but does not respond.
 * Source: Docker Engine API.
 */
import { existsSync } from 'node:fs';
import * as z from 'zod';
import { errorText, WeaveError } from '../core/errors.js';
import { waitAtMost } from '../core/io/wait-at-most.js';
import { sendContainerEngineRequest } from '../workloads/registry/container-engine-api.js';
import { isContainerEngineAvailable } from '../workloads/registry/engine-availability.js';

const PING_TIMEOUT_MS = 1000;
/**
 * Timeout for creating or deleting a network. It is long because the engine calls the plugin during
 * these requests.
 */
const CHANGE_TIMEOUT_MS = 60_000;
/**
 * Minimum time to wait for Docker to answer a container inspect request. Docker blocks these
 * requests while it is starting a container, so a timeout is taken to mean that the container is
 * starting.
 */
const MIN_INSPECT_MS = 150;
const INSPECT_FACTOR = 5;

/** Directories whose presence shows that a Docker engine has run on this host. */
const DOCKER_DIRECTORIES = ['/var/lib/docker', '/run/docker'];
/** The HTTP status that the engine returns if the object to create already exists. */
const HTTP_CONFLICT = 409;
/** Matches Node's message for a failed connect(2), such as "connect ECONNREFUSED". */
const CONNECT_FAILURE = /\bconnect E[A-Z]+/;

const version = z.object({ Components: z.array(z.object({ Name: z.string() })).nullish() });
const network = z.object({
  Id: z.string(),
  Name: z.string(),
  Driver: z.string(),
  Options: z.record(z.string(), z.string()).nullish(),
  Labels: z.record(z.string(), z.string()).nullish(),
  IPAM: z.object({ Config: z.array(z.object({ Subnet: z.string().optional() })).nullish() }),
  /**
   * The running containers on the network, keyed by container ID. Docker includes this field when a
   * single network is inspected, but not when networks are listed.
   */
  Containers: z
    .record(z.string(), z.object({ Name: z.string(), EndpointID: z.string() }))
    .nullish(),
});
const commands = z.array(z.object({ Id: z.string(), Command: z.string().default('') }));
const strings = z.array(z.string()).nullish();
const image = z.object({ Config: z.record(z.string(), z.unknown()).nullish() });
const creation = z.object({
  Id: z.string(),
  Name: z.string().default(''),
  State: z.object({ Running: z.boolean(), Restarting: z.boolean().default(false) }),
  Path: z.string().default(''),
  Config: z.object({
    Env: strings,
    Hostname: z.string().default(''),
    Domainname: z.string().default(''),
  }),
  Mounts: z
    .array(
      z.object({
        Source: z.string().default(''),
        Destination: z.string(),
        RW: z.boolean().default(true),
      }),
    )
    .nullish(),
  HostConfig: z.object({
    ExtraHosts: strings,
    NetworkMode: z.string().default(''),
    RestartPolicy: z.object({ Name: z.string() }).nullish(),
  }),
});
const inspection = z.object({
  Config: z.object({ Labels: z.record(z.string(), z.string()).nullish() }).nullish(),
  NetworkSettings: z.object({
    Networks: z
      .record(
        z.string(),
        z.object({ NetworkID: z.string(), Aliases: z.array(z.string()).nullish() }),
      )
      .nullish(),
  }),
});

export type DockerNetwork = z.infer<typeof network>;

export interface DockerNetworkSpec {
  readonly name: string;
  readonly driver: string;
  readonly subnet: string;
  readonly options: Readonly<Record<string, string>>;
}

export interface DockerEndpointSpec {
  readonly aliases?: readonly string[];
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
  readonly isRunning: boolean;
  /** The container's mounts, keyed by their paths in the container. */
  readonly mounts: ReadonlyMap<string, { readonly hostPath: string; readonly isReadOnly: boolean }>;
  /** Whether `--add-host` defines an address for the container's own hostname. */
  readonly hasOwnHostsEntry: boolean;
}

export class DockerEngineClient {
  readonly #sockets: readonly string[];
  /**
   * Maps each socket path to true if it belongs to Docker, or to false if it belongs to Podman. A
   * path is added when its engine first responds.
   */
  readonly #isDockerBySocket = new Map<string, boolean>();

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

  /** Returns the sockets of the Docker engines that are responding. */
  async responsiveSockets(): Promise<readonly string[]> {
    return (await this.#detectDocker(this.#availableSockets())).responsive;
  }

  /**
   * Like `responsiveSockets`, but includes the engines that accept a connection and do not answer.
   * Use this where skipping such an engine would be mistaken for having nothing to do.
   */
  async runningSockets(): Promise<readonly string[]> {
    const { responsive, silent } = await this.#detectDocker(this.#availableSockets());
    return [...responsive, ...silent];
  }

  #availableSockets(): readonly string[] {
    return this.#sockets.filter((path) => isContainerEngineAvailable(path));
  }

  async #detectDocker(
    sockets: readonly string[],
  ): Promise<Record<'responsive' | 'silent', string[]>> {
    const responsive: string[] = [];
    const silent: string[] = [];
    for (const socket of sockets) {
      if (this.#isDockerBySocket.get(socket) === false) continue;
      const reply = await sendContainerEngineRequest(socket, { path: '/version' }).catch(
        (error: unknown) => {
          // A stopped engine may leave its socket file behind.
          if (!CONNECT_FAILURE.test(errorText(error))) silent.push(socket);
          return null;
        },
      );
      if (reply?.status !== 200) continue;
      const { Components } = version.safeParse(parse(reply.body)).data ?? {};
      const isDocker = Components?.some(({ Name }) => Name.includes('Podman')) !== true;
      this.#isDockerBySocket.set(socket, isDocker);
      if (isDocker) responsive.push(socket);
    }
    return { responsive, silent };
  }

  /**
   * Lists the networks that use one of the given drivers.
   * @throws {WeaveError} `container-engine-failed`
   */
  async networks(socket: string, drivers: readonly string[]): Promise<readonly DockerNetwork[]> {
    const all = z.array(network).parse(await get(socket, '/networks'));
    return all.filter(({ Driver }) => drivers.includes(Driver));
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
  async createNetwork(socket: string, plan: DockerNetworkSpec): Promise<void> {
    const { name, driver, subnet, options } = plan;
    const json = {
      Name: name,
      CheckDuplicate: true,
      Driver: driver,
      IPAM: { Driver: driver, Config: [{ Subnet: subnet }] },
      Options: options,
    };
    await change(socket, 'POST', '/networks/create', json, HTTP_CONFLICT);
  }

  /**
   * Connects a container to a network.
   * @throws {WeaveError} `container-engine-failed`
   */
  async connect(
    socket: string,
    network: string,
    container: string,
    { aliases = [] }: DockerEndpointSpec = {},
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

  /** Returns the default container settings of an image, or null if there is no such image. */
  async imageConfig(socket: string, name: string): Promise<Record<string, unknown> | null> {
    const response = await get(socket, `/images/${encodeURIComponent(name)}/json`);
    return response === null ? null : (image.parse(response).Config ?? {});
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
      isRunning: State.Running && !State.Restarting,
      mounts: new Map(
        Mounts?.map(({ Source, Destination, RW }) => [
          Destination,
          { hostPath: Source, isReadOnly: !RW },
        ]),
      ),
      hasOwnHostsEntry: (HostConfig.ExtraHosts ?? []).some((line) =>
        ownNames.includes(line.replace(/[:=].*/, '')),
      ),
    };
  }

  /** Returns whether any container, running or stopped, is connected to a network. */
  async hasContainers(socket: string, network: string): Promise<boolean> {
    const filters = encodeURIComponent(JSON.stringify({ network: [network] }));
    return (
      commands.parse(await get(socket, `/containers/json?all=true&filters=${filters}`)).length > 0
    );
  }

  /** Kills a container. It is not an error if the container has already stopped. */
  async kill(socket: string, id: string): Promise<void> {
    await change(socket, 'POST', `/containers/${id}/kill`, undefined, HTTP_CONFLICT);
  }

  /**
   * Resolves a container name or ID prefix to the full ID. Returns null if there is no such
   * container.
   */
  async resolveContainerId(socket: string, container: string): Promise<string | null> {
    const response = await get(socket, `/containers/${encodeURIComponent(container)}/json`);
    const id = Object(response).Id;
    return typeof id === 'string' ? id : null;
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
      for (const { Id, Command } of commands.parse(
        await get(socket, '/containers/json?all=true'),
      )) {
        if (!programs.some((path) => Command.startsWith(`${path} `))) continue;
        const container = await this.container(socket, Id);
        if (container !== null) found.push(container);
      }
    }
    return found;
  }

  /** Returns a container's labels. A container that does not exist has none. */
  async labels(socket: string, container: string): Promise<Readonly<Record<string, string>>> {
    const response = inspection.safeParse(await get(socket, `/containers/${container}/json`));
    return response.data?.Config?.Labels ?? {};
  }

  /** Returns a container's network aliases, keyed by network ID. */
  async aliases(
    socket: string,
    container: string,
  ): Promise<ReadonlyMap<string, readonly string[]>> {
    const response = inspection.safeParse(await get(socket, `/containers/${container}/json`));
    const networks = Object.values(response.data?.NetworkSettings.Networks ?? {});
    return new Map(networks.map(({ NetworkID, Aliases }) => [NetworkID, Aliases ?? []]));
  }

  /**
   * Determines which of the given containers Docker is currently starting, and returns their IDs.
   * Returns null if no Docker engine responds.
   *
   * Docker locks a container while starting it. A container is therefore considered to be starting
   * if its inspect request stalls while Docker answers other requests promptly.
   */
  async findStartingContainers(ids: readonly string[]): Promise<ReadonlySet<string> | null> {
    const responding: string[] = [];
    const startedMs = performance.now();
    await Promise.all(
      this.#sockets.map(async (socket) => {
        if (!isContainerEngineAvailable(socket)) return;
        const request = { path: '/_ping', timeoutMs: PING_TIMEOUT_MS };
        if ((await sendContainerEngineRequest(socket, request).catch(() => null)) !== null)
          responding.push(socket);
      }),
    );
    const waitMs = Math.max(MIN_INSPECT_MS, INSPECT_FACTOR * (performance.now() - startedMs));
    // Ignore Podman sockets. Podman would immediately answer 404 for a Docker container, and a
    // prompt answer is taken to mean that the container is not starting.
    if (responding.some((socket) => !this.#isDockerBySocket.has(socket)))
      await this.#detectDocker(responding);
    const dockerSockets = responding.filter(
      (socket) => this.#isDockerBySocket.get(socket) !== false,
    );
    if (dockerSockets.length === 0) return null;
    const unanswered = new Set(ids);
    const inspect = async (id: string): Promise<void> => {
      // Use a long timeout so that a blocked inspect request is not cancelled. Docker logs every
      // cancelled request as an error.
      const request = { path: `/containers/${id}/json`, timeoutMs: CHANGE_TIMEOUT_MS };
      const replies = dockerSockets.map(async (socket) => {
        const { status } = await sendContainerEngineRequest(socket, request);
        if (status !== 200) throw failed(`${status}`);
      });
      // Wait until one engine has returned the container, or until the request has failed on every
      // engine.
      await Promise.any(replies).catch(() => {});
      unanswered.delete(id);
    };
    await waitAtMost(Promise.all(ids.map(inspect)), waitMs);
    return new Set(unanswered);
  }
}

function parse(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return null;
  }
}

async function get(socket: string, path: string): Promise<unknown> {
  const { status, body } = await sendContainerEngineRequest(socket, { path });
  if (status === 404) return null;
  if (status !== 200) throw failed(body);
  return parse(body);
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
  const message = Object(parse(body)).message ?? body;
  return new WeaveError('container-engine-failed', `Docker: ${String(message).slice(0, 500)}`);
}
