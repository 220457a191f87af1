/**
 * Maps the addresses allocated on this host to the identifiers that own them. Each address has one
 * owner. The table also holds addresses outside the allocation range. Source:
 * docs/reference/ipam.md 2.5.
 */
import { type Cidr, formatIpv4, type Ipv4 } from '../../core/ipv4.js';
import { ANONYMOUS_IDENT, type IpamSnapshot, type OwnedAddresses } from '../interfaces.js';
import { type AddressRange, mergeAdjacent, rangeContains } from './range.js';
import { inRanges } from './space.js';

type StoredHolding = IpamSnapshot['owned'][number];

interface Holding {
  watched: boolean;
  cidrs: Cidr[];
  /** Cached snapshot form of this entry, or null if the entry has changed since it was built. */
  stored: StoredHolding | null;
}

export class AllocationTable {
  /** Allocations by identifier. BOUNDED by the number of addresses requested on this host. */
  readonly #holdings = new Map<string, Holding>();
  /** Reverse index from address to identifier. */
  readonly #holders = new Map<Ipv4, string>();
  /** Allocated addresses that are in another peer's range. BOUNDED by #holders. */
  readonly #stranded = new Map<Ipv4, { duplicate: boolean; askedAtMs: number }>();
  /** Allocated addresses outside the allocation range. BOUNDED by #holders. */
  readonly #outside = new Set<Ipv4>();
  /** Anycast addresses, which are not reported to peers. BOUNDED by #holders. */
  readonly #anycast = new Set<Ipv4>();
  /** Cached union of #stranded and #outside, or null if either has changed. */
  #strays: readonly AddressRange[] | null = null;
  readonly #universe: AddressRange;
  /**
   * Identifiers whose allocations have changed since the last `takeChanged`. BOUNDED by #holdings.
   */
  readonly #changed = new Set<string>();

  /** Creates an empty table. `universe` is the allocation range that all peers share. */
  constructor(universe: AddressRange) {
    this.#universe = universe;
  }

  get addressCount(): number {
    return this.#holders.size;
  }

  get stranded(): ReadonlyMap<Ipv4, { readonly duplicate: boolean; readonly askedAtMs: number }> {
    return this.#stranded;
  }

