/** The LAN gateway's section of `state.json`. */

import * as z from 'zod';
import { savedPoliciesSchema } from '../../../mesh/members/enforced-policies.js';
import { exitNodeStateSchema } from '../exit-node/state.js';
import { advertisementSchema, networkSchema, savedOfferSchema } from './route-record.js';

export const lanGatewayStateSchema = z.object({
  /** The networks that this host advertises to its peers. */
  routes: z.array(savedOfferSchema).default([]),
  /**
   * The last MAX_OFFERS networks that this host stopped advertising. They tell a repeated
   * `weave route remove` from a mistyped one.
   */
  withdrawnRoutes: z.array(networkSchema).default([]),
  ...exitNodeStateSchema.shape,
  /** Whether IP forwarding was disabled until the router enabled it. */
  hasEnabledForwarding: z.boolean().default(false),
  /** The networks for which `weave route accept` or `weave route decline` was run on this host. */
  routeChoices: z.record(networkSchema, z.enum(['accept', 'decline'])).default({}),
  /** The last advertisement of each gateway, keyed by peer name. See gateway-selector.ts. */
  knownGateways: z.record(z.string(), advertisementSchema).default({}),
  /** The peer name of the gateway that was last used for each network. */
  activeGateways: z.record(z.string(), z.string()).default({}),
  /** The route approvals of the whole network. See route-approvals.ts. */
  routeApprovals: savedPoliciesSchema,
});

export type LanGatewayState = z.infer<typeof lanGatewayStateSchema>;
