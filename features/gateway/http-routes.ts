/** The HTTP API endpoints that `weave route` calls. */

import * as z from 'zod';
import {
  ExitNodeEndpoints,
  LanRouteEndpoints,
  ROUTE_CHECK_ENDPOINT,
} from '../../lib/api/allow-and-route-endpoints.ts';
import {
  createGetRoute,
  createPostRoute,
  type Route,
} from '../../lib/core/http/io/route-helpers.ts';
import type { ExitNodeService } from './exit-node/exit-service.ts';
import type { LanRouteService } from './lan/route-service.ts';
import { siteSchema } from './route-record.ts';

const routeRequest = z.strictObject({
  network: z.string().max(300),
  action: z.enum(['add', 'remove', 'approve', 'revoke', 'accept', 'decline']),
  site: siteSchema.optional(),
  masquerade: z.boolean().optional(),
  gateway: z.string().max(300).optional(),
});

const useRequest = z.strictObject({ host: z.string().min(1).max(300) });

export const createGatewayRoutes = ({
  lans,
  exitNode,
}: {
  readonly lans: LanRouteService;
  readonly exitNode: ExitNodeService;
}): Route[] => [
  createGetRoute(LanRouteEndpoints.list, () => lans.directory.list()),
  createGetRoute(ROUTE_CHECK_ENDPOINT, async () => ({ checks: await lans.diagnose() }), {
    mayBlock: true,
  }),
  createPostRoute(LanRouteEndpoints.change, routeRequest, (request) => lans.change(request)),
  createPostRoute(ExitNodeEndpoints.use, useRequest, ({ host }) => exitNode.use(host)),
  createGetRoute(ExitNodeEndpoints.check, async () => ({ checks: await exitNode.diagnose() }), {
    mayBlock: true,
  }),
];
