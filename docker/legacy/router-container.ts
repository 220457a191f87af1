/** Detects the Weave Net 2 router container, which still exists after `weave stop`. */
import type { DockerContainerConfig } from '../docker-engines.js';

export const LEGACY_ROUTER_ENTRY_POINT = '/home/weave/weaver';
export const LEGACY_ROUTER_WARNING_KEY = 'Weave Net 2 router';

/** Returns a warning if Docker is set to restart the Weave Net 2 router, and null otherwise. */
export function getLegacyRouterWarning(
  containers: readonly DockerContainerConfig[],
): string | null {
  const router = containers.find(
    ({ program, restarts }) => program === LEGACY_ROUTER_ENTRY_POINT && restarts,
  );
  if (router === undefined) return null;
  return `Docker will keep restarting the Weave Net 2 router in container "${router.name}", including at boot; remove it with "docker rm -f ${router.name}"`;
}