  /** Records an allocation. If `ident` is `_`, the address itself is used as the identifier. */
  add(ident: string, cidr: Cidr, watched: boolean, anycast = false): void {
    const key = ident === ANONYMOUS_IDENT ? formatIpv4(cidr.address) : ident;
    const holding = this.#holdings.get(key) ?? { watched: false, cidrs: [], stored: null };
    // Never clear the flag, or the identifier's earlier addresses would not be released when the
    // workload exits.
    holding.watched ||= watched;
    holding.cidrs.push(cidr);
    this.#holdings.set(key, holding);
    this.#noteChange(key, holding);
    this.#holders.set(cidr.address, key);
    if (anycast) {
      this.#anycast.add(cidr.address);
      return;
    }
    if (rangeContains(this.#universe, cidr.address)) return;
    this.#outside.add(cidr.address);
    this.#strays = null;
  }

  isAnycast(address: Ipv4): boolean {
    return this.#anycast.has(address);
  }

  holderOf(address: Ipv4): string | undefined {
    return this.#holders.get(address);
  }

  cidrsOf(ident: string): readonly Cidr[] {
    return this.#holdings.get(ident)?.cidrs ?? [];
  }

  isWatched(ident: string): boolean {
    return this.#holdings.get(ident)?.watched ?? false;
  }

  /** Marks an identifier as watched, so that its addresses are released when the workload exits. */
  watch(ident: string): void {
    const holding = this.#holdings.get(ident);
    if (holding === undefined) return;
    if (holding.watched) return;
    holding.watched = true;
    this.#noteChange(ident, holding);
  }

  /** Returns the identifier's first address within the range. */
  find(ident: string, range: AddressRange): Cidr | undefined {
    return this.cidrsOf(ident).find(({ address }) => rangeContains(range, address));
  }

  cidrOf(address: Ipv4): Cidr | undefined {
    const ident = this.#holders.get(address);
    if (ident === undefined) return undefined;
    return this.cidrsOf(ident).find((cidr) => cidr.address === address);
  }

  /** Removes an allocation. Returns false if the identifier did not have the address. */
  remove(ident: string, address: Ipv4): boolean {
    const holding = this.#holdings.get(ident);
    const index = holding?.cidrs.findIndex((cidr) => cidr.address === address) ?? -1;
    if (holding === undefined || index < 0) return false;
    holding.cidrs.splice(index, 1);
    this.#noteChange(ident, holding);
    if (holding.cidrs.length === 0) this.#holdings.delete(ident);
    this.#holders.delete(address);
    this.#anycast.delete(address);
    if (this.#stranded.delete(address) || this.#outside.delete(address)) this.#strays = null;
    return true;
  }

  idents(): IterableIterator<string> {
    return this.#holdings.keys();
  }

  list(): OwnedAddresses[] {
    return [...this.#holdings].map(([ident, { watched, cidrs }]) => ({
      ident,
      watched,
      cidrs: [...cidrs],
    }));
  }

  /**
   * Returns the allocated addresses that are outside the allocation range or in another peer's
   * range.
   */
  strays(): readonly AddressRange[] {
    if (this.#strays === null) {
      const addresses = [...this.#stranded.keys(), ...this.#outside].sort((a, b) => a - b);
      this.#strays = mergeAdjacent(addresses.map((start) => ({ start, end: start + 1 })));
    }
    return this.#strays;
  }

  /** Returns the allocated addresses that are within any of the ranges. */
  heldWithin(ranges: readonly AddressRange[]): Ipv4[] {
    if (ranges.length === 0) return [];
    return [...this.#holders.keys()].filter((address) => inRanges(ranges, address));
  }

  strand(address: Ipv4): void {
    if (this.#stranded.has(address)) return;
    this.#stranded.set(address, { duplicate: false, askedAtMs: Number.NEGATIVE_INFINITY });
    this.#strays = null;
    this.#touch(address);
  }

  /** Clears an address's stranded state after its range has become locally owned. */
  unstrand(address: Ipv4): void {
    this.#stranded.delete(address);
    this.#strays = null;
    this.#touch(address);
  }

  /** Marks a stranded address as a duplicate after the range's owner has refused to transfer it. */
  markDuplicate(address: Ipv4): void {
    const stranded = this.#stranded.get(address);
    if (stranded !== undefined) stranded.duplicate = true;
  }

  noteAsked(address: Ipv4, nowMs: number): void {
    const stranded = this.#stranded.get(address);
    if (stranded !== undefined) stranded.askedAtMs = nowMs;
  }

  snapshot(): IpamSnapshot['owned'] {
    const owned: StoredHolding[] = [];
    for (const [ident, holding] of this.#holdings) {
      holding.stored ??= this.#store(ident, holding);
      owned.push(holding.stored);
    }
    return owned;
  }

  /**
   * Returns the allocations that changed since the last call. A null value means that the
   * identifier has no addresses left.
   */
  takeChanged(): Map<string, StoredHolding | null> {
    const changed = new Map<string, StoredHolding | null>();
    for (const ident of this.#changed) {
      const holding = this.#holdings.get(ident);
      if (holding !== undefined) holding.stored ??= this.#store(ident, holding);
      changed.set(ident, holding?.stored ?? null);
    }
    this.#changed.clear();
    return changed;
  }

  restore(owned: IpamSnapshot['owned']): void {
    for (const { ident, watched, cidrs, anycast = [] } of owned) {
      for (const [address, prefixLength] of cidrs) {
        if (this.#holders.has(address as Ipv4)) continue;
        const cidr = { address: address as Ipv4, prefixLength };
        this.add(ident, cidr, watched, anycast.includes(address));
      }
    }
    // The restored entries already match the stored state.
    this.#changed.clear();
  }

  #touch(address: Ipv4): void {
    const ident = this.#holders.get(address) ?? '';
    const holding = this.#holdings.get(ident);
    if (holding !== undefined) this.#noteChange(ident, holding);
  }

  #noteChange(ident: string, holding: Holding): void {
    holding.stored = null;
    this.#changed.add(ident);
  }

  #store(ident: string, { watched, cidrs }: Holding): StoredHolding {
    const anycast = cidrs.map(({ address }) => address).filter((a) => this.#anycast.has(a));
    return {
      ...(anycast.length > 0 ? { anycast } : {}),
      ident,
      watched,
      cidrs: cidrs.map(({ address, prefixLength }) => [address, prefixLength] as const),
      stranded: cidrs.map(({ address }) => address).filter((a) => this.#stranded.has(a)),
    };
  }
}
