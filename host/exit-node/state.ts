/** The exit node feature's section of `state.json`. */
import * as z from 'zod';
import { parsePeerName } from '../../core/peer-name.js';
import { createValidatorFromParser } from '../../core/text.js';

const choiceSchema = z.object({
  peer: z.string().refine(createValidatorFromParser(parsePeerName)),
  /** The ID of the host key, so that the choice does not pass to a host with the same name. */
  keyId: z.string(),
  /** The nickname at the time of the choice. It is only shown to the user. */
  nickname: z.string(),
});
export type ExitNodeChoice = z.infer<typeof choiceSchema>;

export const exitNodeStateSchema = z.object({
  /** Whether this host forwards other hosts' traffic to public addresses. */
  isExit: z.boolean().default(false),
  /** The host that was chosen with `weave route use`, or null. */
  exitNode: choiceSchema.nullable().default(null),
});
export type ExitNodeState = z.infer<typeof exitNodeStateSchema>;
