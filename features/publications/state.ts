/** The key of `state.json` that belongs to publications. */
import * as z from 'zod';
import { savedPoliciesSchema } from '../../mesh/members/enforced-policies.js';

export const publicationsStateSchema = z.object({ publications: savedPoliciesSchema });
export type PublicationsState = z.infer<typeof publicationsStateSchema>;
