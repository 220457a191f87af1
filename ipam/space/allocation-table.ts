/**
 * Records which workload each address on this host is allocated to. A workload is identified by a
 * string called `ident`, such as a container ID. Each address belongs to one workload. The table
 * also holds addresses outside the allocation range.
 * Source: spec/weave-net-2/ipam.md 2.5.
 */
import { formatIpv4, type Ipv4, type NumericIpv4Cidr } from '../../lib/core/numeric-ipv4.ts';
import {
  ANONYMOUS_OWNER_ID,
  type IpamSnapshot,
  type OwnedAddresses,
  type StoredAllocation,
} from '../allocator-types.ts';
import { type AddressRange, mergeAdjacentRanges, rangeContains } from './address-range.ts';
import { isAddressInRanges } from './local-address-space.ts';

interface Allocation {
  watched: boolean;
  cidrs: NumericIpv4Cidr[];
  /**
   * A cached copy of this allocation in the format that is written to disk. Null if the copy must
   * be rebuilt.
   */
  cachedStoredEntry: StoredAllocation | null;
}

export class AllocationTable {
  /**
   * The allocations, keyed by workload ID. The size is limited by the number of addresses requested
   * on this host.
   */
  readonly #allocations = new Map<string, Allocation>();
  /** Maps each allocated address to the ID of the workload that has it. */
  readonly #ownerByAddress = new Map<Ipv4, string>();
  /** Allocated addresses that are in another peer's range. */
  readonly #addressesInPeerRanges = new Map<Ipv4, { duplicate: boolean; askedAtMs: number }>();
  /** Allocated addresses outside the allocation range. */
  readonly #outsideUniverse = new Set<Ipv4>();
  /** Anycast addresses, which are not reported to peers. */
  readonly #anycastAddresses = new Set<Ipv4>();
  /** Cached union of #addressesInPeerRanges and #outsideUniverse, or null if either has changed. */
  #cachedOutsideOwnRanges: readonly AddressRange[] | null = null;
  readonly #universe: AddressRange;
  /**
   * The IDs of the workloads whose allocations have changed since the last call to `takeChanged`.
   */
  readonly #changedIdents = new Set<string>();

  /** Creates an empty table. `universe` is the allocation range that all peers share. */
  constructor(universe: AddressRange) {
    this.#universe = universe;
  }

  get addressCount(): number {
    return this.#ownerByAddress.size;
  }

  get addressesInPeerRanges(): ReadonlyMap<
    Ipv4,
    { readonly duplicate: boolean; readonly askedAtMs: number }
  > {
    return this.#addressesInPeerRanges;
  }

  /**
   * Records that an address is allocated to the workload `ident`. If `ident` is ANONYMOUS_OWNER_ID,
   * the address itself is used as the workload ID.
   */
  add(ident: string, cidr: NumericIpv4Cidr, watched: boolean, anycast = false): void {
    const key = ident === ANONYMOUS_OWNER_ID ? formatIpv4(cidr.address) : ident;
    const allocation = this.#allocations.get(key) ?? {
      watched: false,
      cidrs: [],
      cachedStoredEntry: null,
    };
    // Never reset `watched` to false. Otherwise the addresses allocated earlier would not be
    // released when the workload exits.
    allocation.watched ||= watched;
    allocation.cidrs.push(cidr);
    this.#allocations.set(key, allocation);
    this.#noteChange(key, allocation);
    this.#ownerByAddress.set(cidr.address, key);
    if (anycast) {
      this.#anycastAddresses.add(cidr.address);
      return;
    }
    if (rangeContains(this.#universe, cidr.address)) return;
    this.#outsideUniverse.add(cidr.address);
    this.#cachedOutsideOwnRanges = null;
  }

  isAnycast(address: Ipv4): boolean {
    return this.#anycastAddresses.has(address);
  }

  findOwner(address: Ipv4): string | undefined {
    return this.#ownerByAddress.get(address);
  }

  cidrsOf(ident: string): readonly NumericIpv4Cidr[] {
    return this.#allocations.get(ident)?.cidrs ?? [];
  }

  isWatched(ident: string): boolean {
    return this.#allocations.get(ident)?.watched ?? false;
  }

  /** Marks a workload as monitored, so that its addresses are released when it exits. */
  markWatched(ident: string): void {
    const allocation = this.#allocations.get(ident);
    if (allocation === undefined) return;
    if (allocation.watched) return;
    allocation.watched = true;
    this.#noteChange(ident, allocation);
  }

  /**
   * Returns the first address of the workload `ident` that is within the range, or undefined if
   * there is none.
   */
  find(ident: string, range: AddressRange): NumericIpv4Cidr | undefined {
    return this.cidrsOf(ident).find(({ address }) => rangeContains(range, address));
  }

  cidrOf(address: Ipv4): NumericIpv4Cidr | undefined {
    const ident = this.#ownerByAddress.get(address);
    if (ident === undefined) return undefined;
    return this.cidrsOf(ident).find((cidr) => cidr.address === address);
  }

  /**
   * Removes an allocation. Returns false if the address was not allocated to the workload `ident`.
   */
  remove(ident: string, address: Ipv4): boolean {
    const allocation = this.#allocations.get(ident);
    const index = allocation?.cidrs.findIndex((cidr) => cidr.address === address) ?? -1;
    if (allocation === undefined || index < 0) return false;
    allocation.cidrs.splice(index, 1);
    this.#noteChange(ident, allocation);
    if (allocation.cidrs.length === 0) this.#allocations.delete(ident);
    this.#ownerByAddress.delete(address);
    this.#anycastAddresses.delete(address);
    if (this.#addressesInPeerRanges.delete(address) || this.#outsideUniverse.delete(address))
      this.#cachedOutsideOwnRanges = null;
    return true;
  }

  idents(): IterableIterator<string> {
    return this.#allocations.keys();
  }

  list(): OwnedAddresses[] {
    return [...this.#allocations].map(([ident, { watched, cidrs }]) => ({
      ident,
      watched,
      cidrs: [...cidrs],
    }));
  }

