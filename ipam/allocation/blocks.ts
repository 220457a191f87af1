/**
 * Decides how much address space a host receives at a time, from whom, and which addresses. See
 * "Blocks" in ../README.md.
 */
import type { PeerName } from '../../core/peer-name.js';
import type { Random } from '../../core/random.js';
import type { RingView } from '../ring/ring.js';
import {
  type AddressRange,
  intersectRanges,
  MIN_SUBNET_ADDRESSES,
  powerBelow,
  rangeSize,
} from '../space/address-range.js';

const MAX_FIRST_BLOCK_SIZE = 256;
const MAX_BLOCK_SIZE = 1024;
/** A peer with this many first blocks' worth of free addresses can spare some of them. */
const SURPLUS_BLOCKS = 4;
/** A busy host's latest block cannot explain this much free space, so the host has reclaimed it. */
const RECLAIMED_BLOCKS = 8;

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

/**
 * Finds an aligned block of local addresses to donate, or returns null if no entry offers one. A
 * block that adds no entry to the ring is preferred even if it is smaller than `size`.
 */
export function findBlock(
  ring: RingView,
  localPeer: PeerName,
  { subnet, size }: { readonly subnet: AddressRange; readonly size: number },
  isAvailable: (block: AddressRange) => boolean,
): AddressRange | null {
  const wanted = findBlockAtEntry(ring, localPeer, size, isAvailable);
  if (wanted?.added === 0) return wanted.block;
  for (let smaller = size / 2; smaller >= firstBlockSize(ring, subnet); smaller /= 2) {
    const found = findBlockAtEntry(ring, localPeer, smaller, isAvailable);
    if (found?.added === 0) return found.block;
  }
  return wanted?.block ?? null;
}

/**
 * Finds the aligned block of local addresses whose transfer adds the fewest entries to the ring.
 * Only the first block of each entry is considered. Among equals, the entry with the lowest version
 * wins, which has changed owner least often. Returns null if no such block is available.
 */
function findBlockAtEntry(
  ring: RingView,
  localPeer: PeerName,
  size: number,
  isAvailable: (block: AddressRange) => boolean,
): { block: AddressRange; added: number } | null {
  const isBoundary = (address: number): boolean =>
    ring.entryAt(address === ring.range.end ? ring.range.start : address) !== undefined;
  let best: { block: AddressRange; added: number; version: number } | null = null;
  for (const { start: token, peer, version } of ring.ranges()) {
    if (peer !== localPeer) continue;
    const start = Math.ceil(token / size) * size;
    const block = { start, end: start + size };
    if (!isAvailable(block)) continue;
    const added = Number(!isBoundary(block.start)) + Number(!isBoundary(block.end));
    if (best === null || (added - best.added || version - best.version) < 0)
      best = { block, added, version };
  }
  return best;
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
  /** The first of `all`, which hold an unused block. Transferring it adds no entry to the ring. */
  readonly withReclaimedBlock: readonly PeerName[];
}

export function findPeersWithSurplus(
  ring: RingView,
  subnet: AddressRange,
  random: Random,
): SurplusPeers {
  const blockSize = firstBlockSize(ring, subnet);
  const freeByPeer = new Map<PeerName, number>();
  const withUnusedBlock = new Set<PeerName>();
  for (const part of listFreeParts(ring, subnet)) {
    const { peer, free } = part;
    freeByPeer.set(peer, (freeByPeer.get(peer) ?? 0) + free);
    if (free === rangeSize(part) && free >= blockSize && free <= MAX_BLOCK_SIZE)
      withUnusedBlock.add(peer);
  }
  const hasFree = (peer: PeerName, blocks: number): boolean =>
    (freeByPeer.get(peer) ?? 0) >= blocks * blockSize;
  const ranked = ring.peersToAsk(subnet, random).filter((peer) => hasFree(peer, SURPLUS_BLOCKS));
  const withReclaimedBlock = ranked.filter(
    (peer) => withUnusedBlock.has(peer) && hasFree(peer, RECLAIMED_BLOCKS),
  );
  return { all: [...new Set([...withReclaimedBlock, ...ranked])], withReclaimedBlock };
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
