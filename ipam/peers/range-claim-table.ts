/**
 * Stores what each peer has reported about itself: its range claim (the address ranges that it says
 * it owns) and the addresses that it uses. The table does not judge the reports; see
 * range-claim-checks.ts. Only `RangeHandshakeManager` changes it, and all other code gets a
 * `ClaimView`.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';
import {
  type AddressRange,
  isSameRange,
  rangeSize,
  rangesOverlap,
} from '../space/address-range.ts';
import { RangeSet } from '../space/range-set.ts';
import type { AddressWithOwnerId, RangeClaim, RangeHandshakeMessage } from './message-codec.ts';
import { MIN_DOWNTIME_BEFORE_REMOVAL_MS } from './rmpeer-check.ts';

const MAX_LEGACY_RINGS = 256;
/** Maximum total number of ranges and addresses stored for all peers. */
const MAX_STORED_RANGES = 262_144;
const NO_RANGES = new RangeSet();

/** The state that a peer has reported. `RangeHandshakeMessage` describes most of the fields. */
export interface PeerReport {
  /** The UID of the router process that sent the claim. It changes when that router restarts. */
  readonly uid: bigint;
  /** The version of the claim, or 0 if that process has sent none. Legacy peers never send one. */
  readonly claimVersion: bigint;
  /** The ID of the peer's IPAM ring. It is 0 if the peer has no ring, and null until reported. */
  readonly ringId: bigint | null;
  readonly ownedRanges: RangeSet;
  readonly ringDiscardScore: number;
  readonly universe: AddressRange | null;
  readonly usedAddresses: RangeSet;
  readonly wantedAddresses: readonly AddressRange[];
  readonly duplicateAddresses: readonly AddressWithOwnerId[];
  /** Number of ranges and addresses in the report, counted towards MAX_STORED_RANGES. */
  readonly itemCount: number;
  /** Whether another peer claims part of `ownedRanges`, which may therefore be outdated. */
  readonly isDisputed: boolean;
}

const NO_REPORT: PeerReport = {
  uid: 0n,
  claimVersion: 0n,
  ringId: null,
  ownedRanges: NO_RANGES,
  ringDiscardScore: 0,
  universe: null,
  usedAddresses: NO_RANGES,
  wantedAddresses: [],
  duplicateAddresses: [],
  itemCount: 0,
  isDisputed: false,
};

export type ClaimView = Pick<
  ClaimTable,
  | 'reportOf'
  | 'knownPeers'
  | 'lastConnectMs'
  | 'departedClaims'
  | 'legacyRingIds'
  | 'objections'
  | 'peersWithForeignAddresses'
  | 'blockedRanges'
>;

/** The last claim of a member that disconnected. `ownedRanges` is null if it never sent a claim. */
interface DepartedClaim {
  readonly ownedRanges: RangeSet | null;
  readonly departedAtMs: number;
}

export class ClaimTable {
  readonly #universe: AddressRange;
  /** Holds at most one entry per peer that has a `PeerHandshake`, as does #objections. */
  readonly #reports = new Map<PeerName, PeerReport>();
  readonly #objections = new Map<PeerName, boolean>();
  /** Holds at most MAX_PEERS entries. */
  readonly #departedClaims = new Map<PeerName, DepartedClaim>();
  /** Holds at most MAX_LEGACY_RINGS entries. */
  readonly #legacyRingIds = new Set<bigint>();
  #knownPeers: ReadonlySet<PeerName> = new Set();
  #lastConnectMs = Number.NEGATIVE_INFINITY;

  // The following fields are derived from #reports, to avoid scanning it for every message.
  readonly #peersWithForeignAddresses = new Set<PeerName>();
  readonly #peerCountByRingId = new Map<bigint, number>();
  #totalItemCount = 0;
  #blockedRanges: readonly AddressRange[] | null = null;

  /** @param universe The local allocation range. */
  constructor(universe: AddressRange) {
    this.#universe = universe;
  }

  /** Returns a peer's latest report, which is empty if the peer has sent nothing. */
  reportOf(peer: PeerName): PeerReport {
    return this.#reports.get(peer) ?? NO_REPORT;
  }

  /** The peers in the topology at the last update, including the local peer. */
  get knownPeers(): ReadonlySet<PeerName> {
    return this.#knownPeers;
  }

  /** The time at which a peer last connected. */
  get lastConnectMs(): number {
    return this.#lastConnectMs;
  }

  /** The claims of the members that disconnected so recently that they may be restarting. */
  get departedClaims(): ReadonlyMap<PeerName, DepartedClaim> {
    return this.#departedClaims;
  }

  /** The IDs of the IPAM rings that legacy peers have been seen using. */
  get legacyRingIds(): ReadonlySet<bigint> {
    return this.#legacyRingIds;
  }

  /**
   * Whether each neighbour's IPAM ring names another owner than the local ring for an address that
   * two peers claim. A neighbour has no entry until its ring has been compared.
   */
  get objections(): ReadonlyMap<PeerName, boolean> {
    return this.#objections;
  }

  /**
   * The peers that report a possible address conflict: they use addresses outside their own ranges,
   * have duplicate addresses, or have a different allocation range.
   */
  get peersWithForeignAddresses(): ReadonlySet<PeerName> {
    return this.#peersWithForeignAddresses;
  }

