/** Defines the Docker section of `workloads.json`. */
import * as z from 'zod';
import type { WorkloadStoreSectionSpec } from '../../workloads/registry/workload-store.js';

/** The stored form of `DockerLease` in leases.ts. */
const lease = z.object({
  cidr: z.string(),
  allocatedAs: z.ipv4().optional(),
  isReleased: z.boolean(),
  endpoint: z
    .object({
      id: z.string(),
      network: z.string(),
      mac: z.string().optional(),
      sandbox: z.string(),
      hasMulticastRoute: z.boolean(),
      dns: z
        .object({
          names: z.array(z.string()).readonly(),
          links: z.array(z.tuple([z.string(), z.string()]).readonly()).readonly(),
          priority: z.number(),
        })
        .optional(),
    })
    .nullable(),
  container: z
    .object({
      id: z.string(),
      name: z.string(),
      engine: z.string(),
      replica: z
        .object({ project: z.string(), service: z.string(), number: z.number().nullable() })
        .optional(),
    })
    .nullable(),
  isExternal: z.boolean(),
  isFixed: z.boolean().optional(),
  expiresAtMs: z.number().optional(),
});
const network = z.object({
  hasMulticast: z.boolean(),
  mtu: z.number().nullable(),
  name: z.string().nullable().default(null),
  isInternal: z.boolean().default(false),
  token: z.string().nullable().default(null),
  subnet: z.cidrv4().nullable().default(null),
});
const schema = z.object({
  leases: z.array(lease),
  /** The settings of each Docker network, keyed by network ID. */
  networks: z.array(z.tuple([z.string(), network])),
  /**
   * Containers that are waiting to be reconnected to their network. See container-reconnector.ts.
   */
  reconnections: z.array(
    z.object({
      engine: z.string(),
      container: z.object({ id: z.string(), name: z.string() }),
      network: z.string(),
      aliases: z.array(z.string()).readonly(),
    }),
  ),
  /** The stored form of `FailedStart` in deferred-starts.ts. */
  failedStarts: z
    .array(z.object({ id: z.string(), name: z.string(), engine: z.string(), error: z.string() }))
    .default([]),
});

export type StoredLease = Readonly<z.infer<typeof lease>>;

export const dockerStateSection: WorkloadStoreSectionSpec<z.infer<typeof schema>> = {
  schema,
  empty: { leases: [], networks: [], reconnections: [], failedStarts: [] },
  leasedAddresses: ({ leases }) => leases,
};
