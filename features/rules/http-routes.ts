/** Defines the HTTP API routes for `weave allow` and for the rule check in `weave trace`. */
import * as z from 'zod';
import { AllowRuleEndpoints } from '../../lib/api/allow-and-route-endpoints.js';
import {
  createGetRoute,
  createPostRoute,
  type Route,
} from '../../lib/core/http/io/route-helpers.js';
import type { RuleCommands } from './rule-commands.js';
import type { RuleDiagnostics } from './rule-diagnostics.js';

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

interface AllowRuleHandlers {
  /** @throws {RequestError} If this host cannot change or export rules. */
  readonly commands: () => Pick<RuleCommands, 'change' | 'applyFile' | 'exportFile'>;
  readonly diagnostics: Pick<RuleDiagnostics, 'probeTargets' | 'explain'>;
  /** Returns the number of neighbours that have confirmed the last change signed on this host. */
  readonly countConfirmations: () => number;
}

export const createAllowRuleRoutes = ({
  commands,
  diagnostics,
  countConfirmations,
}: AllowRuleHandlers): Route[] => [
  createPostRoute(AllowRuleEndpoints.change, ruleRequest, (request) => commands().change(request)),
  createPostRoute(AllowRuleEndpoints.applyFile, fileRequest, (request) =>
    commands().applyFile(request),
  ),
  createGetRoute(AllowRuleEndpoints.exportFile, () => ({ text: commands().exportFile() })),
  createPostRoute(
    AllowRuleEndpoints.probe,
    z.strictObject({}),
    async () => ({ results: await diagnostics.probeTargets() }),
    { mayBlock: true },
  ),
  createGetRoute(AllowRuleEndpoints.confirmations, () => ({ count: countConfirmations() })),
  createGetRoute(AllowRuleEndpoints.explain, ({ from = '', to = '', port = '', ...hosts }) =>
    diagnostics.explain(from, to, port, hosts),
  ),
];
