/** The keys of `state.json` that belong to publications. */
import * as z from 'zod';
import { savedPoliciesSchema } from '../../mesh/members/enforced-policies.ts';

export const publicationsStateSchema = z.object({
  publications: savedPoliciesSchema,
  /** The interfaces on which the router has enabled IPv6 forwarding since the kernel booted. */
  ipv6Forwarding: z
    .object({ bootId: z.string().nullable(), devices: z.array(z.string()) })
    .nullable()
    .default(null),
});
export type PublicationsState = z.infer<typeof publicationsStateSchema>;
