/**
 * Keeps three data structures consistent with each other: this peer's copy of the IPAM ring (which
 * records the owner of each address range), its free address space, and its table of allocated
 * addresses.
 *
 * Every allocated address is in one of three states:
 * - It is in a range that this peer owns, and is marked as used.
 * - It is in a range that another peer owns. Such an address is called "stranded".
 * - It is outside the network's allocation range.
 * Source: docs/reference/ipam.md 1, 4.4.
 */
import { formatIpv4, type Ipv4, type NumericIpv4Cidr } from '../../core/ipv4.js';
import type { PeerName } from '../../core/peer-name.js';
import { ANONYMOUS_OWNER_ID, type RingEntry, type RingState } from '../interfaces.js';
import type { IpamGossipState } from '../peers/codec.js';
import { MAX_RING_ENTRIES } from '../peers/codec.js';
import type { IpamPeerTable } from '../peers/peers.js';
import type { OwnershipVoteResult, TransferPredicate } from '../peers/range-claims.js';
import { UnresolvedRingConflicts } from '../peers/unresolved-conflicts.js';
import {
  findOwnerInRing,
  MAX_RING_ENTRY_VERSION,
  PEER_LEAVE_VERSION_INCREMENT,
  Ring,
} from '../ring/ring.js';
import {
  breakTieByFreeAddressCount,
  checkRingsMergeable,
  mergeRings,
  type RingConflict,
  type RingConflictResolution,
} from '../ring/ring-merge.js';
import { AllocationTable } from '../space/owned-addresses.js';
import {
  type AddressRange,
  MIN_SUBNET_ADDRESSES,
  rangeContains,
  rangeSize,
  rangesOverlap,
} from '../space/range.js';
import { LocalAddressSpace, subtractRanges } from '../space/space.js';
import type { IpamTuning } from '../tuning.js';

export interface AllocationStateOptions {
  readonly localPeer: PeerName;
  readonly universe: AddressRange;
  readonly tuning: IpamTuning;
}

export interface AllocationStateDeps {
  readonly peers: IpamPeerTable;
  /**
   * Returns the ranges that must not be allocated from, for example because other peers use
   * addresses in them.
   */
  readonly blocked: () => readonly AddressRange[];
  /**
   * Returns whether the peer has itself announced that it owns the address. See
   * ipam/peers/range-claims.ts.
   */
  readonly isHeldBy: (peer: PeerName, address: number) => boolean;
  /**
   * Decides between two peers that both appear to own an address. `silent` is the owner according
   * to the local IPAM ring, and `peer` is the challenger. Returns true if `peer` claims the address
   * and `silent` has never responded.
   */
  readonly outweighs: (peer: PeerName, silent: PeerName, address: number, nowMs: number) => boolean;
  /** Returns a predicate that detects forged address transfers in a received IPAM ring. */
  readonly createForgeryCheck: (nowMs: number) => TransferPredicate;
  readonly noteAssigned: (peer: PeerName, range: AddressRange, nowMs: number) => void;
  readonly noteRejectedTransfer: (owner: PeerName, recipient: PeerName, address: number) => void;
  readonly support: (nowMs: number) => OwnershipVoteResult;
  readonly askOwners: (nowMs: number) => void;
  readonly noteCopy: (from: PeerName, objects: boolean) => void;
  readonly isMisled: () => boolean;
  readonly noteCorrection: () => void;
  readonly count: (event: string) => void;
  readonly warn: (text: string, fields: Record<string, string>) => void;
}

type ReceivedRing = NonNullable<IpamGossipState['ring']>;

export interface RingMergeOutcome {
  readonly isChanged: boolean;
  /**
   * Whether another peer claims, or recently owned, an address range that this peer owns. If so,
   * the connected peers must confirm this peer's ownership again before it allocates addresses.
   */
  readonly isDisputed: boolean;
}

