/** The section of `state.json` that records the IPAM allocation range. */
import * as z from 'zod';
import type { ExposedAddressRecord } from '../host/routes/exposed-address-manager.ts';
import { parseCidr } from '../lib/core/ip.ts';

export const storedIpamRangeSchema = z.object({
  /** The allocation range in effect. See `resolveEffectiveIpamConfig`. */
  range: z
    .object({ cidr: z.string(), defaultSubnet: z.string(), isUsed: z.boolean() })
    .nullable()
    .default(null),
});

export type StoredIpamRangeState = z.infer<typeof storedIpamRangeSchema>;

export interface WorkloadsState extends StoredIpamRangeState {
  /** The host's overlay addresses, or null if it has never had one. */
  exposures: ExposedAddressRecord[] | null;
}

/**
 * Validates the stored range.
 * @throws {DecodeError} If it is not in CIDR notation.
 */
export function validateStoredRange(range: StoredIpamRangeState['range']): void {
  if (range !== null) [range.cidr, range.defaultSubnet].map(parseCidr);
}
