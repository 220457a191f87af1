/** The entry point of `weave route`: routing to the networks behind other hosts. */
import type { Feature } from '../../api/feature.js';
import type { Cidr } from '../../core/ip.js';
import { LanRouteService, type LanRouteServiceDeps } from './route-service.js';
import { lanGatewayRoutes } from './routes.js';

export interface LanGatewayConfig {
  readonly bridge: string;
  readonly dockerBridges: readonly string[];
  readonly ipam: { readonly universe: Cidr } | null;
}

/** There is no `stop`: the periodic check ends with the scheduler, and the kernel routes remain. */
export interface LanGateway extends Feature {
  /** Ends the periodic check and waits for it, so that `weave reset` can remove the routes. */
  stopChecks(): Promise<void>;
}

/** Creates the feature. Call this before the mesh starts, so that no record is missed. */
export function createLanGateway(config: LanGatewayConfig, deps: LanRouteServiceDeps): LanGateway {
  const { bridge, dockerBridges, ipam } = config;
  const service = new LanRouteService(
    { bridge, dockerBridges, range: ipam?.universe ?? null },
    deps,
  );
  return { routes: lanGatewayRoutes(service), stopChecks: () => service.stop() };
}
