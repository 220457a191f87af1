/** The HTTP API endpoints that `weave route` calls. */
import { z } from 'zod';
import { LanRouteEndpoints } from '../../api/rules.js';
import { createGetRoute, createPostRoute, type Route } from '../../core/io/route-helpers.js';
import type { LanRouteService } from './route-service.js';

const routeRequest = z.strictObject({
  network: z.string().max(300),
  action: z.enum(['add', 'remove', 'approve', 'revoke']),
  gateway: z.string().max(300).optional(),
});

export const createLanGatewayApiRoutes = (
  service: Pick<LanRouteService, 'change' | 'list'>,
): Route[] => [
  createGetRoute(LanRouteEndpoints.list, () => service.list()),
  createPostRoute(LanRouteEndpoints.change, routeRequest, (request) => service.change(request)),
];
