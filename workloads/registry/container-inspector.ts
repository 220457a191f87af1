/**
 * Queries container engines for a container's PID and health, and for what determines its names.
 * Source: Docker Engine API, "Inspect a container", "Inspect an image", "List containers".
 */
import { constants } from 'node:os';
import * as z from 'zod';
import type {
  ContainerEngines,
  ContainerHealth,
  ContainerInfo,
  RunningContainer,
  SidecarContainer,
} from '../../lib/core/containers.ts';
import { RequestError } from '../../lib/core/errors.ts';
import { toSafeWord } from '../../lib/core/untrusted-text.ts';
import { getContainerEngineJson } from './container-engine-api.ts';
import { isContainerEngineAvailable } from './engine-availability.ts';

const DEFAULT_STOP_TIMEOUT_SECONDS = 10;

/** The labels that Compose or podman-compose puts on containers, but not on its images. */
const COMPOSE_EVIDENCE = /\.compose\.(image|config-hash|container-number|oneoff)$/;
/** The labels with which Compose places a container in its project. They replace the image's. */
const COMPOSE_IDENTITY = /^com\.docker\.compose\.(project|service|container-number|oneoff)$/;

type Labels = ContainerInfo['labels'];

const inspection = z.object({
  Id: z.string(),
  Name: z.string().default(''),
  Image: z.string().default(''),
  State: z.object({
    Running: z.boolean().default(false),
    Pid: z.number().int().catch(0),
    Paused: z.boolean().default(false),
    // Without a health check, Docker omits the object and Podman leaves the status empty.
    Health: z
      .object({ Status: z.enum(['starting', 'healthy', 'unhealthy']) })
      .nullable()
      .catch(null),
  }),
  Config: z.object({
    Hostname: z.string().default(''),
    Domainname: z.string().default(''),
    Labels: z.record(z.string(), z.string()).nullish(),
    Volumes: z.record(z.string(), z.unknown()).catch({}),
    StopSignal: z.string().catch(''),
    StopTimeout: z.number().positive().catch(DEFAULT_STOP_TIMEOUT_SECONDS),
  }),
  Mounts: z
    .array(
      z.object({
        Type: z.string().catch(''),
        Destination: z.string().catch(''),
        Driver: z.string().catch(''),
        RW: z.boolean().catch(false),
      }),
    )
    .catch([]),
});
const image = z.object({ Config: inspection.shape.Config.pick({ Labels: true }) });
const listedContainer = z.object({
  Id: z.string(),
  Names: z.array(z.string()).nullish(),
  Command: z.string().catch(''),
  ImageID: z.string().catch(''),
  State: z.string().catch(''),
  Labels: inspection.shape.Config.shape.Labels,
  HostConfig: z.object({ NetworkMode: z.string().catch('') }).nullish(),
  NetworkSettings: z.object({ Networks: z.record(z.string(), z.unknown()).nullish() }).nullish(),
});

/** The reply to `GET /containers/json`. */
export const containerList = z.array(listedContainer);

