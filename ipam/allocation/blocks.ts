/**
 * Decides how much address space a host receives at a time, from whom, and which addresses. See
 * "Blocks" in ../README.md.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { Random } from '../../lib/core/random.ts';
import type { RingView } from '../ring/ring.ts';
import {
  type AddressRange,
  intersectRanges,
  MIN_SUBNET_ADDRESSES,
  powerBelow,
  rangeSize,
} from '../space/address-range.ts';

const MAX_FIRST_BLOCK_SIZE = 256;
const MAX_BLOCK_SIZE = 1024;
/** A peer with this many first blocks' worth of free addresses can spare some of them. */
const SURPLUS_BLOCKS = 4;
/** A busy host's latest block cannot explain this much free space, so the host has reclaimed it. */
const RECLAIMED_BLOCKS = 8;
/** The number of unused /24 subnets that a permanent host keeps in a small network. */
const SPARE_SUBNETS = 2;
/** Above this number of owners, no host asks for spare subnets. That bounds their ring entries. */
const MAX_OWNERS_WITH_SPARES = 16;
/** The free addresses that a donor of spare subnets must have. Hosts thus never trade spares. */
const MIN_SPARE_DONOR_ADDRESSES = 65_536;

/**
 * Returns the size of a host's first block in a subnet. It shrinks in a small subnet or a large
 * network, so that the first blocks of all hosts leave room for the hosts that need more.
 */
function firstBlockSize(ring: RingView, subnet: AddressRange): number {
  const share = rangeSize(intersectRanges(subnet, ring.range)) / Math.max(ring.owners().size, 2);
  return Math.max(MIN_SUBNET_ADDRESSES, Math.min(powerBelow(share / 8), MAX_FIRST_BLOCK_SIZE));
}

/** Returns the size of a peer's next block. A peer only asks when it has used most of its space. */
export function nextBlockSize(ring: RingView, subnet: AddressRange, peer: PeerName): number {
  const owned = ring
    .rangesOf(peer)
    .reduce((sum, range) => sum + rangeSize(intersectRanges(range, subnet)), 0);
  return Math.max(firstBlockSize(ring, subnet), Math.min(powerBelow(owned), MAX_BLOCK_SIZE));
}

/** Returns the number of free addresses that a host keeps, so that it can work in a partition. */
export function reserveSize(ring: RingView, subnet: AddressRange): number {
  return firstBlockSize(ring, subnet) / 2;
}

/** Returns the highest /24 subnets that are entirely free, at most SPARE_SUBNETS of them. */
export function listSpareSubnets(freeRanges: readonly AddressRange[]): AddressRange[] {
  const size = MAX_FIRST_BLOCK_SIZE;
  const spares: AddressRange[] = [];
  for (const free of [...freeRanges].reverse()) {
    let end = free.end - (free.end % size);
    for (; end - size >= free.start && spares.length < SPARE_SUBNETS; end -= size)
      spares.push({ start: end - size, end });
  }
  return spares;
}

/**
 * Returns the peers to ask for spare subnets, or none if the local peer should not ask. The ring
 * would keep growing unless those with unused blocks came first.
 */
export function findSpareDonors(
  ring: RingView,
  freeRanges: readonly AddressRange[],
  random: Random,
): PeerName[] {
  if (ring.owners().size > MAX_OWNERS_WITH_SPARES || ring.localRanges().length === 0) return [];
  if (listSpareSubnets(freeRanges).length === SPARE_SUBNETS) return [];
  const free = ring.freeByPeer(ring.range);
  const { all } = findPeersWithSurplus(ring, ring.range, random);
  return all.filter((peer) => (free.get(peer) ?? 0) >= MIN_SPARE_DONOR_ADDRESSES);
}

/**
 * Finds an aligned block of at most `size` local addresses to donate, or returns null if no entry
 * starts with one. A large entry is cut only if no block-sized entry has room for a first block.
 */
