/** The key of `state.json` that belongs to `weave route`. */
import { z } from 'zod';

export const lanGatewayState = z.object({
  /** The networks that this host offers to its peers, in CIDR notation. */
  routes: z.array(z.string()).default([]),
});

export type LanGatewayState = z.infer<typeof lanGatewayState>;
