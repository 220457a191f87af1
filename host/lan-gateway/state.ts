/** The LAN gateway's section of `state.json`. */
import { z } from 'zod';

export const lanGatewayStateSchema = z.object({
  /** The networks that this host advertises to its peers, in CIDR notation. */
  routes: z.array(z.string()).default([]),
});

export type LanGatewayState = z.infer<typeof lanGatewayStateSchema>;