export class AllocationState {
  readonly ring: Ring;
  readonly space: LocalAddressSpace;
  readonly owned: AllocationTable;
  readonly conflicts = new UnresolvedRingConflicts();
  readonly #options: AllocationStateOptions;
  readonly #deps: AllocationStateDeps;
  #reportedAtMs = Number.NEGATIVE_INFINITY;
  /**
   * Set while merging a received IPAM ring, if that ring assigns one of this peer's address ranges
   * to another peer.
   */
  #isDisputed = false;
  /**
   * Set while merging a received IPAM ring, if the two rings disagree about who owns a range and
   * the other peers have not voted on the owner yet.
   */
  #isUndecided = false;

  constructor(options: AllocationStateOptions, deps: AllocationStateDeps) {
    this.#options = options;
    this.#deps = deps;
    this.ring = new Ring(options.universe, options.localPeer);
    this.space = new LocalAddressSpace(options.tuning.restingAddresses);
    this.owned = new AllocationTable(options.universe);
  }

  /**
   * Updates the free address space to match the IPAM ring. Call this after every change to the
   * ring. If an allocated address is now in another peer's range, it is marked as stranded, so that
   * this peer will ask for it back.
   */
  syncWithRing(): void {
    const lost = this.space.setOwned(this.ring.rangesOf(this.#options.localPeer));
    const stranded = this.owned.heldWithin(lost);
    for (const address of stranded) this.owned.strand(address);
    if (stranded.length > 0) this.#reportStranded(stranded);
    for (const address of [...this.owned.stranded.keys()]) {
      if (!this.space.owns(address)) continue;
      this.space.claim(address);
      this.owned.unstrand(address);
    }
  }

  /**
   * Rebuilds the free address space after a restart, from the IPAM ring and the allocations that
   * were loaded from disk.
   */
  rebuildFreeSpace(): void {
    this.space.setOwned(this.ring.rangesOf(this.#options.localPeer));
    for (const address of this.owned.heldWithin([this.ring.range])) {
      if (!this.space.claim(address)) this.owned.strand(address);
    }
  }

  /** Replaces the local IPAM ring with another peer's ring. Workloads keep their addresses. */
  adoptRing({ entries, seeds }: RingState): void {
    this.ring.install(entries, seeds);
    this.conflicts.clear();
    this.syncWithRing();
  }

  /**
   * Transfers ownership of addresses from this peer to `peer`, whose workloads are already using
   * them. Addresses that are also allocated on this host are not transferred. Returns whether the
   * IPAM ring changed.
   */
  transferUsed(peer: PeerName, ranges: readonly AddressRange[]): boolean {
    let isChanged = false;
    for (const range of ranges) {
      if (!rangesOverlap(range, this.ring.range)) continue;
      for (const part of this.space.freeWithin(range)) {
        // Each transfer permanently adds up to two entries to the IPAM ring. Stop once the ring has
        // reached half of its maximum size.
        if (this.ring.entries.length > MAX_RING_ENTRIES / 2) return isChanged;
        this.space.remove(part);
        this.ring.grant(part, peer);
        isChanged = true;
      }
    }
    if (isChanged) this.syncWithRing();
    return isChanged;
  }

  /**
   * Returns whether these IPAM ring entries give this peer the address ranges of a peer that is
   * leaving the network. Such ranges are not safe to allocate from yet, because workloads on the
   * leaving peer may still use addresses in them. The message that lists those addresses may have
   * been lost.
   */
  #inheritsFromLeavingPeer(entries: readonly RingEntry[]): boolean {
    const { localPeer } = this.#options;
    return entries.some(({ token, peer, version }) => {
      if (peer !== localPeer) return false;
      const old = this.ring.entryAt(token);
      if (old?.peer === localPeer) return false;
      return version >= (old?.version ?? 0) + PEER_LEAVE_VERSION_INCREMENT;
    });
  }

  /**
   * Corrects the IPAM ring of a newly joined host when two live peers claim the same addresses.
   * Returns whether the local ring changed.
   *
   * A new host initially trusts the first IPAM ring that it receives, which may name the wrong
   * owner. If most of the host's neighbours name a different owner, the host updates its ring to
   * match theirs. A host that already owns ranges never does this, because it has a vote in
   * ownership disputes.
   */
  #settleDisputes(received: ReceivedRing): boolean {
    const { isHeldBy, noteCopy, isMisled } = this.#deps;
    const { localPeer } = this.#options;
    const ownerFor = (token: number): PeerName => {
      const [ours, theirs] = [this.ring.ownerOf(token), findOwnerInRing(received, token)];
      const isDisputed = ours !== theirs && ours !== localPeer && theirs !== localPeer;
      return isDisputed && isHeldBy(ours, token) && isHeldBy(theirs, token) ? theirs : ours;
    };
    const entries = this.ring.entries.map((entry) => ({ ...entry, peer: ownerFor(entry.token) }));
    const objects = entries.some(({ peer }, i) => peer !== this.ring.entries[i]?.peer);
    noteCopy(received.peer, objects);
    if (!objects || !isMisled()) return false;
    this.ring.install(entries, this.ring.seeds);
    this.#deps.noteCorrection();
    return true;
  }

  /**
   * Merges a received IPAM ring into the local ring.
   * @param isFirstHand Whether the ring came directly from the neighbour that wrote it.
   * @throws {ProtocolError} If `checkRingsMergeable` rejects the ring. No state is changed in that
   *   case.
   */
  merge(received: ReceivedRing, nowMs: number, isFirstHand = false): RingMergeOutcome {
    this.#isDisputed = false;
    this.#isUndecided = false;
    const { localPeer } = this.#options;
    checkRingsMergeable(this.ring.state, received);
    const isNewcomer = isFirstHand && !this.ring.hasOwner(localPeer);
    const isCorrected = isNewcomer && this.#settleDisputes(received);
    const { isHeldBy, outweighs } = this.#deps;
    const support = this.#deps.support(nowMs);
    const isForged = this.#deps.createForgeryCheck(nowMs);
    const credible = received.entries.filter(({ token, peer }) => {
      const owner = this.ring.isEmpty ? peer : this.ring.ownerOf(token);
      if (owner === peer || owner === localPeer) return true;
      if (!isHeldBy(owner, token)) return !isForged(owner, peer, token);
      if (outweighs(peer, owner, token, nowMs)) return true;
      this.#deps.noteRejectedTransfer(owner, peer, token);
      return false;
    });
    const theirs = { ...received, entries: credible };
    const { entries, seeds, changed, raised } = mergeRings(localPeer, this.ring.state, theirs, {
      isInUse: (range) => support !== 'few' || this.space.isInUse(range),
      resolve: (conflict) => this.#resolve(conflict, support, nowMs),
      breakTie: (ours, theirs) => {
        if (isHeldBy(theirs.peer, theirs.token)) return 'take';
        return this.#areBothV3(ours.peer, theirs.peer)
          ? byName(ours.peer, theirs.peer)
          : breakTieByFreeAddressCount(ours, theirs);
      },
    });
    this.conflicts.settle(received.peer, nowMs);
    if (this.#isUndecided) this.#deps.askOwners(nowMs);
    // If `raised` is set, the sender had a newer version of one of this peer's own IPAM ring
    // entries. That should not happen, so either this peer loaded stale state from disk or the
    // entry is forged.
    const isStale = raised && support !== 'most';
    const isDisputed = this.#isDisputed || isStale || this.#inheritsFromLeavingPeer(entries);
    if (!changed && !raised) return { isChanged: isCorrected, isDisputed };
    if (entries.length > MAX_RING_ENTRIES) {
      this.#deps.count('ipam-ring-full');
      return { isChanged: false, isDisputed };
    }
    if (!this.ring.isEmpty) this.#noteNewOwners(entries, nowMs);
    this.ring.install(entries, seeds);
    this.syncWithRing();
    return { isChanged: true, isDisputed };
  }

  /**
   * Protects each address range that changes owner in a merge from forged transfers. Call this
   * before the merged `entries` replace those of the local IPAM ring.
   */
  #noteNewOwners(entries: readonly RingEntry[], nowMs: number): void {
    entries.forEach(({ token, peer }, i) => {
      if (this.ring.ownerOf(token) === peer) return;
      const end = entries[i + 1]?.token ?? this.ring.range.end;
      this.#deps.noteAssigned(peer, { start: token, end }, nowMs);
    });
  }

  /**
   * Updates the number of free addresses in each IPAM ring entry that this peer owns. Returns
   * whether the ring changed.
   */
  reportFree(nowMs: number): boolean {
    const isDue = nowMs - this.#reportedAtMs >= this.#options.tuning.freeReportMs;
    if (isDue) this.#reportedAtMs = nowMs;
    return this.ring.reportFree(
      (range) => this.space.countFree(range),
      // Counting free addresses is expensive, so it is normally done only periodically. Recount
      // immediately only when a range runs out of free addresses, or has free addresses again.
      (before, ranges) => isDue || before > 0 !== ranges.some((r) => this.space.hasFree(r)),
    );
  }

  /**
   * Allocates a free address within the range, skipping addresses whose ownership is disputed.
   * Returns null if no address is available.
   */
  takeAddress(range: AddressRange): Ipv4 | null {
    for (const part of this.#undisputed(range)) {
      const address = this.space.allocate(part);
      if (address !== null) return address;
    }
    return null;
  }

  /**
   * Whether the IPAM ring has no room for another donation. A donation adds up to two entries, and
   * other peers reject a ring that has more than MAX_RING_ENTRIES.
   */
  get isRingFull(): boolean {
    return this.ring.entries.length > MAX_RING_ENTRIES - 2;
  }

  /**
   * Removes a block of free space within the range so that it can be given to another peer. Returns
   * null if no block is available. A block that contains only a subnet's network or broadcast
   * address is unusable and is never donated.
   */
  donate(range: AddressRange): AddressRange | null {
    if (this.isRingFull) return null;
    const isSubnet = rangeSize(range) >= MIN_SUBNET_ADDRESSES;
    const inner = { start: range.start + 1, end: range.end - 1 };
    // Transferring an entry increments its version, which is impossible once a forged update has
    // raised it to the maximum. Keep the first address of such an entry, and donate around it.
    const pinned = this.ring.entries
      .filter(({ version }) => version === MAX_RING_ENTRY_VERSION)
      .map(({ token }) => ({ start: token, end: token + 1 }));
    const parts = subtractRanges(this.#undisputed(range), pinned);
    const blocked = [...this.#deps.blocked(), ...pinned];
    const useful = parts.filter((part) => !isSubnet || this.#hasFree(part, inner));
    for (const part of useful) {
      const given =
        rangeSize(part) === 1
          ? this.space.donateAround(part.start as Ipv4, this.#blockSize(), blocked)
          : this.space.donate(part, isSubnet ? inner : part);
      if (given !== null) return given;
    }
    return null;
  }

  /**
   * Releases an address. Returns false if the address was not allocated to the workload `ident`.
   */
  release(ident: string, address: Ipv4): boolean {
    if (!this.owned.remove(ident, address)) return false;
    this.space.free(address);
    return true;
  }

  hold(ident: string, cidr: NumericIpv4Cidr, watched: boolean, anycast = false): void {
    this.owned.add(ident, cidr, watched, anycast);
  }

  /**
   * Records an address that was found in use on this host, regardless of which peer owns its range.
   */
  adopt(ident: string, cidr: NumericIpv4Cidr, watched: boolean): void {
    const holder = this.owned.findOwner(cidr.address);
    if (holder === ident && watched) this.owned.watch(holder);
    if (holder === ident || (holder !== undefined && ident === ANONYMOUS_OWNER_ID)) return;
    // The allocation table assigns this address to a different workload, but that entry may be
    // stale. Reassign the address to the workload that was seen using it.
    if (holder !== undefined) this.release(holder, cidr.address);
    this.owned.add(ident, cidr, watched);
    if (this.isInUniverse(cidr.address) && !this.space.claim(cidr.address)) {
      this.owned.strand(cidr.address);
    }
  }

  isInUniverse(address: Ipv4): boolean {
    return rangeContains(this.ring.range, address);
  }

  /**
   * Returns the parts of the range that are safe to allocate from. This excludes ranges with an
   * ownership conflict, and addresses that other peers or devices are using.
   */
  #undisputed(range: AddressRange): readonly AddressRange[] {
    const excluded = [...this.conflicts.ranges, ...this.#deps.blocked()];
    return excluded.length === 0 ? [range] : subtractRanges([range], excluded);
  }

  /**
   * Returns how many addresses to give to a peer that has asked for one specific address. The
   * result is a small fraction of the local free space, so that repeated requests cannot use up all
   * of this peer's addresses.
   */
  #blockSize(): number {
    const most = this.#options.tuning.claimBlockSize;
    return Math.max(1, Math.min(most, 2 ** Math.floor(Math.log2(this.space.freeCount / 16 + 1))));
  }

  #hasFree(part: AddressRange, inner: AddressRange): boolean {
    const start = Math.max(part.start, inner.start);
    const end = Math.min(part.end, inner.end);
    return start < end && this.space.countFree({ start, end }) > 0;
  }

  #resolve(
    conflict: RingConflict,
    support: OwnershipVoteResult,
    nowMs: number,
  ): RingConflictResolution {
    const { ours, theirs } = conflict;
    const { peers, count, warn } = this.#deps;
    if (support === 'most') count('ipam-claims-refused');
    if (support === 'unknown') this.#isUndecided = true;
    if (support !== 'few') return support === 'most' ? 'counter' : 'keep';
    this.#isDisputed = true;
    if (this.#areBothV3(ours.peer, theirs.peer)) {
      count('ipam-conflicts-resolved');
      const resolution = this.#options.tuning.resolve(conflict);
      warn('resolved an IP range ownership conflict', {
        range: conflict.text,
        resolution: resolution === 'take' ? 'given up' : 'kept',
        peer: peers.describe(theirs.peer),
      });
      return resolution;
    }
    // A `newer` conflict means that a Weave Net 2 peer took over the range while this peer was
    // unreachable. That peer will allocate from the range in any case, so give the range up. This
    // peer later asks it to return each address that is still in use on this host.
    if (conflict.kind === 'newer') {
      count('ipam-conflicts-resolved');
      warn('IP range was taken over by a Weave Net 2 peer; giving it up', {
        range: conflict.text,
        peer: peers.describe(theirs.peer),
      });
      return 'take';
    }
    count('ipam-conflicts-quarantined');
    const who = peers.describe(theirs.peer);
    const reason = `${conflict.text}; ${who} runs Weave Net 2, so the conflict cannot be resolved automatically`;
    if (this.conflicts.note(conflict, reason, nowMs)) {
      warn('IP range ownership conflict; pausing allocation from the range', {
        range: conflict.text,
        peer: who,
      });
    }
    return 'keep';
  }

  #areBothV3(a: PeerName, b: PeerName): boolean {
    const { v3Peers } = this.#deps.peers;
    return v3Peers.has(a) && v3Peers.has(b);
  }

  #reportStranded(addresses: readonly Ipv4[]): void {
    this.#deps.count('ipam-ranges-lost-in-use');
    this.#deps.warn('addresses in use on this host are in a range that another peer now owns', {
      addresses: addresses.slice(0, 16).map(formatIpv4).join(' '),
      count: `${addresses.length}`,
    });
  }
}

const byName = (ours: PeerName, theirs: PeerName): RingConflictResolution =>
  theirs < ours ? 'take' : 'keep';
