/** Converts addresses, ranges and rings from the format of the test vectors. */

import type { RingState } from '../../../../ipam/allocator-types.ts';
import type { AddressRange } from '../../../../ipam/space/address-range.ts';
import { parseIpv4 } from '../../../../lib/core/numeric-ipv4.ts';
import { formatPeerName, type PeerName, parsePeerName } from '../../../../lib/core/peer-name.ts';

export type RangeVector = readonly [start: string, end: string];

export interface RingVector {
  readonly start: string;
  readonly end: string;
  readonly peer: string;
  readonly entries: readonly {
    readonly token: string;
    readonly peer: string;
    readonly version: number;
    readonly free: number;
  }[];
  readonly seeds: readonly string[];
}

/** Parses an address range. An end address of 0.0.0.0 means 2^32. */
export function rangeFromVector([start, end]: RangeVector): AddressRange {
  return { start: parseIpv4(start), end: parseIpv4(end) || 2 ** 32 };
}

export function ringFromVector(text: RingVector): RingState & { peer: PeerName } {
  return {
    ...rangeFromVector([text.start, text.end]),
    start: parseIpv4(text.start),
    peer: parsePeerName(text.peer),
    entries: text.entries.map(({ token, peer, version, free }) => ({
      token: parseIpv4(token),
      peer: parsePeerName(peer),
      version,
      free,
    })),
    seeds: text.seeds.map(parsePeerName),
  };
}

/** Formats each ring entry as a string for comparison. */
export function formatRingEntries(entries: RingState['entries']): string[] {
  return entries.map(
    ({ token, peer, version, free }) => `${token} ${formatPeerName(peer)} v${version} f${free}`,
  );
}
