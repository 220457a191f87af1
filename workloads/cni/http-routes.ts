/**
 * Defines the API endpoint that the CNI plugin calls. A single endpoint serves all CNI commands:
 * the request body carries the command, and the response body carries any error code.
 */
import { CniEndpoints } from '../../lib/api/cni-endpoint.js';
import { createPostRoute, type Route } from '../../lib/core/http/io/route-helpers.js';
import type { CniService } from './cni-service.js';
import { cniRequestSchema } from './request-schema.js';

export const createCniApiRoutes = (cni: Pick<CniService, 'run'>): Route[] => [
  createPostRoute(
    CniEndpoints.run,
    cniRequestSchema,
    (request, signal) => cni.run(request, signal),
    {
      mayBlock: true,
    },
  ),
];
