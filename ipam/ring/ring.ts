/**
 * The IPAM ring records which peer owns each part of the allocation range. It is a sorted list of
 * entries. Each entry has a token, which is the first address of a range that extends to the next
 * entry's token. Entries are never removed. An entry is modified only by the peer that owns it,
 * except in takeovers and conflict resolution. Every change increments the entry's version.
 *
 * This file operates on the local copy of the ring. ring-merge.ts merges copies from other peers.
 * Source: spec/weave-net-2/ipam.md 2.3, 3.
 */
import { strict as assert } from 'node:assert';
import { ProtocolError } from '../../lib/core/errors.ts';
import { formatIpv4, type Ipv4 } from '../../lib/core/numeric-ipv4.ts';
import { type PeerName, UNKNOWN_PEER } from '../../lib/core/peer-name.ts';
import type { Random } from '../../lib/core/random.ts';
import type { RingEntry, RingState } from '../allocator-types.ts';
import {
  type AddressRange,
  isSameRange,
  mergeAdjacentRanges,
  rangeSize,
  rangesOverlap,
} from '../space/address-range.ts';

export const MAX_RING_ENTRY_VERSION = 2 ** 32 - 1;
/**
 * The amount by which a takeover increments the version of an IPAM ring entry. It is large enough
 * to supersede any updates that the previous owner makes in the meantime.
 */
export const TAKEOVER_VERSION_INCREMENT = 2 ** 20;
/**
 * The version increment for a takeover from a revoked host, whose updates are no longer accepted.
 * It is smaller because an entry may be taken back from thousands of hosts in turn, and
 * TAKEOVER_VERSION_INCREMENT would exhaust its version after 4,096 of them.
 */
export const RELEASE_VERSION_INCREMENT = 2 ** 12;
/**
 * The amount by which a departing peer increments the versions of its IPAM ring entries when it
 * transfers them. Weave Net 2 uses the same value.
 */
export const PEER_LEAVE_VERSION_INCREMENT = 100;

/**
 * An address range and the peer that owns it. An IPAM ring entry that wraps around the end of the
 * allocation range is represented as two of these ranges.
 */
export interface OwnedRange extends AddressRange {
  readonly peer: PeerName;
  readonly version: number;
  /** The free addresses that the owner last reported for the whole entry. */
  readonly free: number;
}

/** Increments a version, saturating at the 32-bit maximum. */
export function incrementVersion(version: number, increment = 1): number {
  return Math.min(version + increment, MAX_RING_ENTRY_VERSION);
}

/**
 * Computes the ID of an IPAM ring, or returns 0 if the ring is empty. The ID is a hash of the
 * allocation range and of the peers among which it was first divided. Only rings with the same ID
 * can be merged.
 */
export function computeRingId({ start, end, entries, seeds }: RingState): bigint {
  if (entries.length === 0) return 0n;
  const text = `${start} ${end} ${seeds.join(' ')}`;
  // Hash the text with the 64-bit FNV-1a algorithm.
  let hash = 0xcbf29ce484222325n;
  for (let i = 0; i < text.length; i++) {
    hash = ((hash ^ BigInt(text.charCodeAt(i))) * 0x100000001b3n) & 0xffff_ffff_ffff_ffffn;
  }
  return hash | 1n;
}

/** Returns the owner of an address in the given IPAM ring, or UNKNOWN_PEER if the ring is empty. */
export function findOwnerInRing(
  { entries }: Pick<RingState, 'entries'>,
  address: number,
): PeerName {
  return entries[indexBefore(entries, address)]?.peer ?? UNKNOWN_PEER;
}

/**
 * Returns the index of the entry that covers an address, wrapping around the IPAM ring, or -1 if
 * there are no entries.
 */
function indexBefore(entries: readonly RingEntry[], address: number): number {
  let low = 0;
  let high = entries.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if ((entries[middle] as RingEntry).token <= address) low = middle + 1;
    else high = middle;
  }
  return low === 0 ? entries.length - 1 : low - 1;
}

/** Returns the addresses that an entry covers: two ranges if it wraps around the ring's end. */
export function spanOfEntry(
  { start, end }: AddressRange,
  entries: readonly RingEntry[],
  index: number,
): AddressRange[] {
  const { token } = entries[index] as RingEntry;
  const following = entries[index + 1];
  if (following !== undefined) return [{ start: token, end: following.token }];
  const first = (entries[0] as RingEntry).token;
  const head = { start: token, end };
  return first === start ? [head] : [head, { start, end: first }];
}

