/** The key of `state.json` that belongs to the host network. */
import { z } from 'zod';
import { parseCidr } from '../core/ip.js';

export const hostState = z.object({
  /** The host's own overlay addresses, or null if none were chosen yet. See routes/exposures.ts. */
  exposures: z
    .array(z.object({ cidr: z.string(), masquerade: z.boolean(), automatic: z.boolean() }))
    .nullable()
    .default(null),
});

export type HostState = z.infer<typeof hostState>;

/**
 * Drops the entries that cannot be parsed, for example after a manual edit.
 * @param isReadable Runs a check, and logs a warning and returns false if it throws.
 */
export function validHostState(
  { exposures }: HostState,
  isReadable: (check: () => void) => boolean,
): HostState {
  return { exposures: exposures?.filter(({ cidr }) => isReadable(() => parseCidr(cidr))) ?? null };
}
