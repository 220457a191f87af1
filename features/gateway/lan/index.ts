/**
 * The entry point of the LAN gateway feature (`weave route`), which routes traffic to LANs behind
 * other hosts.
 */
import type { RouterFeature } from '../../../lib/api/router-feature.js';
import type { Cidr } from '../../../lib/core/ip.js';
import type { PeerName } from '../../../lib/core/peer-name.js';
import type { Mesh } from '../../../mesh/mesh.js';
import { createLanGatewayApiRoutes } from './http-routes.js';
import { OfferEventTracker } from './offer-event-tracker.js';
import { RouteDirectory } from './route-directory.js';
import { LanRouteService, type LanRouteServiceDeps } from './route-service.js';

export interface LanGatewayConfig {
  readonly bridge: string;
  readonly dockerBridges: readonly string[];
  readonly ipam: { readonly universe: Cidr } | null;
}

/**
 * The LAN gateway feature. It needs no `stop` method, because its periodic check ends with the
 * scheduler and its kernel routes stay in place.
 */
export interface LanGateway
  extends RouterFeature,
    Pick<RouteDirectory, 'isGatewayFor' | 'listOffers'>,
    Pick<LanRouteService, 'listRoutedNetworks'> {
  /**
   * Stops the periodic route check and waits for a running check to finish, so that `weave reset`
   * can remove the routes.
   */
  stopChecks(): Promise<void>;
  /** Applies changed settings now, instead of at the next periodic check. */
  check(): Promise<void>;
}

/**
 * Starts the LAN gateway feature, and restores the saved routes. Call this before the mesh starts,
 * so that the feature receives every route that other hosts advertise.
 */
export function startLanGateway(
  config: LanGatewayConfig,
  deps: Omit<LanRouteServiceDeps, 'directory'> & { readonly mesh: Mesh },
): LanGateway {
  const { bridge, dockerBridges, ipam } = config;
  const { mesh, env, isSynced } = deps;
  const allocationRange = ipam?.universe ?? null;
  const hasLeft = (peer: PeerName): boolean =>
    mesh.isRemoved(peer) || ['left', 'removed'].includes(mesh.peerState(peer));
  const directory = new RouteDirectory({ ...deps, hasLeft });
  const service = new LanRouteService(
    { bridge, dockerBridges, allocationRange },
    { ...deps, directory },
  );
  service.start();
  const events = new OfferEventTracker({
    listOffers: () => (isSynced() ? directory.listOffers() : null),
    nicknameOf: (name) => (mesh.canReach(name) ? mesh.findPeer(name)?.nickname : null) ?? null,
    hasLeft: (name) => mesh.hasLeftPermanently(name),
    wallMs: () => env.clock.wallMs(),
  });
  return {
    routes: createLanGatewayApiRoutes(service, directory),
    report: () => {
      const routes = service.list();
      const uses = service.summarise();
      return {
        extendedFields: {
          ...(routes.length > 0 && { Routes: routes }),
          ...(uses.length > 0 && { LanRoutes: uses }),
        },
      };
    },
    takeEvents: () => events.poll(),
    listOffers: () => directory.listOffers(),
    listRoutedNetworks: () => service.listRoutedNetworks(),
    isGatewayFor: (gateway, address) => directory.isGatewayFor(gateway, address),
    check: () => service.check(),
    stopChecks: () => service.stop(),
  };
}
