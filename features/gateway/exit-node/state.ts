/** The exit node feature's section of `state.json`. */
import * as z from 'zod';
import { parsePeerName } from '../../../lib/core/peer-name.js';
import { createValidatorFromParser } from '../../../lib/core/truncate-and-escape.js';

const choiceSchema = z.object({
  peer: z.string().refine(createValidatorFromParser(parsePeerName)),
  /**
   * The ID of the exit node's host key. It prevents a different host from becoming the exit node by
   * reusing the peer name.
   */
  keyId: z.string(),
  /** The nickname that the exit node had when it was selected. It is used only for display. */
  nickname: z.string(),
});
export type ExitNodeChoice = z.infer<typeof choiceSchema>;

export const exitNodeStateSchema = z.object({
  /** Whether this host is an exit node, which forwards other hosts' Internet traffic. */
  isExitNode: z.boolean().default(false),
  /** The exit node selected with `weave route use`, or null if this host uses none. */
  exitNode: choiceSchema.nullable().default(null),
});
export type ExitNodeState = z.infer<typeof exitNodeStateSchema>;
