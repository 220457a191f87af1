/** The host network's section of `state.json`. */

import * as z from 'zod';
import { parseCidr } from '../lib/core/ip.ts';
import type { StoredState } from '../lib/core/stored-state.ts';

export const hostStateSchema = z.object({
  /**
   * The host's overlay addresses, or null if the host has never been assigned any. See
   * routes/exposed-address-manager.ts.
   */
  exposures: z
    .array(
      z.object({
        cidr: z.string(),
        masquerade: z.boolean(),
        automatic: z.boolean(),
        open: z.boolean().default(false),
      }),
    )
    .nullable()
    .default(null),
  /** The bridge ports that Weave Net did not create. See `ExternalPortRestorer`. */
  externalPorts: z
    .array(
      z.object({
        key: z.string(),
        bridgeIndex: z.number(),
        hairpin: z.boolean(),
        isIsolated: z.boolean(),
      }),
    )
    .default([]),
  /** The interfaces on which the router has enabled IPv4 forwarding. See `Ipv4Forwarding`. */
  enabledForwarding: z
    .object({ bootId: z.string(), globalSwitch: z.string(), indexes: z.array(z.number()) })
    .nullable()
    .default(null),
});

export type StoredHostState = z.infer<typeof hostStateSchema>;

/**
 * Access to the host network's keys. Read `state` on every use instead of caching it, because
 * during an upgrade the old router process can still change it until it hands over.
 */
export type HostStore = Pick<StoredState<StoredHostState>, 'state' | 'update' | 'flush'>;

/**
 * Returns a copy of the stored state that omits invalid addresses, which a manual edit may have
 * introduced.
 * @param isReadable Runs a validation function. If validation throws, `isReadable` logs a warning
 *   and returns false.
 */
export function sanitizeHostState(
  { exposures }: StoredHostState,
  isReadable: (check: () => void) => boolean,
): Pick<StoredHostState, 'exposures'> {
  return { exposures: exposures?.filter(({ cidr }) => isReadable(() => parseCidr(cidr))) ?? null };
}
