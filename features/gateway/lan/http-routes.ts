/** The HTTP API endpoints that `weave route` calls. */
import * as z from 'zod';
import {
  LanRouteEndpoints,
  ROUTE_CHECK_ENDPOINT,
} from '../../../lib/api/allow-and-route-endpoints.js';
import {
  createGetRoute,
  createPostRoute,
  type Route,
} from '../../../lib/core/http/io/route-helpers.js';
import type { RouteDirectory } from './route-directory.js';
import { siteSchema } from './route-record.js';
import type { LanRouteService } from './route-service.js';

const routeRequest = z.strictObject({
  network: z.string().max(300),
  action: z.enum(['add', 'remove', 'approve', 'revoke', 'accept', 'decline']),
  site: siteSchema.optional(),
  masquerade: z.boolean().optional(),
  gateway: z.string().max(300).optional(),
});

export const createLanGatewayApiRoutes = (
  service: Pick<LanRouteService, 'change' | 'list' | 'diagnose'>,
  directory: Pick<RouteDirectory, 'update'>,
): Route[] => [
  createGetRoute(LanRouteEndpoints.list, () => {
    // The user may have run `weave route` on another host since the last periodic check.
    directory.update();
    return service.list();
  }),
  createGetRoute(ROUTE_CHECK_ENDPOINT, async () => ({ checks: await service.diagnose() }), {
    mayBlock: true,
  }),
  createPostRoute(LanRouteEndpoints.change, routeRequest, (request) => service.change(request)),
];
