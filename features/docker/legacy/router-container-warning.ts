/** Detects the Weave Net 2 router container, which still exists after `weave stop`. */
import { fixByCommand, type Problem } from '../../../lib/core/problem.js';
import type { DockerContainerConfig } from '../engine-client.js';
import { LEGACY_ROUTER_RESTARTS } from '../problems.js';

export const LEGACY_ROUTER_ENTRY_POINT = '/home/weave/weaver';

/** Reports whether a container is a Weave Net 2 router that Docker is set to restart. */
export const isRestartingLegacyRouter = (container: DockerContainerConfig): boolean =>
  container.entryPoint === LEGACY_ROUTER_ENTRY_POINT && container.hasRestartPolicy;

export function createLegacyRouterWarning(router: DockerContainerConfig): Problem {
  return LEGACY_ROUTER_RESTARTS.create(
    'Docker',
    `Docker will keep restarting the Weave Net 2 router in container "${router.name}", including at boot`,
    fixByCommand(`docker rm -f ${router.name}`, `remove it with "docker rm -f ${router.name}"`),
  );
}
