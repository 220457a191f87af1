/** The section of `workloads.json` that belongs to the CNI service. */
import { z } from 'zod';
import type { WorkloadStoreSectionSpec } from '../workloads/registry/workload-store.js';

const schema = z.object({
  /**
   * The boot ID at the time when pod addresses were allocated, or empty if none has been recorded.
   */
  boot: z.string(),
});

export type CniState = z.infer<typeof schema>;

export const cniStoreSection: WorkloadStoreSectionSpec<CniState> = { schema, empty: { boot: '' } };
