/** The keys of `state.json` that belong to publications. */
import * as z from 'zod';
import { savedPoliciesSchema } from '../../mesh/members/enforced-policies.ts';

export const publicationsStateSchema = z.object({
  publications: savedPoliciesSchema,
  /** Who holds each of this host's published ports, such as `22/tcp`; see server-ports.ts. */
  serverPorts: z
    .record(z.string(), z.enum(['publication', 'program']))
    .nullable()
    .default(null),
  /** The interfaces on which the router has enabled IPv6 forwarding since the kernel booted. */
  ipv6Forwarding: z
    .object({ bootId: z.string().nullable(), devices: z.array(z.string()) })
    .nullable()
    .default(null),
});
export type PublicationsState = z.infer<typeof publicationsStateSchema>;
