/** The dashboard's section of `state.json`. */
import { z } from 'zod';
import { HEALTH_LEVELS } from '../api/host-health.js';

const networkEvent = z.object({
  atSeconds: z.number(),
  level: z.enum(HEALTH_LEVELS),
  host: z.string(),
  text: z.string(),
});

export const dashboardStateSchema = z.object({
  /** The event log, and the state needed to continue it after a restart. See events.ts. */
  record: z
    .object({
      events: z.array(networkEvent).readonly(),
      hosts: z.record(z.string(), z.string()),
      version: z.string(),
      passwordId: z.string().default(''),
    })
    .default({ events: [], hosts: {}, version: '', passwordId: '' }),
});

export type DashboardState = z.infer<typeof dashboardStateSchema>;
