/**
 * Tracks which addresses in the locally owned ranges are allocated and which are free. `setOwned`
 * keeps the ranges in sync with the ring. Source: spec/weave-net-2/ipam.md 5.
 */
import { strict as assert } from 'node:assert';
import type { Ipv4 } from '../../lib/core/numeric-ipv4.ts';
import {
  type AddressRange,
  findLargestAlignedBlock,
  mergeAdjacentRanges,
  rangeContains,
  rangeSize,
  rangesOverlap,
} from './address-range.ts';
import { RangeSet } from './range-set.ts';

export class LocalAddressSpace {
  readonly #owned = new RangeSet();
  readonly #free = new RangeSet();
  readonly #maxRecentlyFreed: number;
  /** Recently freed addresses, oldest first. Holds at most `maxResting` entries. */
  readonly #recentlyFreed = new Set<number>();

  /**
   * Creates an empty address space. The `maxResting` most recently freed addresses are only reused
   * when no other address is free.
   */
  constructor(maxResting: number) {
    this.#maxRecentlyFreed = maxResting;
  }

  get freeCount(): number {
    return this.#free.size;
  }

  /** Number of allocated addresses. */
  get usedCount(): number {
    return this.#owned.size - this.#free.size;
  }

  get freeRanges(): readonly AddressRange[] {
    return this.#free.ranges;
  }

  get ownedRanges(): readonly AddressRange[] {
    return this.#owned.ranges;
  }