/** Returns a listed container's name. Its other names, such as `/web/db`, belong to links. */
export const findListedName = ({ Names }: z.infer<typeof listedContainer>): string | undefined =>
  Names?.find((name) => /^\/?[^/]+$/.test(name))?.replace(/^\//, '');

export interface InspectedContainer extends ContainerInfo {
  /** All labels, including those that may come from the image and so are not in `labels`. */
  readonly claimedLabels: Labels;
  /** The PID of the main process, or 0 if the container is not running. */
  readonly pid: number;
  readonly health: ContainerHealth;
  /** The number of the signal that `docker stop` sends, or null if it is not a standard signal. */
  readonly stopSignal: number | null;
  /** How long `docker stop` waits by default before it kills the container. */
  readonly stopTimeoutMs: number;
  /**
   * Whether the container can write to a volume of the `local` driver. A bind mount counts only if
   * it replaces a volume that the image declares, because others usually hold sources or settings.
   */
  readonly hasWritableVolume: boolean;
}

/**
 * Inspects a container by ID, ID prefix or name. Returns null if no running engine knows it.
 * @throws {WeaveError} `container-engine-failed` if a request fails.
 */
export async function inspectContainer(
  sockets: readonly string[],
  target: string,
): Promise<InspectedContainer | null> {
  for (const socketPath of sockets.filter((path) => isContainerEngineAvailable(path))) {
    const response = await getContainerEngineJson(
      socketPath,
      `/containers/${encodeURIComponent(target)}/json`,
    );
    const parsed = inspection.safeParse(response);
    if (!parsed.success) continue;
    const { Id, Name, Image, State, Config, Mounts } = parsed.data;
    return {
      id: Id,
      isRunning: State.Running,
      pid: State.Pid,
      health: State.Paused ? 'paused' : (State.Health?.Status ?? 'none'),
      stopSignal: parseSignal(Config.StopSignal || 'SIGTERM'),
      stopTimeoutMs: Config.StopTimeout * 1000,
      hasWritableVolume: Mounts.some(
        ({ Type, Destination, Driver, RW }) =>
          RW &&
          (Type === 'bind'
            ? Destination in Config.Volumes
            : Type === 'volume' && Driver === 'local'),
      ),
      name: Name.replace(/^\//, ''),
      hostname: Config.Hostname,
      domainname: Config.Domainname,
      labels: await readOwnLabels(socketPath, Image, Config.Labels ?? {}),
      claimedLabels: Config.Labels ?? {},
    };
  }
  return null;
}

/**
 * Returns true if a container's labels prove that Compose created it, whatever its image says.
 * Compose records the image's ID in a label, and an image cannot contain its own hash.
 */
export const hasComposeProof = (labels: Labels, imageId: string): boolean =>
  labels['com.docker.compose.image'] === imageId;

/**
 * Returns the labels that a container was started with. An engine merges them with the image's and
 * does not record their origin. A label that has the same value in the image is therefore left out,
 * as is every label if the image cannot be read. A container that Compose created keeps its project
 * and service regardless, because the images that Compose builds have those labels too.
 * @param imageId The image's ID. Its name may have moved to another image since.
 */
export async function readOwnLabels(socket: string, imageId: string, all: Labels): Promise<Labels> {
  const entries = Object.entries(all);
  // Podman reports an empty ID for a container that runs a directory instead of an image.
  if (entries.length === 0 || imageId === 'sha256:') return all;
  const path = `/images/${encodeURIComponent(imageId)}/json`;
  const { data } = image.safeParse(await getContainerEngineJson(socket, path).catch(() => null));
  const isOwn = (key: string): boolean =>
    data !== undefined && data.Config.Labels?.[key] !== all[key];
  const isFromCompose =
    hasComposeProof(all, imageId) ||
    entries.some(([key]) => COMPOSE_EVIDENCE.test(key) && isOwn(key));
  return Object.fromEntries(
    entries.filter(([key]) => isOwn(key) || (isFromCompose && COMPOSE_IDENTITY.test(key))),
  );
}

/** Parses a signal such as `SIGQUIT`, `quit` or `3`. */
function parseSignal(text: string): number | null {
  const name = `SIG${text.toUpperCase().replace(/^SIG/, '')}` as NodeJS.Signals;
  return Number(text) || (constants.signals[name] ?? null);
}

/**
 * Creates a client that queries each engine socket in turn.
 * @param podNames Returns the `namespace/name` of this node's pods by sandbox ID. Omitted outside
 *   Kubernetes.
 */
export function createContainerEngines(
  sockets: readonly string[],
  podNames: () => Promise<ReadonlyMap<string, string>> = async () => new Map(),
): ContainerEngines {
  return {
    description: sockets.length === 0 ? 'no engine configured' : `asked: ${sockets.join(', ')}`,
    async findRunning(id): Promise<RunningContainer | null> {
      const container = await inspectContainer(sockets, id);
      if (container === null) return null;
      if (container.pid > 0) return { pid: container.pid, id: container.id };
      throw new RequestError('container-not-running', `Container ${id} is not running`);
    },
    async listNames(): Promise<ReadonlyMap<string, string>> {
      const pods = await podNames().catch(() => []);
      const containers = await listContainers(sockets);
      return new Map([...pods, ...containers.map(({ id, name }) => [id, name] as const)]);
    },
    async listSidecars(): Promise<readonly SidecarContainer[]> {
      return (await listContainers(sockets)).flatMap(({ id, name, networkMode }) => {
        const [, ownerId] = /^container:(.+)$/.exec(networkMode) ?? [];
        return ownerId === undefined ? [] : { id, name, ownerId };
      });
    },
  };
}

/** Lists the running containers that have a name. Engines that fail are skipped. */
async function listContainers(sockets: readonly string[]) {
  const containers = [];
  for (const socketPath of sockets.filter((path) => isContainerEngineAvailable(path))) {
    const reply = await getContainerEngineJson(socketPath, '/containers/json').catch(() => null);
    containers.push(...(containerList.safeParse(reply).data ?? []));
  }
  return containers.flatMap((container) => {
    const name = findListedName(container);
    const networkMode = container.HostConfig?.NetworkMode ?? '';
    return name === undefined ? [] : { id: container.Id, name: toSafeWord(name, 255), networkMode };
  });
}
