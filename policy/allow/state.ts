/** Defines the `weave allow` section of `state.json`. */
import { z } from 'zod';
import { savedPoliciesSchema } from '../../mesh/members/enforced-policies.js';

const ruleRecord = z.object({
  text: z.string(),
  version: z
    .int()
    .min(0)
    .max(2 ** 48 - 2),
  isActive: z.boolean(),
});

export const allowRulesStateSchema = z.object({
  /** The rules of a network without a password, including removed ones. See shared-rules.ts. */
  rules: z.array(ruleRecord).default([]),
  /** The rules of a network with a password. They are enforced even if `members.json` is lost. */
  signedRules: savedPoliciesSchema,
  /** The target names that other hosts published with authority. See target-names.ts. */
  targetNames: z.array(z.string()).default([]),
});

export type AllowRulesState = z.infer<typeof allowRulesStateSchema>;
