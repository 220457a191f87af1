/** The section of `workloads.json` that belongs to the CNI service. */
import { z } from 'zod';
import type { StoreSection } from '../workloads/registry/workload-store.js';

const schema = z.object({
  /** The ID of the boot during which pods got their addresses, or empty if no pod got one. */
  boot: z.string(),
});

export type CniState = z.infer<typeof schema>;

export const cniSection: StoreSection<CniState> = { schema, empty: { boot: '' } };
