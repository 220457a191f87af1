/** The entry point of the exit node feature, which sends Internet traffic through another host. */
import type { RouterFeature } from '../../../lib/api/router-feature.js';
import { type ExitNodeConfig, type ExitNodeDeps, ExitNodeService } from './exit-service.js';
import { createExitNodeRoutes } from './http-routes.js';

export interface ExitNodeFeature extends RouterFeature {
  /** Stops monitoring the routes and nftables rules, but leaves them installed. Idempotent. */
  stop(): Promise<void>;
}

/**
 * Starts the exit node feature. If this host is configured to use an exit node, the routes and
 * firewall rules are applied before the promise resolves. Call this before the mesh starts, so that
 * no exit node advertisement is missed.
 */
export async function startExitNodeFeature(
  config: ExitNodeConfig,
  deps: ExitNodeDeps & { readonly enableForwarding: () => Promise<void> },
): Promise<ExitNodeFeature> {
  const service = new ExitNodeService(config, deps);
  await service.check();
  return {
    routes: createExitNodeRoutes(service, () => deps.enableForwarding()),
    report: () => {
      const section = service.report();
      return section === null ? {} : { extendedFields: { ExitNodes: section } };
    },
    stop: () => service.stop(),
  };
}
