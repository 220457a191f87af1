/** Detects the Weave Net 2 router container, which still exists after `weave stop`. */
import { createWarning, fixByCommand, type Problem } from '../../core/problem.js';
import type { DockerContainerConfig } from '../engine-client.js';

export const LEGACY_ROUTER_ENTRY_POINT = '/home/weave/weaver';

/** Returns a warning if Docker is set to restart the Weave Net 2 router, and null otherwise. */
export function getLegacyRouterWarning(
  containers: readonly DockerContainerConfig[],
): Problem | null {
  const router = containers.find(
    ({ entryPoint, hasRestartPolicy }) =>
      entryPoint === LEGACY_ROUTER_ENTRY_POINT && hasRestartPolicy,
  );
  if (router === undefined) return null;
  return createWarning(
    'legacy-router-restarts',
    'Docker',
    `Docker will keep restarting the Weave Net 2 router in container "${router.name}", including at boot`,
    fixByCommand(`docker rm -f ${router.name}`, `remove it with "docker rm -f ${router.name}"`),
  );
}
