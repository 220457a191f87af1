/** Asks container engines for the main process, the full id and the name of containers. */
import type { ContainerEngines, RunningContainer } from '../../core/containers.js';
import { RequestError } from '../../core/errors.js';
import { engineGet } from './engine-api.js';
import { isEngineAwake } from './engine-presence.js';

/**
 * @param podNames of this node, `namespace/name` by the id of their sandbox; absent outside of a
 *   cluster.
 */
export function createContainerEngines(
  sockets: readonly string[],
  podNames: () => Promise<ReadonlyMap<string, string>> = async () => new Map(),
): ContainerEngines {
  return {
    description: sockets.length === 0 ? 'no engine configured' : `asked: ${sockets.join(', ')}`,
    async find(id): Promise<RunningContainer | null> {
      for (const socketPath of sockets.filter((path) => isEngineAwake(path))) {
        const answer = await engineGet(socketPath, `/containers/${encodeURIComponent(id)}/json`);
        if (answer !== null) return runningContainer(answer, id);
      }
      return null;
    },
    async names(): Promise<ReadonlyMap<string, string>> {
      const names = new Map(await podNames().catch(() => []));
      for (const socketPath of sockets.filter((path) => isEngineAwake(path))) {
        const list = await engineGet(socketPath, '/containers/json').catch(() => null);
        for (const [id, name] of namesOf(list)) names.set(id, name);
      }
      return names;
    },
  };
}

/** A container has one name without further slashes; the others are links from containers. */
function namesOf(list: unknown): [string, string][] {
  if (!Array.isArray(list)) return [];
  return (list as { Id?: unknown; Names?: unknown }[]).flatMap(({ Id: id, Names: names }) => {
    const own = Array.isArray(names) ? names.find((name) => /^\/?[^/]+$/.test(String(name))) : null;
    return typeof id === 'string' && own != null ? [[id, String(own).replace(/^\//, '')]] : [];
  });
}

function runningContainer(answer: unknown, asked: string): RunningContainer {
  const { Id: id, State: state } = answer as { Id?: unknown; State?: { Pid?: unknown } };
  const pid = state?.Pid;
  if (typeof pid === 'number' && Number.isInteger(pid) && pid > 0) {
    return { pid, id: typeof id === 'string' ? id : asked };
  }
  throw new RequestError('container-not-running', `Container ${asked} is not running`);
}
