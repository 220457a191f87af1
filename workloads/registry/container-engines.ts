/** Queries container engines for a container's main PID, full ID and name. */
import type {
  ContainerEngines,
  RunningContainer,
  SidecarContainer,
} from '../../lib/core/container-types.js';
import { RequestError } from '../../lib/core/errors.js';
import { toSafeWord } from '../../lib/core/untrusted-text.js';
import { getContainerEngineJson } from './container-engine-api.js';
import { containerList, findListedName, inspectContainer } from './container-inspector.js';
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
