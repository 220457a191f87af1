/** Defines the `weave allow` section of `state.json`. */
import { z } from 'zod';

const ruleRecord = z.object({
  text: z.string(),
  edition: z
    .int()
    .min(0)
    .max(2 ** 48 - 2),
  isOn: z.boolean(),
});

export const allowRulesStateSchema = z.object({
  /** The rules of the whole network, including removed ones. See shared-rules.ts. */
  rules: z.array(ruleRecord).default([]),
});

export type AllowRulesState = z.infer<typeof allowRulesStateSchema>;
