/** The HTTP API endpoints that `weave route` calls. */
import { z } from 'zod';
import { LanRouteEndpoints } from '../../api/rules.js';
import { getRoute, postRoute, type Route } from '../../core/io/route-helpers.js';
import type { LanRouteService } from './route-service.js';

const routeRequest = z.strictObject({
  network: z.string().max(300),
  action: z.enum(['add', 'remove']),
});

export const lanGatewayRoutes = (service: Pick<LanRouteService, 'change' | 'list'>): Route[] => [
  getRoute(LanRouteEndpoints.list, () => service.list()),
  postRoute(LanRouteEndpoints.change, routeRequest, async (request) => {
    await service.change(request);
    return service.list();
  }),
];