  /**
   * Ranges that this peer must not allocate from: the addresses that other peers are using, and any
   * smaller allocation range that overlaps the local one, which is left to the peers that use it.
   */
  get blockedRanges(): readonly AddressRange[] {
    const local = this.#universe;
    this.#blockedRanges ??= RangeSet.of(
      [...this.#peersWithForeignAddresses].flatMap((peer) => {
        const { usedAddresses, universe } = this.reportOf(peer);
        const isSmaller =
          universe !== null &&
          rangesOverlap(universe, local) &&
          rangeSize(universe) < rangeSize(local);
        return isSmaller
          ? [...usedAddresses.within(local), universe]
          : [...usedAddresses.within(local)];
      }),
    ).ranges;
    return this.#blockedRanges;
  }

  /** Returns whether any peer has reported an IPAM ring other than `ring`. */
  hasRingOtherThan(ring: bigint): boolean {
    return this.#peerCountByRingId.size > (this.#peerCountByRingId.has(ring) ? 1 : 0);
  }

  /** Replaces `knownPeers`, and keeps the claims of the members that have left it. */
  updateTopology(
    known: ReadonlySet<PeerName>,
    isMember: (peer: PeerName) => boolean,
    nowMs: number,
  ): void {
    for (const [peer, { departedAtMs: atMs }] of this.#departedClaims) {
      const isOver = nowMs - atMs >= MIN_DOWNTIME_BEFORE_REMOVAL_MS || !isMember(peer);
      if (isOver) this.#departedClaims.delete(peer);
    }
    for (const peer of this.#knownPeers) {
      if (known.has(peer) || !isMember(peer)) continue;
      const report = this.reportOf(peer);
      const ownedRanges =
        report.ringId === null
          ? (this.#departedClaims.get(peer)?.ownedRanges ?? null)
          : report.ownedRanges;
      this.#departedClaims.set(peer, { ownedRanges, departedAtMs: nowMs });
    }
    this.#knownPeers = known;
  }

  noteConnect(nowMs: number): void {
    this.#lastConnectMs = nowMs;
  }

  /** Records a peer's new router process, whose claim versions start again. */
  noteRestart(peer: PeerName, uid: bigint): void {
    this.#update(peer, { uid, claimVersion: 0n });
  }

  /**
   * Stores a range claim. Returns false without storing it if that would exceed MAX_STORED_RANGES.
   * @param usageSize Number of other ranges and addresses that are stored for the peer.
   */
  storeClaim(
    peer: PeerName,
    { version: claimVersion, ring: ringId, owns }: RangeClaim,
    usageSize: number,
  ): boolean {
    const ranges = RangeSet.of(owns);
    const itemCount = ranges.ranges.length + usageSize;
    if (this.#totalItemCount - this.reportOf(peer).itemCount + itemCount > MAX_STORED_RANGES)
      return false;
    this.#update(peer, { claimVersion, ringId, ownedRanges: ranges, itemCount });
    return true;
  }

  /** Stores the rest of a handshake message, after `storeClaim` has accepted its claim. */
  storeUsage(peer: PeerName, message: RangeHandshakeMessage): void {
    const usedAddresses = message.uses.length === 0 ? NO_RANGES : RangeSet.of(message.uses);
    this.#update(peer, {
      ringDiscardScore: message.readiness,
      universe: message.universe,
      usedAddresses,
      wantedAddresses: message.wanted,
      duplicateAddresses: message.shared,
      isDisputed: false,
    });
    this.#indexForeignAddresses(peer);
  }

  /** Stores the ring ID (0 for no ring) and the allocation range from a legacy peer's gossip. */
  storeLegacyState(peer: PeerName, ringId: bigint, universe: AddressRange | null): void {
    this.#update(peer, { ringId, universe });
    this.#indexForeignAddresses(peer);
  }

  addLegacyRing(ring: bigint): void {
    if (this.#legacyRingIds.size < MAX_LEGACY_RINGS) this.#legacyRingIds.add(ring);
  }

  markDisputed(peer: PeerName): void {
    this.#update(peer, { isDisputed: true });
  }

  setObjection(neighbour: PeerName, objects: boolean): void {
    this.#objections.set(neighbour, objects);
  }

  clearObjections(): void {
    this.#objections.clear();
  }

  forget(peer: PeerName): void {
    this.#update(peer, NO_REPORT);
    this.#indexForeignAddresses(peer);
    this.#reports.delete(peer);
    this.#objections.delete(peer);
  }

  #update(peer: PeerName, change: Partial<PeerReport>): void {
    const before = this.reportOf(peer);
    const after = { ...before, ...change };
    this.#reports.set(peer, after);
    this.#totalItemCount += after.itemCount - before.itemCount;
    this.#countRing(before.ringId, -1);
    this.#countRing(after.ringId, 1);
  }

  #countRing(ring: bigint | null, change: number): void {
    if (ring === null || ring === 0n) return;
    const peers = (this.#peerCountByRingId.get(ring) ?? 0) + change;
    if (peers === 0) this.#peerCountByRingId.delete(ring);
    else this.#peerCountByRingId.set(ring, peers);
  }

  #indexForeignAddresses(peer: PeerName): void {
    const { usedAddresses, duplicateAddresses, universe } = this.reportOf(peer);
    const isOtherRange = universe !== null && !isSameRange(universe, this.#universe);
    if (usedAddresses.size > 0 || duplicateAddresses.length > 0 || isOtherRange) {
      this.#peersWithForeignAddresses.add(peer);
      this.#blockedRanges = null;
    } else if (this.#peersWithForeignAddresses.delete(peer)) this.#blockedRanges = null;
  }
}
