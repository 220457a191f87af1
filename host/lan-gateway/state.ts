/** The LAN gateway's section of `state.json`. */
import { z } from 'zod';
import { savedPoliciesSchema } from '../../mesh/members/enforced-policies.js';

export const lanGatewayStateSchema = z.object({
  /** The networks that this host advertises to its peers, in CIDR notation. */
  routes: z.array(z.string()).default([]),
  /** The route approvals of the whole network. See route-approvals.ts. */
  routeApprovals: savedPoliciesSchema,
});

export type LanGatewayState = z.infer<typeof lanGatewayStateSchema>;