  /**
   * Returns the allocated addresses that are outside the allocation range or in another peer's
   * range.
   */
  usedOutsideOwnRanges(): readonly AddressRange[] {
    if (this.#cachedOutsideOwnRanges === null) {
      const addresses = [...this.#addressesInPeerRanges.keys(), ...this.#outsideUniverse].sort(
        (a, b) => a - b,
      );
      this.#cachedOutsideOwnRanges = mergeAdjacentRanges(
        addresses.map((start) => ({ start, end: start + 1 })),
      );
    }
    return this.#cachedOutsideOwnRanges;
  }

  /** Returns the allocated addresses that are within any of the ranges. */
  allocatedWithin(ranges: readonly AddressRange[]): Ipv4[] {
    if (ranges.length === 0) return [];
    return [...this.#ownerByAddress.keys()].filter((address) => isAddressInRanges(ranges, address));
  }

  markInPeerRange(address: Ipv4): void {
    if (this.#addressesInPeerRanges.has(address)) return;
    this.#addressesInPeerRanges.set(address, {
      duplicate: false,
      askedAtMs: Number.NEGATIVE_INFINITY,
    });
    this.#cachedOutsideOwnRanges = null;
    this.#touch(address);
  }

  /**
   * Stops treating an address as being in another peer's range. Call this once this peer owns the
   * address.
   */
  unmarkInPeerRange(address: Ipv4): void {
    this.#addressesInPeerRanges.delete(address);
    this.#cachedOutsideOwnRanges = null;
    this.#touch(address);
  }

  /**
   * Records that an address in use on this host is also in use on another peer. Call this when the
   * peer that owns the address has refused to transfer it.
   */
  markDuplicate(address: Ipv4): void {
    const stranded = this.#addressesInPeerRanges.get(address);
    if (stranded !== undefined) stranded.duplicate = true;
  }

  noteAsked(address: Ipv4, nowMs: number): void {
    const stranded = this.#addressesInPeerRanges.get(address);
    if (stranded !== undefined) stranded.askedAtMs = nowMs;
  }

  snapshot(): IpamSnapshot['owned'] {
    const owned: StoredAllocation[] = [];
    for (const [ident, allocation] of this.#allocations) {
      allocation.cachedStoredEntry ??= this.#store(ident, allocation);
      owned.push(allocation.cachedStoredEntry);
    }
    return owned;
  }

  /**
   * Returns the allocations that have changed since the last call, keyed by workload ID. A null
   * value means that the workload has no addresses left.
   */
  takeChanged(): Map<string, StoredAllocation | null> {
    const changed = new Map<string, StoredAllocation | null>();
    for (const ident of this.#changedIdents) {
      const allocation = this.#allocations.get(ident);
      if (allocation !== undefined) allocation.cachedStoredEntry ??= this.#store(ident, allocation);
      changed.set(ident, allocation?.cachedStoredEntry ?? null);
    }
    this.#changedIdents.clear();
    return changed;
  }

  restore(owned: IpamSnapshot['owned']): void {
    for (const { ident, watched, cidrs, anycast = [] } of owned) {
      for (const [address, prefixLength] of cidrs) {
        if (this.#ownerByAddress.has(address as Ipv4)) continue;
        const cidr = { address: address as Ipv4, prefixLength };
        this.add(ident, cidr, watched, anycast.includes(address));
      }
    }
    // The restored entries are already on disk, so don't report them as changed.
    this.#changedIdents.clear();
  }

  #touch(address: Ipv4): void {
    const ident = this.#ownerByAddress.get(address) ?? '';
    const allocation = this.#allocations.get(ident);
    if (allocation !== undefined) this.#noteChange(ident, allocation);
  }

  #noteChange(ident: string, allocation: Allocation): void {
    allocation.cachedStoredEntry = null;
    this.#changedIdents.add(ident);
  }

  #store(ident: string, { watched, cidrs }: Allocation): StoredAllocation {
    const anycast = cidrs
      .map(({ address }) => address)
      .filter((a) => this.#anycastAddresses.has(a));
    return {
      ...(anycast.length > 0 ? { anycast } : {}),
      ident,
      watched,
      cidrs: cidrs.map(({ address, prefixLength }) => [address, prefixLength] as const),
      stranded: cidrs
        .map(({ address }) => address)
        .filter((a) => this.#addressesInPeerRanges.has(a)),
    };
  }
}
