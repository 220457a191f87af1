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
import { nextBackoffMs } from '../../../lib/core/backoff.ts';
import { errorText } from '../../../lib/core/errors.ts';
import { announce, dependOn, type Fact } from '../../../lib/core/facts.ts';
import { outsideRequests } from '../../../lib/core/io/commit-barrier.ts';
import { runAgainAfter } from '../../../lib/core/io/deadlines.ts';
import {
  type Cidr,
  cidrContains,
  cidrCovers,
  cidrsOverlap,
  networkOf,
  parseCidr,
} from '../../../lib/core/ip.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { OPERATION_FAILED } from '../../../lib/core/problems.ts';
import { type GatewayContext, listExposedCidrs } from '../context.ts';

/** The kernel does not tell this host when a workload changes its own routes. */
const RESCAN_INTERVAL_MS = 30_000;
const RETRY_BACKOFF = { firstMs: 500, maxMs: 10_000 };

/**
 * Keeps routes to `networks` in each workload, and removes those that are no longer needed.
 * A workload's failure is retried here, because the follower's backoff would delay the others too.
 * @param wasInUse Whether the previous router may have installed routes in workloads.
 */
export function followWorkloadRoutes(
  context: GatewayContext,
  networks: Fact<readonly Cidr[]>,
  wasInUse: boolean,
): void {
  const { env, scope, hostDeps, hasWaitedForPeers } = context;
  let mayHaveRoutes = wasInUse;
  let failures: ReadonlyMap<string, Problem> = new Map();
  /** A first failure is not reported, because the workload may just be exiting. */
  let repeatedFailures: Problem[] = [];
  const retry: { delayMs: number; timer?: NodeJS.Timeout } = { delayMs: 0 };
  const unwatch = env.health.watch(() => repeatedFailures);
  const follower = env.scheduler.follow('the LAN routes of workloads', async () => {
    const wanted = networks.value;
    if (!hasWaitedForPeers() || (wanted.length === 0 && !mayHaveRoutes)) return;
    hostDeps.monitor.changeCount('interfaces');
    runAgainAfter(env.clock, RESCAN_INTERVAL_MS);
    dependOn(retry);
    mayHaveRoutes = true;
    const previous = failures;
    failures = await installRoutes(context, wanted, listExposedCidrs(context));
    repeatedFailures = [...failures].flatMap(([path, each]) => (previous.has(path) ? each : []));
    mayHaveRoutes = wanted.length + failures.size > 0;
    clearTimeout(retry.timer);
    if (failures.size === 0) return;
    const hasNewFailure = repeatedFailures.length < failures.size;
    retry.delayMs = nextBackoffMs(RETRY_BACKOFF, hasNewFailure ? 0 : retry.delayMs);
    retry.timer = outsideRequests(() => setTimeout(() => announce(retry), retry.delayMs).unref());
  });
  scope.add('LAN routes of workloads', async () => {
    await follower.stop();
    clearTimeout(retry.timer);
    unwatch();
  });
}

/** Returns a problem for each workload that has failed, by the path of its namespace. */
async function installRoutes(
  { host, hostDeps: { ip, netns } }: GatewayContext,
  networks: readonly Cidr[],
  exposed: readonly Cidr[],
): Promise<Map<string, Problem>> {
  const workloads = (await host.attachments()).filter(({ isUp }) => isUp);
  const failures = new Map<string, Problem>();
  for (const [path, interfaces] of Map.groupBy(workloads, ({ netnsPath }) => netnsPath)) {
    try {
      using handle = netns.open(path);
      ip.syncLanRoutes(handle, planRoutes(interfaces, ip.routes(handle), networks, exposed));
    } catch (error) {
      const target = interfaces[0]?.target;
      const text = `failed to install LAN routes in ${target}: ${errorText(error)}`;
      failures.set(path, OPERATION_FAILED.create(`routes/workload/${target}`, text));
    }
  }
  return failures;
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
