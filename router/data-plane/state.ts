/** The data plane's section of `state.json`. */
import * as z from 'zod';

export const dataPlaneStateSchema = z.object({
  /** The kernel self-tests that have passed and can be skipped. See kernel-self-test-cache.ts. */
  passedSelfTests: z.array(z.string()).default([]),
});

export type DataPlaneState = z.infer<typeof dataPlaneStateSchema>;
