/**
 * Installs routes inside workloads, so that they can reply to LANs that are routed without
 * masquerading. A Docker container's default route points to one of Docker's bridges, so its
 * replies to a LAN machine would otherwise leave through the wrong interface.
 *
 * The next hop of each route is this host, which forwards the traffic to the LAN's gateway. The
 * routes are in a separate routing table (see `syncLanRoutes`), so they do not affect the
 * workload's own routes or its replies on published ports.
 */

import type { LanRoutingPlan } from '../../../host/linux/lan-routes.ts';
import {
  type AttachedWorkload,
  isDefaultRoute,
  type RouteState,
} from '../../../host/linux/link-state.ts';
import { errorText } from '../../../lib/core/errors.ts';
import type { Fact } from '../../../lib/core/facts.ts';
import { hasPassed } from '../../../lib/core/io/deadlines.ts';
import {
  type Cidr,
  cidrContains,
  cidrCovers,
  cidrsOverlap,
  networkOf,
  parseCidr,
} from '../../../lib/core/ip.ts';
import { type GatewayContext, listExposedCidrs } from '../context.ts';

/** The kernel does not tell this host when a workload changes its own routes. */
const RESCAN_INTERVAL_MS = 30_000;

/**
 * Keeps routes to `networks` in each workload, and removes those that are no longer needed.
 * @param wasInUse Whether the previous router may have installed routes in workloads.
 */
export function followWorkloadRoutes(
  context: GatewayContext,
  networks: Fact<readonly Cidr[]>,
  wasInUse: boolean,
): void {
  const { env, scope, hostDeps, hasWaitedForPeers } = context;
  let mayHaveRoutes = wasInUse;
  const follower = env.scheduler.follow('the LAN routes of workloads', async () => {
    const wanted = networks.value;
    if (!hasWaitedForPeers() || (wanted.length === 0 && !mayHaveRoutes)) return;
    hostDeps.monitor.changeCount('interfaces');
    hasPassed(env.clock, env.clock.nowMs() + RESCAN_INTERVAL_MS);
    mayHaveRoutes = true;
    await installRoutes(context, wanted, listExposedCidrs(context));
    mayHaveRoutes = wanted.length > 0;
  });
  scope.add('LAN routes of workloads', () => follower.stop());
}

/** @throws After it has tried every workload, if one has failed. */
async function installRoutes(
  { host, hostDeps: { ip, netns } }: GatewayContext,
  networks: readonly Cidr[],
  exposed: readonly Cidr[],
): Promise<void> {
  const workloads = (await host.attachments()).filter(({ isUp }) => isUp);
  const failures: string[] = [];
  for (const [path, interfaces] of Map.groupBy(workloads, ({ netnsPath }) => netnsPath)) {
    try {
      using handle = netns.open(path);
      ip.syncLanRoutes(handle, planRoutes(interfaces, ip.routes(handle), networks, exposed));
    } catch (error) {
      failures.push(`in ${interfaces[0]?.target}: ${errorText(error)}`);
    }
  }
  if (failures.length > 0) throw new Error(failures.join('; '));
}

/** Plans the routes for one namespace, given its overlay interfaces and its main routing table. */
function planRoutes(
  interfaces: readonly AttachedWorkload[],
  ownRoutes: readonly RouteState[],
  networks: readonly Cidr[],
  exposed: readonly Cidr[],
): LanRoutingPlan {
  const defaultDevice = ownRoutes.find(isDefaultRoute)?.device;
  const [hop] = interfaces.flatMap(({ interfaceName: device, cidrs }) =>
    cidrs.map(parseCidr).flatMap((cidr) => {
      const gateway = exposed.find(({ address }) => cidrContains(cidr, address))?.address;
      return gateway === undefined ? [] : [{ device, gateway, subnet: networkOf(cidr) }];
    }),
  );
  if (hop === undefined || hop.device === defaultDevice) return { routes: [], sources: [] };
  const { device, gateway, subnet } = hop;
  // The workload's own routes, other than its default route, take precedence over LAN routes.
  const specific = ownRoutes.filter(({ destination }) => destination.prefixLength > 1);
  const routes = networks.flatMap((network) => {
    const own = specific.filter(({ destination }) => cidrsOverlap(destination, network));
    return own.some(({ destination }) => cidrCovers(destination, network))
      ? []
      : [{ destination: network, gateway, device }, ...own];
  });
  return { routes, sources: [subnet] };
}