/**
 * Returns the number of addresses from `from` up to but excluding `to`, wrapping around at the end
 * of the allocation range. If the two addresses are equal, the result is the size of the whole
 * range.
 */
export function ringDistance(ring: AddressRange, from: number, to: number): number {
  return to > from ? to - from : ring.end - from + (to - ring.start);
}

/**
 * Validates an IPAM ring. The error texts match Weave Net 2.
 * @throws {ProtocolError} `ipam-ring-invalid` if tokens are unsorted, repeated or out of range, or
 *   an entry reports more free addresses than it covers.
 */
export function validateIpamRing({ start, end, entries }: RingState): void {
  const fail = (text: string): never => {
    throw new ProtocolError('ipam-ring-invalid', text);
  };
  const ascending = entries.every(
    ({ token }, i) => token >= (entries[i - 1]?.token ?? Number.NEGATIVE_INFINITY),
  );
  if (!ascending) fail('Ring not sorted');
  const repeated = entries.some(({ token }, i) => token === entries[i - 1]?.token);
  if (repeated) fail('Token appears twice in ring');
  const [first] = entries;
  const last = entries.at(-1);
  if (first === undefined || last === undefined) return;
  if (first.token < start || last.token >= end) fail('Token is out of range');
  for (const [i, { token, free }] of entries.entries()) {
    const next = (entries[i + 1] ?? first).token;
    const most = ringDistance({ start, end }, token, next);
    if (free > most) {
      const range = `${formatIpv4(token)}-${formatIpv4(next)}`;
      fail(`Entry ${range} reporting too much free space: ${free} > ${most}`);
    }
  }
}

export class Ring {
  readonly range: AddressRange;
  readonly #localPeer: PeerName;
  /**
   * The IPAM ring's entries, sorted by the first address of their range. Holds at most
   * MAX_RING_ENTRIES entries.
   */
  #entries: RingEntry[] = [];
  /**
   * This field and the next three cache values that are computed from #entries. They are reset to
   * null whenever the entries change.
   */
  #ranges: readonly OwnedRange[] | null = null;
  #owners: ReadonlySet<PeerName> | null = null;
  #cachedLocalRanges: readonly AddressRange[] | null = null;
  #indexesByOwner: Map<PeerName, number[]> | null = null;
  #seeds: readonly PeerName[] = [];
  #id = 0n;
  #revision = 0;

  constructor(range: AddressRange, localPeer: PeerName) {
    this.range = range;
    this.#localPeer = localPeer;
  }

  get isEmpty(): boolean {
    return this.#entries.length === 0;
  }

  get entries(): readonly RingEntry[] {
    return this.#entries;
  }

  get seeds(): readonly PeerName[] {
    return this.#seeds;
  }

  /** The IPAM ring's ID, as computed by `computeRingId`. */
  get id(): bigint {
    return this.#id;
  }

  /** A counter that is incremented on every change. */
  get revision(): number {
    return this.#revision;
  }

