/**
 * Stores what each peer has reported about itself: its range claim (the address ranges that it says
 * it owns) and the addresses that it uses. The table does not judge the reports; see
 * range-claim-checks.ts. Only `RangeHandshakeManager` changes it, and all other code gets a
 * `ClaimView`.
 */
import type { PeerName } from '../../core/peer-name.js';
import {
  type AddressRange,
  isSameRange,
  rangeSize,
  rangesOverlap,
} from '../space/address-range.js';
import { RangeSet } from '../space/range-set.js';
import type { AddressWithOwnerId, RangeClaim, RangeHandshakeMessage } from './message-codec.js';
import { MIN_DOWNTIME_BEFORE_REMOVAL_MS } from './rmpeer-check.js';

const MAX_LEGACY_RINGS = 256;
/** Maximum total number of ranges and addresses stored for all peers. */
const MAX_STORED_RANGES = 262_144;
const NO_RANGES = new RangeSet();

/** The state that a peer has reported. `RangeHandshakeMessage` describes most of the fields. */
export interface PeerReport {
  /** The UID of the router process that sent the claim. It changes when that router restarts. */
  readonly uid: bigint;
  /** The version of the claim, or 0 if that process has sent none. Legacy peers never send one. */
  readonly version: bigint;
  /** The ID of the peer's IPAM ring. It is 0 if the peer has no ring, and null until reported. */
  readonly ring: bigint | null;
  readonly owns: RangeSet;
  readonly readiness: number;
  readonly universe: AddressRange | null;
  readonly uses: RangeSet;
  readonly wanted: readonly AddressRange[];
  readonly shared: readonly AddressWithOwnerId[];
  /** Number of ranges and addresses in the report, counted towards MAX_STORED_RANGES. */
  readonly size: number;
  /** Whether another peer claims part of `owns`, which may therefore be outdated. */
  readonly isDisputed: boolean;
}

const NO_REPORT: PeerReport = {
  uid: 0n,
  version: 0n,
  ring: null,
  owns: NO_RANGES,
  readiness: 0,
  universe: null,
  uses: NO_RANGES,
  wanted: [],
  shared: [],
  size: 0,
  isDisputed: false,
};

export type ClaimView = Pick<
  ClaimTable,
  | 'of'
  | 'known'
  | 'lastConnectMs'
  | 'departed'
  | 'legacyRings'
  | 'objections'
  | 'withForeignAddresses'
  | 'blocked'
>;

/** The last claim of a member that disconnected. `owns` is null if it never sent a claim. */
interface DepartedClaim {
  readonly owns: RangeSet | null;
  readonly atMs: number;
}

export class ClaimTable {
  readonly #universe: AddressRange;
  /** Holds at most one entry per peer that has a `PeerHandshake`, as does #objections. */
  readonly #reports = new Map<PeerName, PeerReport>();
  readonly #objections = new Map<PeerName, boolean>();
  /** Holds at most MAX_PEERS entries. */
  readonly #departed = new Map<PeerName, DepartedClaim>();
  /** Holds at most MAX_LEGACY_RINGS entries. */
  readonly #legacyRings = new Set<bigint>();
  #known: ReadonlySet<PeerName> = new Set();
  #lastConnectMs = Number.NEGATIVE_INFINITY;

  // The following fields are derived from #reports, to avoid scanning it for every message.
  readonly #withForeignAddresses = new Set<PeerName>();
  readonly #peersByRing = new Map<bigint, number>();
  #totalSize = 0;
  #blocked: readonly AddressRange[] | null = null;

  /** @param universe The local allocation range. */
  constructor(universe: AddressRange) {
    this.#universe = universe;
  }

  /** Returns a peer's latest report, which is empty if the peer has sent nothing. */
  of(peer: PeerName): PeerReport {
    return this.#reports.get(peer) ?? NO_REPORT;
  }

  /** The peers in the topology at the last update, including the local peer. */
  get known(): ReadonlySet<PeerName> {
    return this.#known;
  }

  /** The time at which a peer last connected. */
  get lastConnectMs(): number {
    return this.#lastConnectMs;
  }

  /** The claims of the members that disconnected so recently that they may be restarting. */
  get departed(): ReadonlyMap<PeerName, DepartedClaim> {
    return this.#departed;
  }

