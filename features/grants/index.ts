/** The entry point of grants, which limit a worker to the names and networks that it was given. */
import type { GrantsContext } from './context.js';
import { GrantService } from './grant-service.js';
import { createGrantRoutes } from './http-routes.js';

const CHECK_INTERVAL_MS = 500;

/**
 * Call this before the mesh starts, so that no frame passes unchecked. Returns null if the network
 * has no password, or on Kubernetes, where every node is an admin.
 */
export function startGrants(context: GrantsContext): GrantService | null {
  const { authority, config, env, names } = context;
  const service =
    authority && config.kubernetes === null ? new GrantService(context, authority) : null;
  if (service !== null) env.scheduler.every(CHECK_INTERVAL_MS, 'grants', () => service.check());
  context.register({ routes: createGrantRoutes(service, names?.domain ?? '') });
  return service;
}
