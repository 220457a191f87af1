/** The dashboard's section of `state.json`. */
import * as z from 'zod';
import { HEALTH_LEVELS, HOST_STATES } from '../../lib/api/network-overview.ts';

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
   * after a restart. See `StoredEventLog` in network-event-log.ts. An unreadable log, such as one
   * with a later version's events, is dropped so that the rest of `state.json` still loads.
   */
  eventLog: z
    .object({
      events: z.array(networkEvent).readonly(),
      hostNicknames: z.record(z.string(), z.string()),
      routerVersion: z.string(),
      localHost: z.object({ nickname: z.string(), bootId: z.string().nullable() }).optional(),
    })
    .catch({ events: [], hostNicknames: {}, routerVersion: '' }),
});

export type DashboardState = z.infer<typeof dashboardStateSchema>;