  /** The IDs of the IPAM rings that legacy peers have been seen using. */
  get legacyRings(): ReadonlySet<bigint> {
    return this.#legacyRings;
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
  get withForeignAddresses(): ReadonlySet<PeerName> {
    return this.#withForeignAddresses;
  }

  /**
   * Ranges that this peer must not allocate from: the addresses that other peers are using, and any
   * smaller allocation range that overlaps the local one, which is left to the peers that use it.
   */
  get blocked(): readonly AddressRange[] {
    const local = this.#universe;
    this.#blocked ??= RangeSet.of(
      [...this.#withForeignAddresses].flatMap((peer) => {
        const { uses, universe } = this.of(peer);
        const isSmaller =
          universe !== null &&
          rangesOverlap(universe, local) &&
          rangeSize(universe) < rangeSize(local);
        return isSmaller ? [...uses.within(local), universe] : [...uses.within(local)];
      }),
    ).ranges;
    return this.#blocked;
  }

  /** Returns whether any peer has reported an IPAM ring other than `ring`. */
  hasRingOtherThan(ring: bigint): boolean {
    return this.#peersByRing.size > (this.#peersByRing.has(ring) ? 1 : 0);
  }

  /** Replaces `known`, and keeps the claims of the members that have left it. */
  updateTopology(
    known: ReadonlySet<PeerName>,
    isMember: (peer: PeerName) => boolean,
    nowMs: number,
  ): void {
    for (const [peer, { atMs }] of this.#departed) {
      const isOver = nowMs - atMs >= MIN_DOWNTIME_BEFORE_REMOVAL_MS || !isMember(peer);
      if (isOver) this.#departed.delete(peer);
    }
    for (const peer of this.#known) {
      if (known.has(peer) || !isMember(peer)) continue;
      const report = this.of(peer);
      const owns = report.ring === null ? (this.#departed.get(peer)?.owns ?? null) : report.owns;
      this.#departed.set(peer, { owns, atMs: nowMs });
    }
    this.#known = known;
  }

  noteConnect(nowMs: number): void {
    this.#lastConnectMs = nowMs;
  }

  /** Records a peer's new router process, whose claim versions start again. */
  noteRestart(peer: PeerName, uid: bigint): void {
    this.#update(peer, { uid, version: 0n });
  }

  /**
   * Stores a range claim. Returns false without storing it if that would exceed MAX_STORED_RANGES.
   * @param usageSize Number of other ranges and addresses that are stored for the peer.
   */
  storeClaim(peer: PeerName, { version, ring, owns }: RangeClaim, usageSize: number): boolean {
    const ranges = RangeSet.of(owns);
    const size = ranges.ranges.length + usageSize;
    if (this.#totalSize - this.of(peer).size + size > MAX_STORED_RANGES) return false;
    this.#update(peer, { version, ring, owns: ranges, size });
    return true;
  }

  /** Stores the rest of a handshake message, after `storeClaim` has accepted its claim. */
  storeUsage(peer: PeerName, message: RangeHandshakeMessage): void {
    const { readiness, universe, wanted, shared } = message;
    const uses = message.uses.length === 0 ? NO_RANGES : RangeSet.of(message.uses);
    this.#update(peer, { readiness, universe, uses, wanted, shared, isDisputed: false });
    this.#indexForeignAddresses(peer);
  }

  /** Stores the ring ID (0 for no ring) and the allocation range from a legacy peer's gossip. */
  storeLegacyState(peer: PeerName, ring: bigint, universe: AddressRange | null): void {
    this.#update(peer, { ring, universe });
    this.#indexForeignAddresses(peer);
  }

  addLegacyRing(ring: bigint): void {
    if (this.#legacyRings.size < MAX_LEGACY_RINGS) this.#legacyRings.add(ring);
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
    const before = this.of(peer);
    const after = { ...before, ...change };
    this.#reports.set(peer, after);
    this.#totalSize += after.size - before.size;
    this.#countRing(before.ring, -1);
    this.#countRing(after.ring, 1);
  }

  #countRing(ring: bigint | null, change: number): void {
    if (ring === null || ring === 0n) return;
    const peers = (this.#peersByRing.get(ring) ?? 0) + change;
    if (peers === 0) this.#peersByRing.delete(ring);
    else this.#peersByRing.set(ring, peers);
  }

  #indexForeignAddresses(peer: PeerName): void {
    const { uses, shared, universe } = this.of(peer);
    const isOtherRange = universe !== null && !isSameRange(universe, this.#universe);
    if (uses.size > 0 || shared.length > 0 || isOtherRange) {
      this.#withForeignAddresses.add(peer);
      this.#blocked = null;
    } else if (this.#withForeignAddresses.delete(peer)) this.#blocked = null;
  }
}
