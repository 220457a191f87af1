/** Defines the HTTP API routes for network policies. All of them are read-only. */

import { ApiPath } from '../../../lib/api/http-paths.ts';
import { PolicyEndpoints } from '../../../lib/api/network-policy-endpoints.ts';
import { RequestError } from '../../../lib/core/errors.ts';
import { sendResponse } from '../../../lib/core/http/io/http-routes.ts';
import { createGetRoute, type Route, sendText } from '../../../lib/core/http/io/route-helpers.ts';
import { parseIpOrNull } from '../../../lib/core/ip.ts';
import type { ResolvedEndpoint } from '../../../lib/health/find-endpoint.ts';
import type { PolicyService } from './policy-service.ts';

/** @param findEndpoint Looks up a host or workload by name, as `GET /endpoint` does. */
export function createPolicyRoutes(
  policies: PolicyService,
  findEndpoint: (name: string) => Promise<ResolvedEndpoint>,
): Route[] {
  const podOrAddress = async (end: string): Promise<string> =>
    end.includes('/') || parseIpOrNull(end) !== null
      ? end
      : ((await findEndpoint(end)).address ?? end);
  return [
    {
      method: 'GET',
      path: ApiPath.policies,
      handle: async (_request, reply) => sendText(reply, 200, policies.statusText()),
    },
    createGetRoute(PolicyEndpoints.report, () => policies.report()),
    createGetRoute(PolicyEndpoints.explain, async ({ from = '', to = '', port = '' }) => {
      if (from === '' || to === '')
        throw new RequestError('ends-missing', 'the "from" and "to" parameters are required');
      return policies.explain(await podOrAddress(from), await podOrAddress(to), port);
    }),
    // The router's own /metrics includes these metrics. This listener exists for scrape
    // configurations that were written for Weave Net 2.
    {
      method: 'GET',
      path: ApiPath.metrics,
      listeners: ['policy-metrics'],
      handle: async (_request, reply) =>
        sendResponse(
          reply,
          200,
          'text/plain; version=0.0.4; charset=utf-8',
          await policies.metrics(),
        ),
    },
  ];
}
