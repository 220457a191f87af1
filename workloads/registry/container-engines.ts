/** Queries container engines for a container's main PID, full ID and name. */
import type {
  ContainerEngines,
  RunningContainer,
  SidecarContainer,
} from '../../lib/core/container-types.js';
import { RequestError } from '../../lib/core/errors.js';
import { toSafeWord } from '../../lib/core/untrusted-text.js';
import { getContainerEngineJson } from './container-engine-api.js';
import { inspectContainer } from './container-inspector.js';
import { isContainerEngineAvailable } from './engine-availability.js';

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
      return new Map([...pods, ...namesOf(await listContainers(sockets))]);
    },
    async listSidecars(): Promise<readonly SidecarContainer[]> {
      return (await listContainers(sockets)).flatMap((container) => {
        const [, ownerId] =
          /^container:(.+)$/.exec(String(container.HostConfig?.NetworkMode)) ?? [];
        if (ownerId === undefined) return [];
        return namesOf([container]).map(([id, name]) => ({ id, name, ownerId }));
      });
    },
  };
}

/** An entry in the response to the Docker API's `GET /containers/json`. */
interface ListedContainer {
  readonly Id?: unknown;
  readonly Names?: unknown;
  readonly HostConfig?: { readonly NetworkMode?: unknown };
}

async function listContainers(sockets: readonly string[]): Promise<ListedContainer[]> {
  const containers: ListedContainer[] = [];
  for (const socketPath of sockets.filter((path) => isContainerEngineAvailable(path))) {
    const list = await getContainerEngineJson(socketPath, '/containers/json').catch(() => null);
    if (Array.isArray(list)) containers.push(...list);
  }
  return containers;
}

/**
 * Returns the ID and name of each container in a Docker API container list. Docker also lists link
 * aliases such as `/web/db` among a container's names, and those are ignored.
 */
function namesOf(list: readonly ListedContainer[]): [string, string][] {
  return list.flatMap(({ Id: id, Names: names }) => {
    const containerName = Array.isArray(names)
      ? names.find((name) => /^\/?[^/]+$/.test(String(name)))
      : null;
    return typeof id === 'string' && containerName != null
      ? [[id, toSafeWord(String(containerName).replace(/^\//, ''), 255)]]
      : [];
  });
}
