/**
 * What this peer has: its copy of the ring, the space of its own ranges, and who holds which
 * address. The three always agree: an address that is held lies in our ranges and is taken out of
 * the free ones, or it is stranded, or it lies outside the range. Source: docs/reference/ipam.md 1,
 * 4.4.
 */
import { type Cidr, formatIpv4, type Ipv4 } from '../../core/ipv4.js';
import type { PeerName } from '../../core/peer-name.js';
import { ANONYMOUS_IDENT, type RingEntry, type RingState } from '../interfaces.js';
import type { GossipState } from '../peers/codec.js';
import { MAX_RING_ENTRIES } from '../peers/codec.js';
import type { Support } from '../peers/partner-claims.js';
import type { Peers } from '../peers/peers.js';
import { Conflicts } from '../peers/unresolved-conflicts.js';
import { HAND_OVER_INCREMENT, ownerIn, Ring } from '../ring/ring.js';
import {
  breakTieByFree,
  checkMergeable,
  mergeRings,
  type Resolution,
  type RingConflict,
} from '../ring/ring-merge.js';
import { OwnedTable } from '../space/owned-addresses.js';
import {
  type AddressRange,
  contains,
  MIN_SUBNET_ADDRESSES,
  overlaps,
  sizeOf,
} from '../space/range.js';
import { Space, subtract } from '../space/space.js';
import type { IpamTuning } from '../tuning.js';

export interface HoldingsOptions {
  readonly localPeer: PeerName;
  readonly universe: AddressRange;
  readonly tuning: IpamTuning;
}

export interface HoldingsModules {
  readonly peers: Peers;
  /** Ranges in which peers use addresses, or that are not ours to hand out for another reason. */
  readonly blocked: () => readonly AddressRange[];
  /** See `RangeHandshakes`. */
  readonly isHeldBy: (peer: PeerName, address: number) => boolean;
  /** See `Partners`. */
  readonly outweighs: (peer: PeerName, silent: PeerName, address: number, nowMs: number) => boolean;
  readonly support: (nowMs: number) => Support;
  readonly askOwners: (nowMs: number) => void;
  readonly noteCopy: (from: PeerName, objects: boolean) => void;
  readonly isMisled: () => boolean;
  readonly count: (event: string) => void;
  readonly warn: (text: string, fields: Record<string, string>) => void;
}

type ReceivedRing = NonNullable<GossipState['ring']>;

export interface MergeOutcome {
  readonly isChanged: boolean;
  /** Somebody else owns, or owned, what we believe to own: that must be confirmed anew. */
  readonly isDisputed: boolean;
}

export class Holdings {
  readonly ring: Ring;
  readonly space: Space;
  readonly owned: OwnedTable;
  readonly conflicts = new Conflicts();
  readonly #options: HoldingsOptions;
  readonly #modules: HoldingsModules;
  #reportedAtMs = Number.NEGATIVE_INFINITY;
  /** The merge under way met another owner of what is ours. */
  #isDisputed = false;
  /** The same, and it isn't known yet who is right. */
  #isOpen = false;

  constructor(options: HoldingsOptions, modules: HoldingsModules) {
    this.#options = options;
    this.#modules = modules;
    this.ring = new Ring(options.universe, options.localPeer);
    this.space = new Space(options.tuning.restingAddresses);
    this.owned = new OwnedTable(options.universe);
  }