  /** Returns the allocated addresses as ranges, in ascending order. */
  usedRanges(): AddressRange[] {
    return subtractRanges(this.#owned.ranges, this.#free.ranges);
  }

  owns(address: number): boolean {
    return this.#owned.has(address);
  }

  /** Returns whether any address in the range is allocated or not locally owned. */
  isInUse(range: AddressRange): boolean {
    return this.#free.countWithin(range) !== rangeSize(range);
  }

  /** Returns the free parts of a range, in ascending order. */
  freeWithin(range: AddressRange): AddressRange[] {
    return [...this.#free.within(range)];
  }

  /** Returns up to `count` free addresses after the given address. */
  nextFree(after: Ipv4, count: number): Ipv4[] {
    const found: Ipv4[] = [];
    for (const { start, end } of this.#free.within({ start: after + 1, end: 2 ** 32 })) {
      for (let address = start; address < end && found.length < count; address++) {
        found.push(address as Ipv4);
      }
      if (found.length === count) break;
    }
    return found;
  }

  hasFree(range: AddressRange): boolean {
    for (const _ of this.#free.within(range)) return true;
    return false;
  }

  countFree(range: AddressRange): number {
    return this.#free.countWithin(range);
  }

  /**
   * Sets the locally owned ranges, which must be sorted and disjoint. Newly gained ranges start out
   * free. Returns the ranges that were lost, including any allocated addresses in them.
   */
  setOwned(ranges: readonly AddressRange[]): AddressRange[] {
    const next = mergeAdjacentRanges(ranges.filter((range) => rangeSize(range) > 0));
    const lost = subtractRanges(this.#owned.ranges, next);
    const gained = subtractRanges(next, this.#owned.ranges);
    for (const range of lost) {
      this.#owned.remove(range);
      this.#free.remove(range);
    }
    for (const range of gained) {
      this.#owned.add(range);
      this.#free.add(range);
    }
    return lost;
  }

  /**
   * Allocates the lowest free address in the range, skipping recently freed addresses. If all free
   * addresses were freed recently, allocates the one that has been free the longest. Returns null
   * if no address is free.
   */
  allocate(range: AddressRange): Ipv4 | null {
    const address = this.#lowestNotRecentlyFreed(range) ?? this.#firstFreed(range);
    if (address === null) return null;
    this.claim(address);
    return address;
  }

  #lowestNotRecentlyFreed(range: AddressRange): Ipv4 | null {
    for (const { start, end } of this.#free.within(range)) {
      for (let address = start; address < end; address++) {
        if (!this.#recentlyFreed.has(address)) return address as Ipv4;
      }
    }
    return null;
  }

  #firstFreed(range: AddressRange): Ipv4 | null {
    for (const address of this.#recentlyFreed) {
      if (rangeContains(range, address) && this.#free.has(address)) return address as Ipv4;
    }
    return null;
  }

  /** Allocates a specific address. Returns false if it is not free. */
  claim(address: Ipv4): boolean {
    if (!this.#free.has(address)) return false;
    this.#free.remove({ start: address, end: address + 1 });
    this.#recentlyFreed.delete(address);
    return true;
  }

  /** Frees an address. Returns false if it is already free or not locally owned. */
  free(address: Ipv4): boolean {
    if (!this.#owned.has(address) || this.#free.has(address)) return false;
    this.#free.add({ start: address, end: address + 1 });
    this.#recentlyFreed.add(address);
    if (this.#recentlyFreed.size > this.#maxRecentlyFreed) {
      const [oldest] = this.#recentlyFreed;
      this.#recentlyFreed.delete(oldest as number);
    }
    return true;
  }

  /**
   * Chooses a block of free addresses within the range to give to another peer, and removes it from
   * the local address space. Returns null if there is no suitable block.
   *
   * The largest CIDR-aligned block is chosen. Among blocks of equal size, the one with the highest
   * addresses is chosen. If the block contains more than half of the range's free addresses, only
   * its upper half is given away.
   * @param useful A range that the block must overlap.
   * @param narrow Returns the free block to give away in place of the chosen one.
   */
  donate(
    range: AddressRange,
    useful: AddressRange = range,
    narrow = (largest: AddressRange): AddressRange => largest,
  ): AddressRange | null {
    let best: AddressRange | null = null;
    for (const chunk of this.#free.within(range)) {
      if (best !== null && rangeSize(chunk) < rangeSize(best)) continue;
      const block = findLargestAlignedBlock(chunk);
      if (!rangesOverlap(block, useful)) continue;
      if (best === null || rangeSize(block) >= rangeSize(best)) best = block;
    }
    if (best === null) return null;
    // Give away at most half of the free addresses, rounded up. Rounding matters: if 255 of 256
    // addresses are free, a limit of 127 would shrink a 128-address block to 64.
    const half = Math.ceil(this.#free.countWithin(range) / 2);
    if (rangeSize(best) > half) {
      best = { start: best.start + Math.floor(rangeSize(best) / 2), end: best.end };
    }
    const given = narrow(best);
    this.remove(given);
    return given;
  }

  /**
   * Chooses a small CIDR-aligned block of free addresses that contains `address`, to give to
   * another peer. The block is removed from the local address space. Returns null if `address` is
   * not free.
   * @param excluded Ranges that the block must not grow into. They do not apply to `address`
   *   itself.
   */
  donateAround(
    address: Ipv4,
    maxSize: number,
    excluded: readonly AddressRange[] = [],
  ): AddressRange | null {
    if (!this.#free.has(address)) return null;
    let best: AddressRange = { start: address, end: address + 1 };
    for (let size = 2; size <= maxSize; size *= 2) {
      const start = address - (address % size);
      const block = { start, end: start + size };
      if (this.#free.countWithin(block) !== size) break;
      if (excluded.some((range) => rangesOverlap(range, block))) break;
      best = block;
    }
    this.remove(best);
    return best;
  }

  /** Removes a free range that is being donated to another peer. */
  remove(range: AddressRange): void {
    assert(!this.isInUse(range), 'cannot donate addresses that are in use');
    this.#owned.remove(range);
    this.#free.remove(range);
  }
}

/** Returns the addresses in `from` that are not in `removed`. */
export function subtractRanges(
  from: readonly AddressRange[],
  removed: readonly AddressRange[],
): AddressRange[] {
  const rest = new RangeSet();
  for (const range of from) rest.add(range);
  for (const range of removed) rest.remove(range);
  return [...rest.ranges];
}

/** Returns whether an address is in any of the ranges. */
export function isAddressInRanges(ranges: readonly AddressRange[], address: number): boolean {
  return ranges.some((range) => rangeContains(range, address));
}
