/**
 * Keeps three data structures consistent with each other: this peer's copy of the IPAM ring (which
 * records the owner of each address range), its free address space, and its table of allocated
 * addresses. Other code reads them through views, and changes them through this class.
 *
 * Every allocated address is in one of three states:
 * - It is in a range that this peer owns, and is marked as used.
 * - It is in a range that another peer owns. Such an address is called "stranded".
 * - It is outside the network's allocation range.
 * Source: spec/weave-net-2/ipam.md 1, 4.4.
 */
import { formatIpv4, type Ipv4, type NumericIpv4Cidr } from '../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { IpamActionQueue } from '../action-queue.ts';
import { ANONYMOUS_OWNER_ID, type IpamSnapshot, type RingState } from '../allocator-types.ts';
import { MAX_RING_ENTRIES } from '../peers/message-codec.ts';
import type { ClaimView } from '../peers/range-claim-table.ts';
import { UnresolvedRingConflicts } from '../peers/unresolved-conflicts.ts';
import {
  MAX_RING_ENTRY_VERSION,
  Ring,
  type RingView,
  TAKEOVER_VERSION_INCREMENT,
} from '../ring/ring.ts';
import {
  type AddressRange,
  intersectRanges,
  MIN_SUBNET_ADDRESSES,
  powerBelow,
  rangeContains,
  rangeSize,
  rangesOverlap,
} from '../space/address-range.ts';
import { AllocationTable } from '../space/allocation-table.ts';
import { LocalAddressSpace, subtractRanges } from '../space/local-address-space.ts';
import type { UnmanagedAddresses } from '../space/unmanaged-addresses.ts';
import type { IpamTuning } from '../tuning.ts';
import { findBlock, nextBlockSize } from './blocks.ts';

/** The highest version at which an entry is donated. It leaves room to take the entry back. */
const MAX_DONATED_VERSION = MAX_RING_ENTRY_VERSION - 16 * TAKEOVER_VERSION_INCREMENT;

export interface AllocationStateOptions {
  readonly localPeer: PeerName;
  readonly universe: AddressRange;
  readonly tuning: IpamTuning;
}

export interface AllocationStateDeps {
  readonly claims: Pick<ClaimView, 'blockedRanges'>;
  readonly unmanagedAddresses: Pick<UnmanagedAddresses, 'ranges'>;
  readonly outbox: Pick<IpamActionQueue, 'log'>;
  readonly countEvent: (event: string) => void;
}

type SpaceView = Pick<
  LocalAddressSpace,
  | 'freeCount'
  | 'freeRanges'
  | 'usedCount'
  | 'usedRanges'
  | 'owns'
  | 'isInUse'
  | 'nextFree'
  | 'countFree'
>;
/** The allocation table without the methods that change which addresses are allocated. */
type AllocationsView = Omit<
  AllocationTable,
  'add' | 'remove' | 'restore' | 'markInPeerRange' | 'unmarkInPeerRange'
>;
type RingContents = Pick<RingState, 'entries' | 'seeds'>;

/** The workload that an address is allocated to. */
interface AddressOwner {
  readonly ident: string;
  readonly watched: boolean;
  readonly anycast?: boolean;
}

export class AllocationState {
  readonly #ring: Ring;
  readonly #space: LocalAddressSpace;
  readonly #allocations: AllocationTable;
  readonly conflicts = new UnresolvedRingConflicts();
  readonly #options: AllocationStateOptions;
  readonly #deps: AllocationStateDeps;
  #freeCountsUpdatedAtMs = Number.NEGATIVE_INFINITY;

  constructor(options: AllocationStateOptions, deps: AllocationStateDeps) {
    this.#options = options;
    this.#deps = deps;
    this.#ring = new Ring(options.universe, options.localPeer);
    this.#space = new LocalAddressSpace(options.tuning.maxRecentlyFreedAddresses);
    this.#allocations = new AllocationTable(options.universe);
  }

  get ring(): RingView {
    return this.#ring;
  }

  get space(): SpaceView {
    return this.#space;
  }

  get allocations(): AllocationsView {
    return this.#allocations;
  }

