/** The host network's section of `state.json`. */
import { z } from 'zod';
import { parseCidr } from '../core/ip.js';

export const hostState = z.object({
  /**
   * The host's overlay addresses, or null if the host has never been assigned any. See
   * routes/exposures.ts.
   */
  exposures: z
    .array(z.object({ cidr: z.string(), masquerade: z.boolean(), automatic: z.boolean() }))
    .nullable()
    .default(null),
});

export type HostState = z.infer<typeof hostState>;

/**
 * Returns the stored state without any addresses that cannot be parsed, for example after a manual
 * edit.
 * @param isReadable Runs a validation function. If the function throws, it logs a warning and
 *   returns false.
 */
export function validHostState(
  { exposures }: HostState,
  isReadable: (check: () => void) => boolean,
): HostState {
  return { exposures: exposures?.filter(({ cidr }) => isReadable(() => parseCidr(cidr))) ?? null };
}
