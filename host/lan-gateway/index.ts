/**
 * The entry point of the LAN gateway feature (`weave route`), which routes traffic to LANs behind
 * other hosts.
 */
import type { RouterFeature } from '../../api/feature.js';
import type { Cidr } from '../../core/ip.js';
import { OfferEventTracker } from './offer-events.js';
import { LanRouteService, type LanRouteServiceDeps } from './route-service.js';
import { createLanGatewayApiRoutes } from './routes.js';

export interface LanGatewayConfig {
  readonly bridge: string;
  readonly dockerBridges: readonly string[];
  readonly ipam: { readonly universe: Cidr } | null;
  /** The settings of the node, or null if this host is not a Kubernetes node. */
  readonly kubernetes: object | null;
}

/**
 * The LAN gateway feature. It needs no `stop` method, because its periodic check ends with the
 * scheduler and its kernel routes stay in place.
 */
export interface LanGateway
  extends RouterFeature,
    Pick<LanRouteService, 'isGatewayFor' | 'listOffers' | 'listRouted' | 'clusterDns'> {
  /**
   * Stops the periodic route check and waits for a running check to finish, so that `weave reset`
   * can remove the routes.
   */
  stopChecks(): Promise<void>;
  /** Applies changed settings now, instead of at the next periodic check. */
  check(): Promise<void>;
}

/**
 * Creates the LAN gateway feature. Call this before the mesh starts, so that the feature receives
 * every route that other hosts advertise.
 */
export function createLanGateway(config: LanGatewayConfig, deps: LanRouteServiceDeps): LanGateway {
  const { bridge, dockerBridges, ipam, kubernetes } = config;
  const service = new LanRouteService(
    { bridge, dockerBridges, range: ipam?.universe ?? null, isClusterNode: kubernetes !== null },
    deps,
  );
  const { mesh, env, isSynced } = deps;
  const events = new OfferEventTracker({
    listOffers: () => (isSynced() ? service.listOffers() : null),
    nicknameOf: (name) =>
      (mesh.canReach(name) ? mesh.topology.peers.get(name)?.nickname : null) ?? null,
    hasLeft: (name) => mesh.hasLeftPermanently(name),
    wallMs: () => env.clock.wallMs(),
  });
  return {
    routes: createLanGatewayApiRoutes(service),
    report: () => {
      const [routes, uses] = [service.list(), service.summarise()];
      return {
        problems: service.problems(),
        extras: {
          ...(routes.length > 0 && { Routes: routes }),
          ...(uses.length > 0 && { LanRoutes: uses }),
        },
      };
    },
    takeEvents: () => events.poll(),
    listOffers: () => service.listOffers(),
    listRouted: () => service.listRouted(),
    isGatewayFor: (gateway, address) => service.isGatewayFor(gateway, address),
    clusterDns: () => service.clusterDns(),
    check: () => service.check(),
    stopChecks: () => service.stop(),
  };
}
