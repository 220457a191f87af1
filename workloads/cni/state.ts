/** The section of `workloads.json` that belongs to the CNI service. */
import * as z from 'zod';
import type { WorkloadStoreSectionSpec } from '../registry/workload-store.js';

const schema = z.object({
  /**
   * The ID of the host boot during which the current pod addresses were allocated. The router
   * compares it with the current boot ID to detect a reboot. Empty if no ID has been saved yet.
   */
  bootId: z.string(),
});

export type CniState = z.infer<typeof schema>;

export const cniStoreSection: WorkloadStoreSectionSpec<CniState> = {
  schema,
  empty: { bootId: '' },
};