  /**
   * Loads the state from disk.
   * @throws {ProtocolError} If the ring is invalid. Nothing is loaded in that case.
   */
  restore({ entries, seeds }: RingContents, owned: IpamSnapshot['owned']): void {
    this.#ring.install(entries, seeds);
    this.#allocations.restore(owned);
    this.#space.setOwned(this.#ring.rangesOf(this.#options.localPeer));
    for (const address of this.#allocations.allocatedWithin([this.#ring.range])) {
      if (!this.#space.claim(address)) this.#allocations.markInPeerRange(address);
    }
  }

  /** Creates the IPAM ring, by dividing the allocation range among the peers. */
  createRing(peers: readonly PeerName[]): void {
    this.#ring.divideAmong(peers);
    this.#syncWithRing();
  }

  /** Installs the result of a merge. Workloads keep their addresses. */
  installRing({ entries, seeds }: RingContents): void {
    this.#ring.install(entries, seeds);
    this.#syncWithRing();
  }

  /** Replaces the local IPAM ring with one that was created independently. */
  adoptRing(ring: RingContents): void {
    this.conflicts.clear();
    this.installRing(ring);
  }

  /** Transfers all ranges of a dead or leaving peer, and returns them. */
  transferAll(from: PeerName, to: PeerName, versionIncrement: number): AddressRange[] {
    const ranges = this.#ring.transferAll(from, to, versionIncrement);
    this.#syncWithRing();
    return ranges;
  }

  /**
   * Transfers ownership of addresses from this peer to `peer`, whose workloads are already using
   * them. Addresses that are also allocated on this host are not transferred. Returns whether the
   * IPAM ring changed.
   */
  transferUsedAddresses(peer: PeerName, ranges: readonly AddressRange[]): boolean {
    let isChanged = false;
    for (const range of ranges) {
      if (!rangesOverlap(range, this.#ring.range)) continue;
      for (const part of this.#space.freeWithin(range)) {
        // Each transfer permanently adds up to two entries to the IPAM ring. Stop once the ring has
        // reached half of its maximum size.
        if (this.#ring.entries.length > MAX_RING_ENTRIES / 2) return isChanged;
        this.#space.remove(part);
        this.#ring.grantRange(part, peer);
        isChanged = true;
      }
    }
    if (isChanged) this.#syncWithRing();
    return isChanged;
  }

  /**
   * Updates the number of free addresses in each IPAM ring entry that this peer owns. Returns
   * whether the ring changed.
   */
  updateFreeCounts(nowMs: number): boolean {
    const isDue =
      nowMs - this.#freeCountsUpdatedAtMs >= this.#options.tuning.freeCountUpdateIntervalMs;
    if (isDue) this.#freeCountsUpdatedAtMs = nowMs;
    return this.#ring.updateFreeCounts(
      (range) => this.#space.countFree(range),
      // Counting free addresses is expensive, so it is normally done only periodically. Recount
      // immediately only when a range runs out of free addresses, or has free addresses again.
      (before, ranges) => isDue || before > 0 !== ranges.some((r) => this.#space.hasFree(r)),
    );
  }

  /**
   * Allocates a free address within the range, skipping addresses whose ownership is disputed.
   * Returns null if no address is available.
   * @param avoided Ranges that are used only if the rest is full.
   */
  allocate(
    { ident, watched }: AddressOwner,
    range: AddressRange,
    prefixLength: number,
    avoided: readonly AddressRange[] = [],
  ): NumericIpv4Cidr | null {
    const parts = this.#undisputedParts(range);
    for (const part of [...subtractRanges(parts, avoided), ...parts]) {
      const address = this.#space.allocate(part);
      if (address === null) continue;
      const cidr = { address, prefixLength };
      this.#allocations.add(ident, cidr, watched);
      return cidr;
    }
    return null;
  }

  /** Allocates a specific address in a local range. Returns false if the address is not free. */
  claimInOwnRange({ ident, watched }: AddressOwner, cidr: NumericIpv4Cidr): boolean {
    if (!this.#space.claim(cidr.address)) return false;
    this.#allocations.add(ident, cidr, watched);
    return true;
  }

  /**
   * Records an address that is in no local range. If it is inside the allocation range, it is
   * stranded until its owner transfers it.
   */
  claimOutsideOwnRanges({ ident, watched, anycast }: AddressOwner, cidr: NumericIpv4Cidr): void {
    this.#allocations.add(ident, cidr, watched, anycast);
    if (this.isInUniverse(cidr.address)) this.#allocations.markInPeerRange(cidr.address);
  }

  /**
   * Whether the IPAM ring has no room for another donation. A donation adds up to two entries, and
   * other peers reject a ring that has more than MAX_RING_ENTRIES.
   */
  get isRingFull(): boolean {
    return this.#ring.entries.length > MAX_RING_ENTRIES - 2;
  }

  /**
   * Transfers a block of free space within the range to another peer, and returns it. Returns null
   * if no block is available. A block that contains only a subnet's network or broadcast address is
   * unusable and is never donated.
   */
  donate(range: AddressRange, to: PeerName): AddressRange | null {
    if (this.isRingFull) return null;
    const isSubnet = rangeSize(range) >= MIN_SUBNET_ADDRESSES;
    const inner = isSubnet ? { start: range.start + 1, end: range.end - 1 } : range;
    // Transferring an entry increments its version, which a forged update or thousands of takeovers
    // can exhaust. Keep the first address of such an entry, and donate around it.
    const pinned = this.#ring.entries
      .filter(({ version }) => version > MAX_DONATED_VERSION)
      .map(({ token }) => ({ start: token, end: token + 1 }));
    const parts = subtractRanges(this.#undisputedParts(range), pinned);
    const blocked = [...this.#blockedRanges, ...pinned];
    const useful = parts
      .map((part) => ({ ...part, free: this.#space.countFree(intersectRanges(part, inner)) }))
      .filter(({ free }) => free > 0)
      .sort((a, b) => b.free - a.free);
    const narrow = (largest: AddressRange): AddressRange => {
      const { localPeer, tuning } = this.#options;
      if (!tuning.blocksEnabled) return largest;
      const size = Math.min(rangeSize(largest), nextBlockSize(this.#ring, range, to));
      // This peer keeps the address that it would allocate next, so its own use stays contiguous.
      const [next = 0] = this.#space.nextFree((inner.start - 1) as Ipv4, 1);
      const isAvailable = (block: AddressRange): boolean =>
        block.start > next &&
        block.start < inner.end &&
        block.end <= range.end &&
        !this.#space.isInUse(block) &&
        !blocked.some((other) => rangesOverlap(other, block));
      const block = findBlock(this.#ring, localPeer, { subnet: range, size }, isAvailable);
      return block ?? { start: largest.start, end: largest.start + size };
    };
    for (const part of useful) {
      const given =
        rangeSize(part) === 1
          ? this.#space.donateAround(part.start as Ipv4, this.#donationBlockSize(), blocked)
          : this.#space.donate(part, inner, narrow);
      if (given === null) continue;
      this.#ring.grantRange(given, to);
      this.#syncWithRing();
      return given;
    }
    return null;
  }

  /**
   * Releases an address. Returns false if the address was not allocated to the workload `ident`.
   */
  release(ident: string, address: Ipv4): boolean {
    if (!this.#allocations.remove(ident, address)) return false;
    this.#space.free(address);
    return true;
  }

  /**
   * Records an address that was found in use on this host, regardless of which peer owns its range.
   */
  adoptAddress(ident: string, cidr: NumericIpv4Cidr, watched: boolean): void {
    const holder = this.#allocations.findOwner(cidr.address);
    if (holder === ident && watched) this.#allocations.markWatched(holder);
    if (holder === ident || (holder !== undefined && ident === ANONYMOUS_OWNER_ID)) return;
    // The allocation table assigns this address to a different workload, but that entry may be
    // stale. Reassign the address to the workload that was seen using it.
    if (holder !== undefined) this.release(holder, cidr.address);
    this.#allocations.add(ident, cidr, watched);
    if (this.isInUniverse(cidr.address) && !this.#space.claim(cidr.address)) {
      this.#allocations.markInPeerRange(cidr.address);
    }
  }

  isInUniverse(address: Ipv4): boolean {
    return rangeContains(this.#ring.range, address);
  }

  /**
   * Updates the free address space to match the IPAM ring. Call this after every change to the
   * ring. If an allocated address is now in another peer's range, it is marked as stranded, so that
   * this peer will ask for it back.
   */
  #syncWithRing(): void {
    const lost = this.#space.setOwned(this.#ring.rangesOf(this.#options.localPeer));
    const stranded = this.#allocations.allocatedWithin(lost);
    for (const address of stranded) this.#allocations.markInPeerRange(address);
    if (stranded.length > 0) this.#reportStranded(stranded);
    for (const address of [...this.#allocations.addressesInPeerRanges.keys()]) {
      if (!this.#space.owns(address)) continue;
      this.#space.claim(address);
      this.#allocations.unmarkInPeerRange(address);
    }
  }

  /** Ranges with an ownership conflict, and addresses that other peers or devices are using. */
  get #blockedRanges(): readonly AddressRange[] {
    const { claims, unmanagedAddresses } = this.#deps;
    return [
      ...this.conflicts.disputedRanges,
      ...claims.blockedRanges,
      ...unmanagedAddresses.ranges,
    ];
  }

  /** Returns the parts of the range that are safe to allocate from. */
  #undisputedParts(range: AddressRange): readonly AddressRange[] {
    const excluded = this.#blockedRanges;
    return excluded.length === 0 ? [range] : subtractRanges([range], excluded);
  }

  /**
   * Returns how many addresses to give to a peer that has asked for one specific address. The
   * result is a small fraction of the local free space, so that repeated requests cannot use up all
   * of this peer's addresses.
   */
  #donationBlockSize(): number {
    const most = this.#options.tuning.claimBlockSize;
    return Math.max(1, Math.min(most, powerBelow(this.#space.freeCount / 16 + 1)));
  }

  #reportStranded(addresses: readonly Ipv4[]): void {
    this.#deps.countEvent('ipam-ranges-lost-in-use');
    this.#deps.outbox.log(
      'warn',
      'addresses in use on this host are in a range that another peer now owns',
      {
        addresses: addresses.slice(0, 16).map(formatIpv4).join(' '),
        count: `${addresses.length}`,
      },
    );
  }
}