export function findBlock(
  ring: RingView,
  localPeer: PeerName,
  { subnet, size }: { readonly subnet: AddressRange; readonly size: number },
  isAvailable: (block: AddressRange) => boolean,
): AddressRange | null {
  const isBoundary = (address: number): boolean =>
    ring.entryAt(address === ring.range.end ? ring.range.start : address) !== undefined;
  const minSize = Math.min(size, firstBlockSize(ring, subnet));
  const candidates = [];
  for (const entry of ring.ranges()) {
    if (entry.peer !== localPeer) continue;
    for (let length = size; length >= minSize; length /= 2) {
      const start = Math.ceil(entry.start / length) * length;
      const block = { start, end: start + length };
      if (start >= entry.end || !isAvailable(block)) continue;
      const added = Number(!isBoundary(block.start)) + Number(!isBoundary(block.end));
      const cutsLargeEntry = rangeSize(entry) > MAX_BLOCK_SIZE || block.end > entry.end;
      candidates.push({ block, length, added, cutsLargeEntry, version: entry.version });
    }
  }
  // The entry with the lowest version has changed owner least often.
  candidates.sort(
    (a, b) =>
      Number(a.added > 0) - Number(b.added > 0) ||
      Number(a.cutsLargeEntry) - Number(b.cutsLargeEntry) ||
      b.length - a.length ||
      a.added - b.added ||
      a.version - b.version,
  );
  return candidates[0]?.block ?? null;
}

/** A part of a remote peer's range, and the number of addresses that must be free in it. */
interface FreePart extends AddressRange {
  readonly peer: PeerName;
  readonly free: number;
}

/** Lists the ring's entries within a subnet. An entry's used addresses may all be in the subnet. */
function listFreeParts(ring: RingView, subnet: AddressRange): FreePart[] {
  return ring.entries.flatMap(({ token, peer, free }, i) => {
    const range = { start: token, end: ring.entries[i + 1]?.token ?? ring.range.end };
    const part = intersectRanges(range, subnet);
    const freeInside = Math.min(free, rangeSize(range)) - (rangeSize(range) - rangeSize(part));
    return freeInside > 0 ? { ...part, peer, free: freeInside } : [];
  });
}

/** The peers that have more free addresses in a subnet than they need, best donor first. */
export interface SurplusPeers {
  readonly all: readonly PeerName[];
  /** The first of `all`, which have the most space in unused blocks. Those add no ring entries. */
  readonly withReclaimedBlock: readonly PeerName[];
}

/**
 * Ranks the peers by their space in unused blocks. Having one such block is not enough to come
 * first: its owner may be keeping it, and would add ring entries while others have blocks to spare.
 */
export function findPeersWithSurplus(
  ring: RingView,
  subnet: AddressRange,
  random: Random,
): SurplusPeers {
  const blockSize = firstBlockSize(ring, subnet);
  const freeByPeer = new Map<PeerName, number>();
  const unusedByPeer = new Map<PeerName, number>();
  for (const part of listFreeParts(ring, subnet)) {
    const { peer, free } = part;
    freeByPeer.set(peer, (freeByPeer.get(peer) ?? 0) + free);
    if (free === rangeSize(part) && free >= blockSize && free <= MAX_BLOCK_SIZE)
      unusedByPeer.set(peer, (unusedByPeer.get(peer) ?? 0) + free);
  }
  const hasFree = (peer: PeerName, blocks: number): boolean =>
    (freeByPeer.get(peer) ?? 0) >= blocks * blockSize;
  const reclaimed = (peer: PeerName): number =>
    hasFree(peer, RECLAIMED_BLOCKS) ? (unusedByPeer.get(peer) ?? 0) : 0;
  const all = ring
    .peersToAsk(subnet, random)
    .filter((peer) => hasFree(peer, SURPLUS_BLOCKS))
    .sort((a, b) => reclaimed(b) - reclaimed(a));
  const most = Math.max(1, ...all.slice(0, 1).map(reclaimed));
  return { all, withReclaimedBlock: all.filter((peer) => reclaimed(peer) >= most) };
}

/**
 * Chooses the range to request from a Weave Net 2 peer, which donates half of its free addresses in
 * whatever range it is asked for. It allocates from the bottom, so the top of its emptiest entry is
 * probably free. Returns null if the peer has too little space for this to matter.
 */
export function findLegacyRequestRange(
  ring: RingView,
  subnet: AddressRange,
  donor: PeerName,
  blockSize: number,
): AddressRange | null {
  const [emptiest] = listFreeParts(ring, subnet)
    .filter(({ peer, free }) => peer === donor && free > 2 * blockSize)
    .sort((a, b) => b.free - a.free);
  return emptiest === undefined ? null : { start: emptiest.end - 2 * blockSize, end: emptiest.end };
}
