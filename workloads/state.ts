/** The key of `state.json` that belongs to the address allocator. */
import { z } from 'zod';
import { parseCidr } from '../core/ip.js';

export const addressesState = z.object({
  /** The allocation range that is in force. See addresses/kept-range.ts. */
  range: z
    .object({ universe: z.string(), defaultSubnet: z.string(), isUsed: z.boolean() })
    .nullable()
    .default(null),
});

export type AddressesState = z.infer<typeof addressesState>;

/** @throws {DecodeError} if the stored range is not in CIDR notation. */
export function checkRange(range: AddressesState['range']): void {
  if (range !== null) [range.universe, range.defaultSubnet].map(parseCidr);
}
