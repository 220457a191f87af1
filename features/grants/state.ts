/** The keys of `state.json` that belong to grants. */
import * as z from 'zod';
import { ip, peerName } from '../../lib/core/schemas.js';

/** An address that a DNS record has tied to the subject of a grant. */
const guardedAddressSchema = z.object({
  origin: peerName,
  name: z.string(),
  address: ip,
  subject: z.string(),
});
export type GuardedAddress = z.infer<typeof guardedAddressSchema>;

export const grantsStateSchema = z.object({
  /** These are saved, because the nftables sets that trust them outlive a restart. */
  guardedAddresses: z.array(guardedAddressSchema).default([]),
});
export type GrantsState = z.infer<typeof grantsStateSchema>;
