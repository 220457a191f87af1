/** Builds the address guard's table for the benchmarks. */
import type { AddressGuardTable } from '../fastdp/address-guard.ts';
import { parseCidr } from '../lib/core/ip.ts';
import type { PeerName } from '../lib/core/peer-name.ts';

/**
 * Grants `count` IPv4 ranges, starting with 10.77.0.0/24, and as many IPv6 ranges to the workers.
 */
export function makeGuardTable(count: number, workers: PeerName[]): AddressGuardTable | null {
  const groups = Array.from({ length: count }, (_, i) => ({
    cidrs: [`10.${77 + (i >> 8)}.${i & 255}.0/24`, `fd00:${i.toString(16)}::/64`].map(parseCidr),
    workers,
  }));
  return count === 0 ? null : { admins: new Set([0x8200_0000_0009 as PeerName]), groups };
}