  /** Makes space and holdings follow the ring. Call after every change of it. */
  followRing(): void {
    const lost = this.space.setOwned(this.ring.rangesOf(this.#options.localPeer));
    const stranded = this.owned.heldWithin(lost);
    for (const address of stranded) this.owned.strand(address);
    if (stranded.length > 0) this.#reportStranded(stranded);
    for (const address of [...this.owned.stranded.keys()]) {
      if (!this.space.owns(address)) continue;
      this.space.claim(address);
      this.owned.land(address);
    }
  }

  /** After a restart: everything held takes its place again. */
  settle(): void {
    this.space.setOwned(this.ring.rangesOf(this.#options.localPeer));
    for (const address of this.owned.heldWithin([this.ring.range])) {
      if (!this.space.claim(address)) this.owned.strand(address);
    }
  }

  /** The ring of others takes the place of ours; addresses in use stay with their workloads. */
  adoptRing({ entries, seeds }: RingState): void {
    this.ring.install(entries, seeds);
    this.conflicts.clear();
    this.followRing();
  }

  /**
   * Addresses that a peer uses in our ranges become its own, as far as they are free.
   * @returns whether there were any
   */
  giveUsed(peer: PeerName, ranges: readonly AddressRange[]): boolean {
    let isChanged = false;
    for (const range of ranges) {
      if (!overlaps(range, this.ring.range)) continue;
      for (const part of this.space.freeWithin(range)) {
        // Each costs two entries of the ring for ever.
        if (this.ring.entries.length > MAX_RING_ENTRIES / 2) return isChanged;
        this.space.remove(part);
        this.ring.grant(part, peer);
        isChanged = true;
      }
    }
    if (isChanged) this.followRing();
    return isChanged;
  }

  /**
   * Whether a peer that leaves for good passes its ranges to us. Workloads may still use addresses
   * of them, and the message that says so may be lost.
   */
  #inherits(entries: readonly RingEntry[]): boolean {
    const before = new Map(this.ring.entries.map((entry) => [entry.token, entry]));
    const { localPeer } = this.#options;
    return entries.some(({ token, peer, version }) => {
      const old = before.get(token);
      if (peer !== localPeer || old?.peer === localPeer) return false;
      return version >= (old?.version ?? 0) + HAND_OVER_INCREMENT;
    });
  }

  /**
   * Of two living hosts that say to own the same addresses, ours is the one that we knew first. A
   * host that has just joined may have heard a liar first: then it follows most of its neighbours.
   * Once it owns addresses, others count on its opinion, so it keeps to that.
   * @returns whether our copy has changed
   */
  #settleDisputes(received: ReceivedRing): boolean {
    const { isHeldBy, noteCopy, isMisled } = this.#modules;
    const { localPeer } = this.#options;
    const ownerFor = (token: number): PeerName => {
      const [ours, theirs] = [this.ring.ownerOf(token), ownerIn(received, token)];
      const isDisputed = ours !== theirs && ours !== localPeer && theirs !== localPeer;
      return isDisputed && isHeldBy(ours, token) && isHeldBy(theirs, token) ? theirs : ours;
    };
    const entries = this.ring.entries.map((entry) => ({ ...entry, peer: ownerFor(entry.token) }));
    const objects = entries.some(({ peer }, i) => peer !== this.ring.entries[i]?.peer);
    noteCopy(received.peer, objects);
    if (!objects || !isMisled()) return false;
    this.ring.install(entries, this.ring.seeds);
    return true;
  }

  /**
   * @param isFirstHand the ring comes from a neighbour that wrote it itself
   * @throws {ProtocolError} of `checkMergeable`; nothing is changed then
   */
  merge(received: ReceivedRing, nowMs: number, isFirstHand = false): MergeOutcome {
    this.#isDisputed = false;
    this.#isOpen = false;
    const { localPeer } = this.#options;
    checkMergeable(this.ring.state, received);
    const isGuest = isFirstHand && !this.ring.hasOwner(localPeer);
    const isCorrected = isGuest && this.#settleDisputes(received);
    const { isHeldBy, outweighs } = this.#modules;
    const support = this.#modules.support(nowMs);
    const credible = received.entries.filter(({ token, peer }) => {
      const owner = this.ring.isEmpty ? peer : this.ring.ownerOf(token);
      if (owner === peer || owner === localPeer || !isHeldBy(owner, token)) return true;
      return outweighs(peer, owner, token, nowMs);
    });
    const theirs = { ...received, entries: credible };
    const { entries, seeds, changed, raised } = mergeRings(localPeer, this.ring.state, theirs, {
      isInUse: (range) => support !== 'few' || this.space.isInUse(range),
      resolve: (conflict) => this.#resolve(conflict, support, nowMs),
      breakTie: (ours, theirs) => {
        if (isHeldBy(theirs.peer, theirs.token)) return 'take';
        return this.#bothHeal(ours.peer, theirs.peer)
          ? byName(ours.peer, theirs.peer)
          : breakTieByFree(ours, theirs);
      },
    });
    this.conflicts.settle(received.peer, nowMs);
    if (this.#isOpen) this.#modules.askOwners(nowMs);
    // A newer word of ours than we know of: our disk was old, or somebody has made it up.
    const isOld = raised && support !== 'most';
    const isDisputed = this.#isDisputed || isOld || this.#inherits(entries);
    if (!changed && !raised) return { isChanged: isCorrected, isDisputed };
    if (entries.length > MAX_RING_ENTRIES) {
      this.#modules.count('ipam-ring-full');
      return { isChanged: false, isDisputed };
    }
    this.ring.install(entries, seeds);
    this.followRing();
    return { isChanged: true, isDisputed };
  }

  /** Writes our free counts into the ring. @returns whether anything changed */
  reportFree(nowMs: number): boolean {
    const isDue = nowMs - this.#reportedAtMs >= this.#options.tuning.freeReportMs;
    if (isDue) this.#reportedAtMs = nowMs;
    return this.ring.reportFree(
      (range) => this.space.countFree(range),
      // Counting takes as long as there are gaps; whether anything is free is seen at once.
      (before, ranges) => isDue || before > 0 !== ranges.some((r) => this.space.hasFree(r)),
    );
  }

  /** The lowest free address within a range that nobody disputes. */
  takeAddress(range: AddressRange): Ipv4 | null {
    for (const part of this.#undisputed(range)) {
      const address = this.space.allocate(part);
      if (address !== null) return address;
    }
    return null;
  }

  /**
   * A part of our free space within a range, for somebody else; null: there is none. The first and
   * the last address of a subnet alone help nobody, so they are not given away.
   */
  donate(range: AddressRange): AddressRange | null {
    // A gift adds up to two tokens, and nobody reads a ring of more than there may be.
    if (this.ring.entries.length > MAX_RING_ENTRIES - 2) return null;
    const isSubnet = sizeOf(range) >= MIN_SUBNET_ADDRESSES;
    const inner = { start: range.start + 1, end: range.end - 1 };
    const parts = this.#undisputed(range);
    const useful = parts.filter((part) => !isSubnet || this.#hasFree(part, inner));
    for (const part of useful) {
      const given =
        sizeOf(part) === 1
          ? this.space.donateAround(part.start as Ipv4, this.#blockSize(), this.#modules.blocked())
          : this.space.donate(part, isSubnet ? inner : part);
      if (given !== null) return given;
    }
    return null;
  }

  /** @returns whether the address was held by the identifier */
  release(ident: string, address: Ipv4): boolean {
    if (!this.owned.remove(ident, address)) return false;
    this.space.free(address);
    return true;
  }

  hold(ident: string, cidr: Cidr, watched: boolean, anycast = false): void {
    this.owned.add(ident, cidr, watched, anycast);
  }

  /** An address found in use: it is held from now on, whoever owns its range. */
  adopt(ident: string, cidr: Cidr, watched: boolean): void {
    const holder = this.owned.holderOf(cidr.address);
    if (holder === ident && watched) this.owned.watch(holder);
    if (holder === ident || (holder !== undefined && ident === ANONYMOUS_IDENT)) return;
    // What is seen counts more than what was stored, which may be older.
    if (holder !== undefined) this.release(holder, cidr.address);
    this.owned.add(ident, cidr, watched);
    if (this.isInUniverse(cidr.address) && !this.space.claim(cidr.address)) {
      this.owned.strand(cidr.address);
    }
  }

  isInUniverse(address: Ipv4): boolean {
    return contains(this.ring.range, address);
  }

  /** What of a range may be handed out, if it is free. */
  #undisputed(range: AddressRange): readonly AddressRange[] {
    const excluded = [...this.conflicts.ranges, ...this.#modules.blocked()];
    return excluded.length === 0 ? [range] : subtract([range], excluded);
  }

  /** A small part of what is free, so that many claims from afar don't empty a small owner. */
  #blockSize(): number {
    const most = this.#options.tuning.claimBlockSize;
    return Math.max(1, Math.min(most, 2 ** Math.floor(Math.log2(this.space.freeCount / 16 + 1))));
  }

  #hasFree(part: AddressRange, inner: AddressRange): boolean {
    const start = Math.max(part.start, inner.start);
    const end = Math.min(part.end, inner.end);
    return start < end && this.space.countFree({ start, end }) > 0;
  }

  #resolve(conflict: RingConflict, support: Support, nowMs: number): Resolution {
    const { ours, theirs } = conflict;
    const { peers, count, warn } = this.#modules;
    if (support === 'most') count('ipam-claims-refused');
    if (support === 'unknown') this.#isOpen = true;
    if (support !== 'few') return support === 'most' ? 'counter' : 'keep';
    this.#isDisputed = true;
    if (this.#bothHeal(ours.peer, theirs.peer)) {
      count('ipam-conflicts-resolved');
      const resolution = this.#options.tuning.resolve(conflict);
      warn('contradicting owners of a range; resolved', {
        range: conflict.text,
        resolution: resolution === 'take' ? 'given up' : 'kept',
        peer: peers.describe(theirs.peer),
      });
      return resolution;
    }
    // An original took the range over while we were away. It would hand out what we hold back:
    // what is in use is asked for at once instead, address by address.
    if (conflict.kind === 'newer') {
      count('ipam-conflicts-resolved');
      warn('a range was taken over by a router of another kind; given up', {
        range: conflict.text,
        peer: peers.describe(theirs.peer),
      });
      return 'take';
    }
    count('ipam-conflicts-quarantined');
    const who = peers.describe(theirs.peer);
    const reason = `${conflict.text}; ${who} is a router of another kind, so it is kept as it is`;
    if (this.conflicts.note(conflict, reason, nowMs)) {
      warn('contradicting owners of a range; nothing is handed out of it', {
        range: conflict.text,
        peer: who,
      });
    }
    return 'keep';
  }

  #bothHeal(a: PeerName, b: PeerName): boolean {
    const { healers } = this.#modules.peers;
    return healers.has(a) && healers.has(b);
  }

  #reportStranded(addresses: readonly Ipv4[]): void {
    this.#modules.count('ipam-ranges-lost-in-use');
    this.#modules.warn('addresses in use lie in a range that another peer has now', {
      addresses: addresses.slice(0, 16).map(formatIpv4).join(' '),
      count: `${addresses.length}`,
    });
  }
}

const byName = (ours: PeerName, theirs: PeerName): Resolution => (theirs < ours ? 'take' : 'keep');
