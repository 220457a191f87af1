/** Queries container engines for a container's main PID, full ID and name. */
import type { ContainerEngines, RunningContainer } from '../../core/containers.js';
import { RequestError } from '../../core/errors.js';
import { getContainerEngineJson } from './engine-api.js';
import { isContainerEngineAvailable } from './engine-presence.js';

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
    async find(id): Promise<RunningContainer | null> {
      for (const socketPath of sockets.filter((path) => isContainerEngineAvailable(path))) {
        const response = await getContainerEngineJson(
          socketPath,
          `/containers/${encodeURIComponent(id)}/json`,
        );
        if (response !== null) return runningContainer(response, id);
      }
      return null;
    },
    async names(): Promise<ReadonlyMap<string, string>> {
      const names = new Map(await podNames().catch(() => []));
      for (const socketPath of sockets.filter((path) => isContainerEngineAvailable(path))) {
        const list = await getContainerEngineJson(socketPath, '/containers/json').catch(() => null);
        for (const [id, name] of namesOf(list)) names.set(id, name);
      }
      return names;
    },
  };
}

/**
 * Returns the ID and name of each container in a Docker API container list. Docker also lists link
 * aliases such as `/web/db` among a container's names, and those are ignored.
 */
function namesOf(list: unknown): [string, string][] {
  if (!Array.isArray(list)) return [];
  return (list as { Id?: unknown; Names?: unknown }[]).flatMap(({ Id: id, Names: names }) => {
    const containerName = Array.isArray(names)
      ? names.find((name) => /^\/?[^/]+$/.test(String(name)))
      : null;
    return typeof id === 'string' && containerName != null
      ? [[id, String(containerName).replace(/^\//, '')]]
      : [];
  });
}

function runningContainer(response: unknown, requestedId: string): RunningContainer {
  const { Id: id, State: state } = response as { Id?: unknown; State?: { Pid?: unknown } };
  const pid = state?.Pid;
  if (typeof pid === 'number' && Number.isInteger(pid) && pid > 0) {
    return { pid, id: typeof id === 'string' ? id : requestedId };
  }
  throw new RequestError('container-not-running', `Container ${requestedId} is not running`);
}