  get state(): RingState {
    const { start, end } = this.range;
    return { start: start as Ipv4, end, entries: this.#entries, seeds: this.#seeds };
  }

  /**
   * Replaces the entries with restored or merged ones.
   * @throws {ProtocolError} `ipam-ring-invalid` if the entries are invalid.
   */
  install(entries: readonly RingEntry[], seeds: readonly PeerName[]): void {
    validateIpamRing({ ...this.state, entries, seeds });
    this.#id = this.idOf({ ...this.state, entries, seeds });
    this.#seeds = seeds;
    this.#replace([...entries]);
  }

  /** Returns the ID of any IPAM ring. The hash is skipped for a copy of the local ring. */
  idOf(other: RingState): bigint {
    const isCopy =
      !this.isEmpty &&
      other.entries.length > 0 &&
      isSameRange(other, this.range) &&
      other.seeds.length === this.#seeds.length &&
      other.seeds.every((seed, i) => seed === this.#seeds[i]);
    return isCopy ? this.#id : computeRingId(other);
  }

  /**
   * Divides the allocation range among the initial peers. The result depends only on the set of
   * peer names.
   */
  divideAmong(peers: readonly PeerName[]): void {
    const seeds = [...new Set(peers)].sort((a, b) => a - b);
    assert(seeds.length > 0, 'cannot divide the allocation range among zero peers');
    const entries: RingEntry[] = [];
    const split = (start: number, share: number, among: readonly PeerName[]): void => {
      const [peer] = among;
      if (share === 0 || peer === undefined) return;
      if (share === 1 || among.length === 1) {
        entries.push({ token: start as Ipv4, peer, version: 0, free: share });
        return;
      }
      const lower = Math.floor(share / 2);
      const few = among.length >> 1;
      split(start, lower, among.slice(0, few));
      split(start + lower, share - lower, among.slice(few));
    };
    split(this.range.start, rangeSize(this.range), seeds);
    this.#seeds = seeds;
    this.#replace(entries);
    this.#id = computeRingId(this.state);
  }

  /** Transfers a range to another peer. The whole range must be locally owned. */
  grantRange({ start, end }: AddressRange, peer: PeerName): void {
    assert(
      start < end && start >= this.range.start && end <= this.range.end,
      'the granted address range must be inside the allocation range',
    );
    const at = indexBefore(this.#entries, start);
    const before = this.#entries[at] as RingEntry;
    assert.equal(before.peer, this.#localPeer, 'cannot grant a range that another peer owns');
    const free = Math.min(end - start, this.#distanceToNext(at, start));
    let next = at + 1;
    if (before.token === start) {
      this.#entries[at] = { ...before, peer, version: incrementVersion(before.version), free };
    } else {
      const kept = ringDistance(this.range, before.token, start);
      this.#entries[at] = { ...before, version: incrementVersion(before.version), free: kept };
      // If `start` is below the first entry's address, it belongs to the wrapped-around part of the
      // last entry's range. In that case, insert the new entry at the front of the list.
      next = start < before.token ? 0 : at + 1;
      this.#entries.splice(next, 0, { token: start as Ipv4, peer, version: 0, free });
      next++;
    }
    for (; next < this.#entries.length; next++) {
      const entry = this.#entries[next] as RingEntry;
      if (entry.token >= end) break;
      assert.equal(entry.peer, this.#localPeer, 'cannot grant a range that another peer owns');
      const most = Math.min(entry.free, ringDistance(this.range, entry.token, end));
      this.#entries[next] = {
        ...entry,
        peer,
        version: incrementVersion(entry.version),
        free: most,
      };
    }
    this.#placeToken(end === this.range.end ? this.range.start : end);
    this.#replace(this.#entries);
  }

  /**
   * Transfers all of one peer's address ranges to another peer, and returns those ranges.
   * @param increment The amount to add to each entry's version. It must exceed the number of
   *   updates that this peer may have missed, so that the transfer supersedes them.
   */
  transferAll(from: PeerName, to: PeerName, increment: number): AddressRange[] {
    const ranges = this.rangesOf(from);
    this.#replace(
      this.#entries.map((entry) =>
        entry.peer === from
          ? { ...entry, peer: to, version: incrementVersion(entry.version, increment) }
          : entry,
      ),
    );
    return ranges;
  }

  /**
   * Updates the free counts of the local entries. Returns whether any changed.
   * @param countFree Counts the free addresses within a range.
   * @param shouldReport Decides whether an entry needs to be recounted.
   */
  updateFreeCounts(
    countFree: (range: AddressRange) => number,
    shouldReport: (before: number, ranges: readonly AddressRange[]) => boolean = () => true,
  ): boolean {
    let changed = false;
    for (const i of this.#indexesOf(this.#localPeer)) {
      const entry = this.#entries[i] as RingEntry;
      const parts = spanOfEntry(this.range, this.#entries, i);
      if (!shouldReport(entry.free, parts)) continue;
      const free = parts.reduce((sum, part) => sum + countFree(part), 0);
      if (free === entry.free) continue;
      this.#entries[i] = { ...entry, free, version: incrementVersion(entry.version) };
      changed = true;
    }
    if (changed) this.#replace(this.#entries);
    return changed;
  }

  /** Returns the entry whose range starts at exactly this address, if there is one. */
  entryAt(token: number): RingEntry | undefined {
    const entry = this.#entries[indexBefore(this.#entries, token)];
    return entry?.token === token ? entry : undefined;
  }

  ownerOf(address: number): PeerName {
    return findOwnerInRing({ entries: this.#entries }, address);
  }

  /** Returns the peers that own address ranges, ordered by the start of each peer's first range. */
  owners(): ReadonlySet<PeerName> {
    this.#owners ??= new Set(this.#entries.map(({ peer }) => peer));
    return this.#owners;
  }

  hasOwner(peer: PeerName): boolean {
    return this.owners().has(peer);
  }

  /**
   * Returns all address ranges and their owners, in address order. If the last IPAM ring entry
   * wraps around, it is split in two, and the part with the lower addresses comes first.
   */
  ranges(): readonly OwnedRange[] {
    this.#ranges ??= this.#computeRanges();
    return this.#ranges;
  }

  /** Returns the locally owned ranges, with adjacent ranges merged. */
  localRanges(): readonly AddressRange[] {
    this.#cachedLocalRanges ??= mergeAdjacentRanges(this.rangesOf(this.#localPeer));
    return this.#cachedLocalRanges;
  }

  rangesOf(peer: PeerName): AddressRange[] {
    const ranges: AddressRange[] = [];
    for (const i of this.#indexesOf(peer)) {
      const [head, wrapped] = spanOfEntry(this.range, this.#entries, i);
      ranges.push(head as AddressRange);
      if (wrapped !== undefined) ranges.unshift(wrapped);
    }
    return ranges;
  }

  #indexesOf(owner: PeerName): readonly number[] {
    if (this.#indexesByOwner === null) {
      const byOwner = new Map<PeerName, number[]>();
      this.#entries.forEach(({ peer }, i) => {
        const indexes = byOwner.get(peer);
        if (indexes === undefined) byOwner.set(peer, [i]);
        else indexes.push(i);
      });
      this.#indexesByOwner = byOwner;
    }
    return this.#indexesByOwner.get(owner) ?? [];
  }

  /**
   * Returns the number of free addresses that each remote peer last reported. Only IPAM ring
   * entries that overlap `range` are counted.
   */
  freeByPeer(range: AddressRange): Map<PeerName, number> {
    const sums = new Map<PeerName, number>();
    for (const [i, { peer, free }] of this.#entries.entries()) {
      if (peer === this.#localPeer || free === 0) continue;
      if (!spanOfEntry(this.range, this.#entries, i).some((part) => rangesOverlap(part, range)))
        continue;
      sums.set(peer, (sums.get(peer) ?? 0) + free);
    }
    return sums;
  }

  /**
   * Returns the peers that can be asked for free addresses within the range. The order is random,
   * but peers with more free addresses tend to come first.
   */
  peersToAsk(range: AddressRange, random: Random): PeerName[] {
    return [...this.freeByPeer(range)]
      .map(([peer, free]) => ({ peer, rank: free * random.float() }))
      .sort((a, b) => b.rank - a.rank)
      .map(({ peer }) => peer);
  }

  #replace(entries: RingEntry[]): void {
    this.#entries = entries;
    this.#ranges = null;
    this.#owners = null;
    this.#cachedLocalRanges = null;
    this.#indexesByOwner = null;
    this.#revision++;
  }

  #computeRanges(): OwnedRange[] {
    const ranges: OwnedRange[] = [];
    const wrapped: OwnedRange[] = [];
    for (const [i, { peer, version, free }] of this.#entries.entries()) {
      const [head, rest] = spanOfEntry(this.range, this.#entries, i);
      if (head !== undefined) ranges.push({ ...head, peer, version, free });
      if (rest !== undefined) wrapped.push({ ...rest, peer, version, free });
    }
    return [...wrapped, ...ranges];
  }

  #distanceToNext(index: number, from: number): number {
    const next = this.#entries[(index + 1) % this.#entries.length] as RingEntry;
    return ringDistance(this.range, from, next.token);
  }

  /**
   * Inserts an IPAM ring entry owned by this peer at the address `token`, unless an entry already
   * starts there. It is called after a range has been given away, so that this peer keeps the
   * addresses that follow that range.
   */
  #placeToken(token: number): void {
    const at = indexBefore(this.#entries, token);
    if (this.#entries[at]?.token === token) return;
    const following = this.#distanceToNext(at, token);
    const entry = { token: token as Ipv4, peer: this.#localPeer, version: 0, free: following };
    const index = this.#entries.findIndex((other) => other.token > token);
    this.#entries.splice(index < 0 ? this.#entries.length : index, 0, entry);
  }
}

/** A ring without the methods that change it. */
export type RingView = Omit<
  Ring,
  'install' | 'divideAmong' | 'grantRange' | 'transferAll' | 'updateFreeCounts'
>;
