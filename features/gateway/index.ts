/** The entry point of `weave route`: routes to LANs behind other hosts, and exit nodes. */
import type { GatewayContext } from './context.ts';
import { ExitNodeService } from './exit-node/exit-service.ts';
import { OfferEventTracker } from './lan/offer-event-tracker.ts';
import { LanRouteService } from './lan/route-service.ts';

export { createGatewayRoutes } from './http-routes.ts';

/**
 * Restores the saved routes and the chosen exit node. Call this before the mesh starts, so that no
 * advertisement is missed. Stopping the returned scope leaves the routes and rules in the kernel.
 */
export async function startGateway(context: GatewayContext) {
  const scope = context.scope.createChild('gateway');
  const lans = new LanRouteService({ ...context, scope });
  const exitNode = new ExitNodeService({ ...context, scope }, lans.installedRoutes);
  // Internet traffic must be blocked or diverted before the mesh starts. A failure is retried.
  await exitNode.plan.commit().catch(() => {});
  const offers = new OfferEventTracker(context);
  context.env.scheduler.follow('the route events', () => {
    if (context.hasWaitedForPeers())
      context.events.add(offers.takeEvents(context.facts.offeredLans.value));
  });
  context.register({
    report: () => {
      const routes = lans.directory.list();
      const { summary } = lans.plan;
      const exitNodes = exitNode.report();
      return {
        ...(routes.length > 0 && { routes }),
        ...(summary.length > 0 && { lanRoutes: summary }),
        ...(exitNodes !== null && { exitNodes }),
      };
    },
  });
  return { lans, exitNode, scope };
}
