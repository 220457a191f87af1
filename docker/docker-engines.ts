/**
 * What the plugin asks of the Docker engines of this host. Engines that are starting accept
 * connections but answer nothing, so all calls have a time limit. Source: Docker Engine API.
 */
import { existsSync } from 'node:fs';
import { setTimeout as delay } from 'node:timers/promises';
import { z } from 'zod';
import { WeaveError } from '../core/errors.js';
import { engineCall } from '../workloads/registry/engine-api.js';
import { isEngineAwake } from '../workloads/registry/engine-presence.js';

const PING_TIMEOUT_MS = 1000;
/** Creating and deleting networks includes calls of the plugin. */
const CHANGE_TIMEOUT_MS = 60_000;
/** How long an engine may take for a container that it is not starting. */
const MIN_INSPECT_MS = 150;
const INSPECT_FACTOR = 5;

/** Exist once an engine has run on the host, or since it runs. */
const DOCKER_FOLDERS = ['/var/lib/docker', '/run/docker'];
/** Status of a refusal to create what is there already. */
const EXISTS = 409;

const version = z.object({ Components: z.array(z.object({ Name: z.string() })).nullish() });
const network = z.object({
  Id: z.string(),
  Name: z.string(),
  Driver: z.string(),
  Options: z.record(z.string(), z.string()).nullish(),
  IPAM: z.object({ Config: z.array(z.object({ Subnet: z.string().optional() })).nullish() }),
  /** By id. Only running ones are listed, and only for a single network. */
  Containers: z
    .record(z.string(), z.object({ Name: z.string(), EndpointID: z.string() }))
    .nullish(),
});
const information = z.object({ DockerRootDir: z.string() });
const commands = z.array(z.object({ Id: z.string(), Command: z.string().default('') }));
const creation = z.object({
  Name: z.string().default(''),
  Config: z.object({ Env: z.array(z.string()).nullish() }),
  HostConfig: z.object({
    NetworkMode: z.string().default(''),
    RestartPolicy: z.object({ Name: z.string() }).nullish(),
  }),
});
const inspection = z.object({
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

export interface NetworkPlan {
  readonly name: string;
  readonly driver: string;
  readonly subnet: string;
  readonly options: Readonly<Record<string, string>>;
}

export interface EndpointWishes {
  /** null: any. */
  readonly address?: string | null;
  /** For the driver, at every start of the container. */
  readonly options?: Readonly<Record<string, string>>;
  readonly aliases?: readonly string[];
}

export interface ContainerCreation {
  readonly id: string;
  readonly name: string;
  /** Its entry point. */
  readonly program: string;
  readonly env: readonly string[];
  /** Its network in Docker. */
  readonly mode: string;
  /** By itself, with the engine or whenever it ends. */
  readonly restarts: boolean;
}

export class DockerEngines {
  readonly #sockets: readonly string[];
  /** Whether an engine is Docker, once it has answered. BOUNDED by the sockets. */
  readonly #isDocker = new Map<string, boolean>();

  /** @param sockets Unix sockets with Docker's API. Those of other engines are left alone. */
  constructor(sockets: readonly string[]) {
    this.#sockets = sockets;
  }

  /** @returns whether this host has or had a Docker engine, which may still be starting. */
  areExpected(): boolean {
    const traces = [...DOCKER_FOLDERS, ...this.#sockets.filter((path) => path.includes('docker'))];
    return traces.some((path) => existsSync(path));
  }

  /** @returns sockets of the Docker engines that answer. */
  present(): Promise<readonly string[]> {
    return this.#learnKinds(this.#sockets.filter((path) => isEngineAwake(path)));
  }

  async #learnKinds(sockets: readonly string[]): Promise<readonly string[]> {
    const found: string[] = [];
    for (const socket of sockets) {
      if (this.#isDocker.get(socket) === false) continue;
      const reply = await engineCall(socket, { path: '/version' }).catch(() => null);
      if (reply?.status !== 200) continue;
      const { Components } = version.safeParse(parse(reply.body)).data ?? {};
      const isDocker = Components?.some(({ Name }) => Name.includes('Podman')) !== true;
      this.#isDocker.set(socket, isDocker);
      if (isDocker) found.push(socket);
    }
    return found;
  }

  /** @throws {WeaveError} `container-engine-failed` */
  async networks(socket: string, drivers: readonly string[]): Promise<readonly DockerNetwork[]> {
    const all = z.array(network).parse(await get(socket, '/networks'));
    return all.filter(({ Driver }) => drivers.includes(Driver));
  }

  /** @returns null if there is no such network. @throws {WeaveError} `container-engine-failed` */
  async network(socket: string, nameOrId: string): Promise<DockerNetwork | null> {
    const answer = await get(socket, `/networks/${encodeURIComponent(nameOrId)}`);
    return answer === null ? null : network.parse(answer);
  }

  /**
   * Succeeds also if somebody else has just done it.
   * @throws {WeaveError} `container-engine-failed` with the engine's reason.
   */
  async createNetwork(socket: string, plan: NetworkPlan): Promise<void> {
    const { name, driver, subnet, options } = plan;
    const json = {
      Name: name,
      CheckDuplicate: true,
      Driver: driver,
      IPAM: { Driver: driver, Config: [{ Subnet: subnet }] },
      Options: options,
    };
    await change(socket, 'POST', '/networks/create', json, EXISTS);
  }

  /** @throws {WeaveError} `container-engine-failed` */
  async connect(
    socket: string,
    network: string,
    container: string,
    { address = null, options = {}, aliases = [] }: EndpointWishes = {},
  ): Promise<void> {
    await change(socket, 'POST', `/networks/${network}/connect`, {
      Container: container,
      EndpointConfig: {
        DriverOpts: options,
        ...(aliases.length === 0 ? {} : { Aliases: aliases }),
        ...(address === null ? {} : { IPAMConfig: { IPv4Address: address } }),
      },
    });
  }

  /** @throws {WeaveError} `container-engine-failed` */
  async disconnect(socket: string, network: string, container: string): Promise<void> {
    const json = { Container: container, Force: true };
    await change(socket, 'POST', `/networks/${network}/disconnect`, json);
  }

  /** @returns the folder with the files of its containers. @throws {WeaveError}; {ZodError} */
  async dataFolder(socket: string): Promise<string> {
    return information.parse(await get(socket, '/info')).DockerRootDir;
  }

  /** @returns the full id; null: there is no such container. */
  async idOf(socket: string, container: string): Promise<string | null> {
    const answer = await get(socket, `/containers/${encodeURIComponent(container)}/json`);
    const id = Object(answer).Id;
    return typeof id === 'string' ? id : null;
  }

  /** Disconnects its containers first. @throws {WeaveError} `container-engine-failed` */
  async deleteNetwork(socket: string, id: string): Promise<void> {
    const present = await this.network(socket, id);
    if (present === null) return;
    for (const Container of Object.keys(present.Containers ?? {})) {
      await this.disconnect(socket, id, Container);
    }
    await change(socket, 'DELETE', `/networks/${id}`);
  }

  /**
   * @param programs paths in containers.
   * @returns containers that one of them is the entry point of, running or not, as they were made.
   * @throws {WeaveError} `container-engine-failed`
   */
  async startedBy(programs: readonly string[]): Promise<readonly ContainerCreation[]> {
    const found: ContainerCreation[] = [];
    for (const socket of await this.present()) {
      for (const { Id, Command } of commands.parse(
        await get(socket, '/containers/json?all=true'),
      )) {
        const program = programs.find((path) => Command.startsWith(`${path} `));
        if (program === undefined) continue;
        const { data } = creation.safeParse(await get(socket, `/containers/${Id}/json`));
        if (data === undefined) continue;
        const { Name, Config, HostConfig } = data;
        found.push({
          id: Id,
          name: Name.replace(/^\//, ''),
          program,
          env: Config.Env ?? [],
          mode: HostConfig.NetworkMode,
          restarts: !['', 'no'].includes(HostConfig.RestartPolicy?.Name ?? ''),
        });
      }
    }
    return found;
  }

  /** @returns aliases of a container by the id of the network. */
  async aliases(container: string): Promise<ReadonlyMap<string, readonly string[]>> {
    for (const socket of await this.present()) {
      const answer = inspection.safeParse(await get(socket, `/containers/${container}/json`));
      const networks = Object.values(answer.data?.NetworkSettings.Networks ?? {});
      if (answer.success) {
        return new Map(networks.map(({ NetworkID, Aliases }) => [NetworkID, Aliases ?? []]));
      }
    }
    return new Map();
  }

  /**
   * An engine answers no questions about a container while it is starting it, but does about all
   * others.
   * @returns the containers that are being started; null: no Docker engine answers anything.
   */
  async findStarting(ids: readonly string[]): Promise<ReadonlySet<string> | null> {
    const answering: string[] = [];
    const startedMs = performance.now();
    await Promise.all(
      this.#sockets.map(async (socket) => {
        if (!isEngineAwake(socket)) return;
        const request = { path: '/_ping', timeoutMs: PING_TIMEOUT_MS };
        if ((await engineCall(socket, request).catch(() => null)) !== null) answering.push(socket);
      }),
    );
    const patienceMs = Math.max(MIN_INSPECT_MS, INSPECT_FACTOR * (performance.now() - startedMs));
    // Podman knows nothing of the containers of a Docker that is just starting.
    if (answering.some((socket) => !this.#isDocker.has(socket))) await this.#learnKinds(answering);
    const asked = answering.filter((socket) => this.#isDocker.get(socket) !== false);
    if (asked.length === 0) return null;
    const unanswered = new Set(ids);
    const inspect = async (id: string): Promise<void> => {
      // The question is not taken back, which the engine would log as an error.
      const request = { path: `/containers/${id}/json`, timeoutMs: CHANGE_TIMEOUT_MS };
      const replies = asked.map(async (socket) => {
        const { status } = await engineCall(socket, request);
        if (status !== 200) throw failed(`${status}`);
      });
      // Until the engine that has the container answers, or all have that don't.
      await Promise.any(replies).catch(() => {});
      unanswered.delete(id);
    };
    await Promise.race([Promise.all(ids.map(inspect)), delay(patienceMs)]);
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
  const { status, body } = await engineCall(socket, { path });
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
  const { status, body } = await engineCall(socket, request);
  if (status >= 300 && status !== accepted) throw failed(body);
}

function failed(body: string): WeaveError {
  const message = Object(parse(body)).message ?? body;
  return new WeaveError('container-engine-failed', `Docker: ${String(message).slice(0, 500)}`);
}
