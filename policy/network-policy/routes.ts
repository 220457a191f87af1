/** Routes of network policies; nothing in them changes anything. */
import type { Endpoint } from '../../api/find-endpoint.js';
import { ApiPath } from '../../api/http-paths.js';
import { RequestError } from '../../core/errors.js';
import { send } from '../../core/io/http-routes.js';
import { parameters, type Route, sendJson, sendText } from '../../core/io/route-helpers.js';
import { toIp } from '../../core/ip.js';
import type { Control, PolicyControl } from '../../router/http/control-interface.js';

/** @param find tells the address of a workload that is no pod. */
export const policyRoutes = (
  policies: PolicyControl,
  find: (name: string) => Promise<Endpoint>,
): Route[] => [
  {
    method: 'GET',
    path: ApiPath.policies,
    handle: async (_request, reply) => sendText(reply, 200, policies.page()),
  },
  {
    method: 'GET',
    path: ApiPath.policyReport,
    handle: async (_request, reply) => sendJson(reply, policies.report()),
  },
  {
    method: 'GET',
    path: ApiPath.policyExplanation,
    parameters: ['from', 'to', 'port'],
    handle: async (request, reply) => {
      const [from = '', to = '', port = ''] = ['from', 'to', 'port'].map(
        (name) => parameters(request, name)[0],
      );
      if (from === '' || to === '') {
        throw new RequestError('ends-missing', 'expected from and to');
      }
      const textOf = async (end: string): Promise<string> =>
        end.includes('/') || toIp(end) !== null ? end : ((await find(end)).address ?? end);
      return sendJson(reply, policies.explain(await textOf(from), await textOf(to), port));
    },
  },
];

/** On an address of their own, as in Weave Net 2. */
export const policyMetricsRoutes = ({ policies }: Control): Route[] => [
  {
    method: 'GET',
    path: ApiPath.metrics,
    handle: async (_request, reply) => {
      const text = (await policies?.metrics()) ?? '';
      return send(reply, 200, 'text/plain; version=0.0.4; charset=utf-8', text);
    },
  },
];
