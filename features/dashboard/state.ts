/** The dashboard's section of `state.json`. */
import * as z from 'zod';
import { HEALTH_LEVELS, HOST_STATES } from '../../lib/api/network-overview.js';

const networkEvent = z.object({
  atSeconds: z.number(),
  level: z.enum(HEALTH_LEVELS),
  host: z.string(),
  workload: z.string().optional(),
  text: z.string(),
  others: z.number().optional(),
  kind: z.enum([...HOST_STATES, 'healthy', 'restarted']).optional(),
});

export const dashboardStateSchema = z.object({
  /**
   * The network event log, together with the known hosts and other data needed to detect new events
   * after a restart. See `StoredEventLog` in network-event-log.ts.
   */
  eventLog: z
    .object({
      events: z.array(networkEvent).readonly(),
      hostNicknames: z.record(z.string(), z.string()),
      routerVersion: z.string(),
      localHost: z.object({ nickname: z.string(), bootId: z.string().nullable() }).optional(),
    })
    .default({ events: [], hostNicknames: {}, routerVersion: '' }),
});

export type DashboardState = z.infer<typeof dashboardStateSchema>;
