/** The key of `state.json` that belongs to the data plane. */
import { z } from 'zod';

export const dataPlaneState = z.object({
  /** The kernel self-tests that need not be repeated. See kernel-tests.ts. */
  passedTests: z.array(z.string()).default([]),
});

export type DataPlaneState = z.infer<typeof dataPlaneState>;
