/** The keys of LAN routes and exit nodes in `state.json`. */
import * as z from 'zod';
import { parsePeerName } from '../../lib/core/peer-name.ts';
import { createValidatorFromParser } from '../../lib/core/untrusted-text.ts';
import { savedPoliciesSchema } from '../../mesh/members/enforced-policies.ts';
import { advertisementSchema, networkSchema, savedOfferSchema } from './route-record.ts';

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

export const gatewayStateSchema = z.object({
  /** The networks that this host advertises to its peers. */
  routes: z.array(savedOfferSchema).default([]),
  /**
   * The last MAX_OFFERS networks that this host stopped advertising. They tell a repeated
   * `weave route remove` from a mistyped one.
   */
  withdrawnRoutes: z.array(networkSchema).default([]),
  /** Whether this host is an exit node, which forwards other hosts' Internet traffic. */
  isExitNode: z.boolean().default(false),
  /** The exit node selected with `weave route use`, or null if this host uses none. */
  exitNode: choiceSchema.nullable().default(null),
  /** Whether an earlier version turned on `net.ipv4.ip_forward`. Only such a version reads it. */
  hasEnabledForwarding: z.boolean().default(false),
  /** The networks for which `weave route accept` or `weave route decline` was run on this host. */
  routeChoices: z.record(networkSchema, z.enum(['accept', 'decline'])).default({}),
  /** The last advertisement of each gateway, keyed by peer name. See route-directory.ts. */
  knownGateways: z.record(z.string(), advertisementSchema).default({}),
  /** The peer name of the gateway that was last used for each network. */
  activeGateways: z.record(z.string(), z.string()).default({}),
  /** The route approvals of the whole network. See route-approvals.ts. */
  routeApprovals: savedPoliciesSchema,
});

export type GatewayState = z.infer<typeof gatewayStateSchema>;
