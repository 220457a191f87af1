/** Routes of the API for `weave allow` and `weave route`. */
import { z } from 'zod';
import { ApiPath } from '../../api/http-paths.js';
import { jsonBody, parameters, type Route, sendJson } from '../../core/io/route-helpers.js';
import type { LanControl, RuleControl } from '../../router/http/control-interface.js';

const word = z.string().max(300);
const ruleRequest = z.strictObject({
  from: word,
  to: word,
  action: z.enum(['add', 'remove']),
  isDryRun: z.boolean().optional(),
});
const routeRequest = z.strictObject({ network: word, action: z.enum(['add', 'remove']) });

export const ruleRoutes = (rules: RuleControl, lans: LanControl): Route[] => [
  {
    method: 'POST',
    path: ApiPath.rules,
    handle: async (request, reply) =>
      sendJson(reply, await rules.change(jsonBody(ruleRequest, request))),
  },
  {
    method: 'GET',
    path: ApiPath.ruleExplanation,
    parameters: ['from', 'to', 'port'],
    handle: async (request, reply) => {
      const [from = '', to = '', port = ''] = ['from', 'to', 'port'].map(
        (name) => parameters(request, name)[0],
      );
      return sendJson(reply, rules.explain(from, to, port));
    },
  },
  {
    method: 'GET',
    path: ApiPath.routes,
    handle: async (_request, reply) => sendJson(reply, lans.list()),
  },
  {
    method: 'POST',
    path: ApiPath.routes,
    handle: async (request, reply) => {
      await lans.change(jsonBody(routeRequest, request));
      return sendJson(reply, lans.list());
    },
  },
];
