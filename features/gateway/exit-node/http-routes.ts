/** The HTTP routes that choose and check this host's exit node. */
import * as z from 'zod';
import { ExitNodeEndpoints } from '../../../lib/api/allow-and-route-endpoints.js';
import {
  createGetRoute,
  createPostRoute,
  type Route,
} from '../../../lib/core/http/io/route-helpers.js';
import type { ExitNodeService } from './exit-service.js';

const useRequest = z.strictObject({ host: z.string().min(1).max(300) });

export const createExitNodeRoutes = (
  service: Pick<ExitNodeService, 'use' | 'diagnose'>,
  enableForwarding: () => Promise<void>,
): Route[] => [
  createPostRoute(ExitNodeEndpoints.use, useRequest, async ({ host }) => {
    const reply = await service.use(host);
    await enableForwarding();
    return reply;
  }),
  createGetRoute(ExitNodeEndpoints.check, async () => ({ checks: await service.diagnose() }), {
    mayBlock: true,
  }),
];
