/** Defines the HTTP API routes for `weave allow`, `weave grant` and the rule check in `weave trace`. */

import * as z from 'zod';
import {
  AllowRuleEndpoints,
  type ChangeConfirmations,
  GrantEndpoints,
} from '../../lib/api/allow-and-route-endpoints.ts';
import { RequestError } from '../../lib/core/errors.ts';
import { parseGrantSubject } from '../../lib/core/grant.ts';
import {
  createGetRoute,
  createPostRoute,
  type Route,
} from '../../lib/core/http/io/route-helpers.ts';
import type { RuleCommands } from './commands/rule-commands.ts';
import type { RuleDiagnostics } from './explain/rule-diagnostics.ts';
import type { GrantService } from './guards/grant-service.ts';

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
  readonly confirm: () => Promise<ChangeConfirmations>;
}

export const createAllowRuleRoutes = ({
  commands,
  diagnostics,
  confirm,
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
  createGetRoute(AllowRuleEndpoints.confirmations, confirm, { mayBlock: true }),
  createGetRoute(AllowRuleEndpoints.explain, ({ from = '', to = '', port = '', ...hosts }) =>
    diagnostics.explain(from, to, port, hosts),
  ),
];

const grantRequest = z.strictObject({
  host: z.string().max(300),
  subjects: z.array(z.string().max(300)).max(1000),
  action: z.enum(['add', 'remove']),
});

export const createGrantRoutes = (service: GrantService | null, domain: string): Route[] => [
  createPostRoute(GrantEndpoints.change, grantRequest, ({ host, subjects, action }) => {
    if (service === null) {
      const text = 'grants do not apply on Kubernetes, or in a network without a password';
      throw new RequestError('grant-refused', text, 409);
    }
    const parsed = subjects.map((text) => parseGrantSubject(text, domain));
    return { changed: service.change(host, parsed, action === 'add') };
  }),
];
