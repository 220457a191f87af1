/** Defines the HTTP API routes for `weave allow` and for the rule check in `weave trace`. */
import { z } from 'zod';
import { RuleEndpoints } from '../../api/rules.js';
import { getRoute, postRoute, type Route } from '../../core/io/route-helpers.js';
import type { RuleService } from './rule-service.js';

const argument = z.string().max(300);
const ruleRequest = z.strictObject({
  from: argument,
  to: argument,
  action: z.enum(['add', 'remove']),
  isDryRun: z.boolean().optional(),
});

export const allowRoutes = (rules: Pick<RuleService, 'change' | 'explain'>): Route[] => [
  postRoute(RuleEndpoints.change, ruleRequest, (request) => rules.change(request)),
  getRoute(RuleEndpoints.explain, ({ from = '', to = '', port = '' }) =>
    rules.explain(from, to, port),
  ),
];
