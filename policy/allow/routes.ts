/** Defines the HTTP API routes for `weave allow` and for the rule check in `weave trace`. */
import * as z from 'zod';
import { AllowRuleEndpoints } from '../../api/rules.js';
import { createGetRoute, createPostRoute, type Route } from '../../core/io/route-helpers.js';
import type { RuleService } from './rule-service.js';

const argument = z.string().max(300);
const ruleRequest = z.strictObject({
  from: argument,
  to: argument,
  action: z.enum(['add', 'remove']),
  isDryRun: z.boolean().optional(),
});
const fileRequest = z.strictObject({
  text: z.string(),
  mode: z.enum(['check', 'preview', 'apply']),
});

export const createAllowRuleRoutes = (
  rules: Pick<
    RuleService,
    'change' | 'applyFile' | 'exportFile' | 'probeTargets' | 'countConfirmations' | 'explain'
  >,
): Route[] => [
  createPostRoute(AllowRuleEndpoints.change, ruleRequest, (request) => rules.change(request)),
  createPostRoute(AllowRuleEndpoints.applyFile, fileRequest, (request) => rules.applyFile(request)),
  createGetRoute(AllowRuleEndpoints.exportFile, () => ({ text: rules.exportFile() })),
  createPostRoute(
    AllowRuleEndpoints.probe,
    z.strictObject({}),
    async () => ({ results: await rules.probeTargets() }),
    { mayBlock: true },
  ),
  createGetRoute(AllowRuleEndpoints.confirmations, () => ({ count: rules.countConfirmations() })),
  createGetRoute(AllowRuleEndpoints.explain, ({ from = '', to = '', port = '' }) =>
    rules.explain(from, to, port),
  ),
];
