/**
 * The entry point of the LAN gateway feature (`weave route`), which routes traffic to LANs behind
 * other hosts.
 */
import type { RouterFeature } from '../../api/feature.js';
import type { Cidr } from '../../core/ip.js';
import { LanRouteService, type LanRouteServiceDeps } from './route-service.js';
import { createLanGatewayApiRoutes } from './routes.js';

export interface LanGatewayConfig {
  readonly bridge: string;
  readonly dockerBridges: readonly string[];
  readonly ipam: { readonly universe: Cidr } | null;
}

/**
 * The LAN gateway feature. It needs no `stop` method, because its periodic check ends with the
 * scheduler and its kernel routes stay in place.
 */
export interface LanGateway extends RouterFeature, Pick<LanRouteService, 'isGatewayFor'> {
  /**
   * Stops the periodic route check and waits for a running check to finish, so that `weave reset`
   * can remove the routes.
   */
  stopChecks(): Promise<void>;
}

/**
 * Creates the LAN gateway feature. Call this before the mesh starts, so that the feature receives
 * every route that other hosts advertise.
 */
export function createLanGateway(config: LanGatewayConfig, deps: LanRouteServiceDeps): LanGateway {
  const { bridge, dockerBridges, ipam } = config;
  const service = new LanRouteService(
    { bridge, dockerBridges, range: ipam?.universe ?? null },
    deps,
  );
  return {
    routes: createLanGatewayApiRoutes(service),
    isGatewayFor: (gateway, address) => service.isGatewayFor(gateway, address),
    stopChecks: () => service.stop(),
  };
}
