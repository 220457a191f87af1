/**
 * Stores and evaluates range claims. A range claim is a peer's announcement of the address ranges
 * that it owns. This file decides who owns a range that two peers claim, and whether other peers
 * agree with this peer's claim. It also chooses which IPAM ring to keep if there are several.
 * range-handshake.ts sends and receives the messages.
 */
import { MAX_PEERS } from '../../core/limits.js';
import type { PeerName } from '../../core/peer-name.js';
import { chooseIpamRingToKeep } from '../ring/choose-ring.js';
import { type AddressRange, isSameRange, rangeContains } from '../space/range.js';
import { RangeSet } from '../space/range-set.js';
import { subtractRanges } from '../space/space.js';
import type { AddressWithOwnerId, RangeClaim, RangeHandshakeMessage } from './codec.js';
import { MIN_DOWNTIME_BEFORE_REMOVAL_MS } from './rmpeer-check.js';

/**
 * How long to wait for a peer's first IPAM message. A peer never sends one if it has IPAM disabled,
 * or if it is a legacy peer without a ring.
 */
export const FIRST_IPAM_MESSAGE_TIMEOUT_MS = 5_000;
/**
 * How long to wait for more peers to reconnect after one peer has connected, because peers tend to
 * reconnect together when a network partition ends. During this period, unreachable peers still
 * count towards the quorum in votes on who owns an address range.
 */
const GATHERING_MS = 500;
/**
 * Maximum number of distinct IPAM rings that this peer remembers as being used by Weave Net 2
 * peers.
 */
const MAX_RINGS = 256;
/** Maximum total number of ranges and addresses stored for all peers. */
const MAX_STORED_RANGES = 262_144;
const NOTHING = new RangeSet();

/** The part of the local allocator state that is sent to peers in handshakes. */
export interface LocalRangeState {
  /** The ID of this peer's IPAM ring, or 0 if it has no ring yet. */
  readonly ring: bigint;
  readonly universe: AddressRange;
  readonly owns: readonly AddressRange[];
  /** Addresses that are in use on this host but are outside the ranges that it owns. */
  readonly strays: readonly AddressRange[];
  /**
   * A score for how willing this peer is to discard its IPAM ring and adopt another peer's ring. A
   * higher score means more willing. See choose-ring.ts.
   */
  readonly readiness: number;
}

export interface PeerRangeClaimsDeps {
  /** Returns the UID of the peer's current router process, or 0 if it is unknown. */
  readonly uidOf: (peer: PeerName) => bigint;
  readonly localState: () => LocalRangeState;
  /** Returns the peers that own ranges in the local IPAM ring. */
  readonly owners: () => ReadonlySet<PeerName>;
  /** Returns whether the peer owns all of these ranges according to the local IPAM ring. */
  readonly isOwner: (peer: PeerName, ranges: readonly AddressRange[]) => boolean;
  readonly isV3Peer: (peer: PeerName) => boolean;
  /** Returns whether the peer has a host key and has not been removed from the network. */
  readonly isMember: (peer: PeerName) => boolean;
  /** Returns whether the mesh accepts Weave Net 2 peers. */
  readonly admitsLegacyPeers: () => boolean;
  /**
   * Returns whether the local peer may confirm that `peer` owns its address ranges. Returns false
   * while the local peer is taking over those ranges, or has agreed that another peer may take them
   * over.
   */
  readonly mayConfirm: (peer: PeerName) => boolean;
}

/** The state that a peer has reported about itself. */
interface ReportedState {
  /**
   * The UID of the remote router process that last announced its address ranges. The UID changes
   * when that router restarts.
   */
  uid: bigint;
  version: bigint;
  /**
   * The ID of the IPAM ring that the peer uses. It is 0 if the peer has no ring, and null if the
   * peer has not reported it yet.
   */
  ring: bigint | null;
  readiness: number;
  universe: AddressRange | null;
  owns: RangeSet;
  uses: RangeSet;
  wanted: readonly AddressRange[];
  shared: readonly AddressWithOwnerId[];
  /** Number of ranges and addresses stored for this peer, counted towards MAX_STORED_RANGES. */
  told: number;
  /**
   * Whether this neighbour's IPAM ring disagrees with the local ring about the owner of a disputed
   * address range. Null if the two rings have not been compared yet.
   */
  objects: boolean | null;
}

/** The progress of the handshake with a peer. */
interface HandshakeProgress {
  /**
   * The `epoch` field of the peer's latest handshake message, or 0 if it has sent none. This value
   * is echoed back to confirm the peer's address ranges.
   */
  epoch: bigint;
  /**
   * The sequence number of the first handshake message that asked the remote peer to confirm the
   * local peer's current address ranges. Null if no such message has been sent yet.
   */
  asked: bigint | null;
  /**
   * Whether the remote peer agrees that the local peer owns the address ranges that it announced.
   * Null if the remote peer has not replied yet.
   */
  vote: boolean | null;
  confirmed: boolean;
  /**
   * Whether the local peer refused, in its last handshake message, to confirm the remote peer's
   * address ranges.
   */
  isRefused: boolean;
  /**
   * The sequence numbers of the last message sent to the peer (`sent`), the last message received
   * from it (`received`), and the last message that it acknowledged (`answered`).
   */
  sent: bigint;
  received: bigint;
  answered: bigint;
  /** The version of the local list of owned address ranges that was last sent to the peer. */
  sentVersion: bigint;
  /**
   * A summary of the contents of the last handshake message sent to the peer. It is used to avoid
   * sending the same contents twice in quick succession.
   */
  summary: string;
}

interface HandshakeTimers {
  /**
   * The time at which the local peer began waiting for the remote peer's confirmation. It is
   * Infinity while the request is still queued, so that a peer cannot time out before it is asked.
   */
  sinceMs: number;
  heardMs: number;
  saidMs: number;
  repeatAtMs: number;
  pauseMs: number;
  /** Whether the wait for the peer's reply has timed out. */
  isSilent: boolean;
}

/** Range transfers in progress between the local peer and a remote peer. */
interface RangeTransfers {
  /**
   * The last range transferred to the peer, or null once the peer has acknowledged the transfer.
   */
  transfer: AddressRange | null;
  /** The last range received from the peer, to be acknowledged in the next message. */
  accepted: AddressRange | null;
  /** Whether another peer claims part of this peer's stored range claim, which may be outdated. */
  isClaimDisputed: boolean;
  /**
   * The ranges that the peer has received since its last range claim, and the time until which each
   * is protected. Holds at most MAX_UNCLAIMED_RANGES entries.
   */
  unclaimed: readonly { readonly range: AddressRange; readonly untilMs: number }[];
}

export interface PeerHandshakeState
  extends ReportedState,
    HandshakeProgress,
    HandshakeTimers,
    RangeTransfers {}

/**
 * The result of asking the other range owners whether this peer owns the address ranges that it
 * claims:
 * - `most`: a majority agree.
 * - `few`: at least half disagree, or there are no other voters.
 * - `unknown`: too few have replied to decide.
 */
export type OwnershipVoteResult = 'most' | 'few' | 'unknown';

export type TransferPredicate = (owner: PeerName, recipient: PeerName, address: number) => boolean;

/**
 * How long a peer's new range is protected before the peer has claimed it. Peers send a changed
 * range claim within five seconds.
 */
const CLAIM_GRACE_MS = 15_000;
const MAX_UNCLAIMED_RANGES = 8;

export class PeerRangeClaims {
  readonly #localPeer: PeerName;
  readonly #deps: PeerRangeClaimsDeps;
  /**
   * The handshake state of each peer. Holds one entry per peer in the topology, plus up to
   * MAX_PEERS other peers that sent a message recently.
   */
  readonly #all = new Map<PeerName, PeerHandshakeState>();
  readonly #withForeignAddresses = new Map<PeerName, PeerHandshakeState>();
  /** The number of peers in #all that use each IPAM ring. */
  readonly #ringUsers = new Map<bigint, number>();
  /**
   * Total number of ranges and addresses stored for all peers. It never exceeds MAX_STORED_RANGES.
   */
  #storedCount = 0;
  /** The peers in the topology at the last update. */
  #known: ReadonlySet<PeerName> = new Set();
  /** Time at which a peer last connected. */
  #lastConnectMs = Number.NEGATIVE_INFINITY;
  /**
   * The address ranges that each recently disconnected member last claimed to own. `owns` is null
   * if the member never announced its ranges. It is then assumed to own the ranges that the local
   * IPAM ring lists for it. Holds at most MAX_PEERS entries.
   */
  readonly #lastClaims = new Map<PeerName, { owns: RangeSet | null; atMs: number }>();
  /**
   * The IDs of the IPAM rings that Weave Net 2 peers are known to use. Holds at most MAX_RINGS
   * entries.
   */
  readonly #legacyRings = new Set<bigint>();
  #localClaim: RangeClaim = { uid: 0n, version: 0n, ring: 0n, owns: [] };
  /**
   * The last sequence number sent to any peer. All peers share one counter. A per-peer counter
   * would restart when the peer's state is dropped, and the peer would then discard new messages as
   * stale.
   */
  #sequence = 0n;
  /**
   * The value of the handshake sequence counter when this peer last gained addresses. A
   * confirmation only covers the new addresses if it replies to a message with a higher sequence
   * number.
   */
  #grownAt = 0n;
  /**
   * A counter that is incremented whenever the set of addresses in use on other peers may have
   * changed. It is used to invalidate caches.
   */
  revision = 0;

  constructor(localPeer: PeerName, deps: PeerRangeClaimsDeps) {
    this.#localPeer = localPeer;
    this.#deps = deps;
  }

  get all(): ReadonlyMap<PeerName, PeerHandshakeState> {
    return this.#all;
  }

  /**
   * The peers that report a possible address conflict: they use addresses outside their own ranges,
   * have duplicate addresses, or have a different allocation range. These peers are indexed
   * separately to avoid scanning all peers for every message.
   */
  get withForeignAddresses(): ReadonlyMap<PeerName, PeerHandshakeState> {
    return this.#withForeignAddresses;
  }

  /** Whether any peer has reported an IPAM ring other than the local one. */
  get hasOtherRings(): boolean {
    return this.#ringUsers.size > (this.#ringUsers.has(this.#deps.localState().ring) ? 1 : 0);
  }

  get known(): ReadonlySet<PeerName> {
    return this.#known;
  }

  get(peer: PeerName): PeerHandshakeState | undefined {
    return this.#all.get(peer);
  }

  /**
   * This peer's announcement of the address ranges that it owns. Its version is incremented
   * whenever its contents change.
   */
  get localClaim(): RangeClaim {
    const { localState, uidOf } = this.#deps;
    const { ring, owns } = localState();
    const uid = uidOf(this.#localPeer);
    const before = this.#localClaim;
    const isKept = before.uid === uid && before.ring === ring && isSameList(before.owns, owns);
    if (isKept) return before;
    if (subtractRanges(owns, before.owns).length > 0) this.#grownAt = this.#sequence;
    this.#localClaim = { uid, version: before.version + 1n, ring, owns };
    return this.#localClaim;
  }

  takeNumber(): bigint {
    return ++this.#sequence;
  }

  add(peer: PeerName, nowMs: number): PeerHandshakeState {
    const peerState: PeerHandshakeState = {
      uid: 0n,
      version: 0n,
      ring: null,
      readiness: 0,
      universe: null,
      owns: NOTHING,
      uses: NOTHING,
      wanted: [],
      shared: [],
      told: 0,
      objects: null,
      epoch: 0n,
      asked: null,
      vote: null,
      confirmed: false,
      isRefused: false,
      sent: 0n,
      received: 0n,
      answered: 0n,
      sentVersion: 0n,
      summary: '',
      sinceMs: nowMs,
      heardMs: Number.NEGATIVE_INFINITY,
      saidMs: Number.NEGATIVE_INFINITY,
      repeatAtMs: nowMs,
      pauseMs: 0,
      isSilent: false,
      transfer: null,
      accepted: null,
      isClaimDisputed: false,
      unclaimed: [],
    };
    this.#all.set(peer, peerState);
    this.#lastConnectMs = nowMs;
    return peerState;
  }

  forget(peer: PeerName): void {
    const peerState = this.#all.get(peer);
    if (peerState === undefined) return;
    this.#storedCount -= peerState.told;
    this.#setRing(peerState, null);
    this.#all.delete(peer);
    if (this.#withForeignAddresses.delete(peer)) this.revision++;
  }

  #setRing(peerState: PeerHandshakeState, ring: bigint | null): void {
    this.#countRingUsers(peerState.ring, -1);
    this.#countRingUsers(ring, 1);
    peerState.ring = ring;
  }

  #countRingUsers(ring: bigint | null, change: number): void {
    if (ring === null || ring === 0n) return;
    const users = (this.#ringUsers.get(ring) ?? 0) + change;
    if (users === 0) this.#ringUsers.delete(ring);
    else this.#ringUsers.set(ring, users);
  }

  #indexForeignAddresses(peer: PeerName, peerState: PeerHandshakeState): void {
    const { uses, shared, universe } = peerState;
    const isOtherRange =
      universe !== null && !isSameRange(universe, this.#deps.localState().universe);
    if (uses.size > 0 || shared.length > 0 || isOtherRange) {
      this.#withForeignAddresses.set(peer, peerState);
      this.revision++;
    } else if (this.#withForeignAddresses.delete(peer)) this.revision++;
  }

  /**
   * Updates the per-peer state after a topology change. `known` is the set of peers now in the
   * topology.
   */
  updateTopology(known: ReadonlySet<PeerName>, nowMs: number): void {
    const before = this.#known;
    this.#known = known;
    this.#keepLastClaims(before, nowMs);
    for (const peer of known) {
      if (before.has(peer) || peer === this.#localPeer) continue;
      this.#lastConnectMs = nowMs;
      const peerState = this.#all.get(peer);
      if (peerState !== undefined) peerState.vote = null;
    }
  }

  #keepLastClaims(before: ReadonlySet<PeerName>, nowMs: number): void {
    for (const [peer, { atMs }] of this.#lastClaims) {
      const isOver = nowMs - atMs >= MIN_DOWNTIME_BEFORE_REMOVAL_MS || !this.#deps.isMember(peer);
      if (isOver) this.#lastClaims.delete(peer);
    }
    for (const peer of before) {
      const peerState = this.#all.get(peer);
      if (peerState === undefined || this.#known.has(peer) || !this.#deps.isMember(peer)) continue;
      const hasClaim = peerState.ring !== null;
      const owns = hasClaim ? peerState.owns : (this.#lastClaims.get(peer)?.owns ?? null);
      this.#lastClaims.set(peer, { owns, atMs: nowMs });
    }
  }

  /**
   * Returns whether a peer's announcement of its address ranges can be stored. Returns false if it
   * was sent before the peer's router last restarted, or if too many peers are already tracked.
   */
  acceptsClaim(from: PeerName, { uid }: RangeClaim): boolean {
    const present = this.#deps.uidOf(from);
    return (
      (present === 0n || present === uid) && (this.#all.has(from) || this.#all.size < MAX_PEERS)
    );
  }

  /**
   * Stores the address ranges that a peer claims to own. Returns false without storing them if the
   * total for all peers would exceed MAX_STORED_RANGES.
   * @param others Number of other ranges and addresses in the same message, which also count
   *   towards that limit.
   */
  storeClaim(
    peerState: PeerHandshakeState,
    { version, ring, owns }: RangeClaim,
    others: number,
  ): boolean {
    const ranges = RangeSet.of(owns);
    const told = ranges.ranges.length + others;
    if (this.#storedCount - peerState.told + told > MAX_STORED_RANGES) return false;
    this.#storedCount += told - peerState.told;
    if (version !== peerState.version) peerState.unclaimed = [];
    Object.assign(peerState, { told, version, owns: ranges });
    this.#setRing(peerState, ring);
    if (!this.isConsistent(peerState)) peerState.vote = false;
    return true;
  }

  /**
   * Stores the following fields of a peer's handshake message: the addresses that the peer uses or
   * wants, its allocation range, and its willingness to switch to another IPAM ring.
   */
  learnUse(peer: PeerName, peerState: PeerHandshakeState, message: RangeHandshakeMessage): void {
    peerState.readiness = message.readiness;
    peerState.universe = message.universe;
    peerState.uses = message.uses.length === 0 ? NOTHING : RangeSet.of(message.uses);
    peerState.wanted = message.wanted;
    peerState.shared = message.shared;
    this.#indexForeignAddresses(peer, peerState);
  }

  /**
   * Stores the IPAM ring ID and allocation range from a legacy peer's gossip. `ring` is 0 if the
   * peer has no ring.
   */
  storeLegacyState(from: PeerName, ring: bigint, universe: AddressRange | null): void {
    const peerState = this.#all.get(from) as PeerHandshakeState;
    this.#setRing(peerState, ring);
    peerState.universe = universe;
    const isNew =
      ring !== 0n && this.#countsForRingChoice(from) && this.#legacyRings.size < MAX_RINGS;
    if (isNew) this.#legacyRings.add(ring);
    this.#indexForeignAddresses(from, peerState);
  }

  /**
   * Checks the address ranges that a remote peer claims against those that the local peer owns.
   * Returns false if the ranges overlap. Also returns false if the two peers have the same
   * allocation range but different IPAM rings.
   */
  isConsistent(peerState: PeerHandshakeState): boolean {
    const { ring, universe, owns } = this.#deps.localState();
    if (peerState.ring === 0n || ring === 0n) return true;
    if (peerState.universe !== null && !isSameRange(peerState.universe, universe)) return true;
    if (peerState.ring !== ring) return false;
    return owns.every((range) => peerState.owns.countWithin(range) === 0);
  }

  /**
   * Checks the address ranges that a peer claims against the local IPAM ring. Returns false if the
   * ring assigns any of them to another peer. This detects a peer that was restored from an old
   * backup, even if the real owner is unreachable.
   */
  agrees(peer: PeerName, { ring, owns }: PeerHandshakeState): boolean {
    const isSameRing = ring !== 0n && ring === this.#deps.localState().ring;
    return !isSameRing || this.#deps.isOwner(peer, owns.ranges);
  }

  /**
   * Returns the value for the `confirms` field of a handshake message. That value is the remote
   * peer's epoch if the local peer agrees with the address ranges that the remote peer claims, and
   * 0 otherwise. By agreeing, the local peer promises not to allocate from those ranges.
   */
  confirms(peer: PeerName, peerState: PeerHandshakeState): bigint {
    const isClaimValid = this.isConsistent(peerState) && this.agrees(peer, peerState);
    return isClaimValid && this.#deps.mayConfirm(peer) ? peerState.epoch : 0n;
  }

  /**
   * Returns whether to request the peer's IPAM ring. The ring is needed if it may be newer than the
   * local copy, or if it should replace the local ring.
   */
  wantsRing(peer: PeerName, peerState: PeerHandshakeState, nowMs: number): boolean {
    const { ring, universe } = this.#deps.localState();
    if (peerState.ring === null || peerState.ring === 0n) return false;
    if (peerState.universe !== null && !isSameRange(peerState.universe, universe)) return false;
    if (peerState.ring === ring)
      return !this.isConsistent(peerState) || !this.agrees(peer, peerState);
    return peerState.ring === this.preferredRing(nowMs);
  }

  /**
   * Returns whether the peer itself claims to own the address. The result can only be true for a
   * peer that is connected, or that disconnected so recently that it may be restarting. If such a
   * peer has not announced its ranges yet, it is assumed to claim the address.
   */
  isHeldBy(peer: PeerName, address: number): boolean {
    if (!this.#deps.mayConfirm(peer)) return false;
    const peerState = this.#all.get(peer);
    if (peerState === undefined || !this.#known.has(peer)) {
      const last = this.#lastClaims.get(peer);
      return last !== undefined && (last.owns?.has(address) ?? true);
    }
    return peerState.ring === null || peerState.owns.has(address);
  }

  /**
   * Records that a transfer was rejected because of its owner's stored range claim. If the
   * recipient claims the address too, the owner's newer claim may have been lost, so it is
   * requested again.
   */
  noteRejectedTransfer(owner: PeerName, recipient: PeerName, address: number): void {
    const peerState = this.#all.get(owner);
    if (peerState && this.#all.get(recipient)?.owns.has(address)) peerState.isClaimDisputed = true;
  }

  /**
   * Protects an address range that a peer has just received from forged transfers. The protection
   * ends when the peer announces its updated list of ranges, or after a timeout.
   */
  noteAssigned(peer: PeerName, range: AddressRange, nowMs: number): void {
    const peerState = this.#all.get(peer);
    // Legacy peers never send a range claim, so their version stays zero.
    if (peerState === undefined || peerState.version === 0n) return;
    if (peerState.owns.has(range.start)) return;
    // Only the donor can be sure that the stored claim predates the transfer, so it waits longer.
    const isDonor = peerState.transfer?.start === range.start;
    const untilMs = nowMs + (isDonor ? MIN_DOWNTIME_BEFORE_REMOVAL_MS : CLAIM_GRACE_MS);
    peerState.unclaimed = [...peerState.unclaimed, { range, untilMs }].slice(-MAX_UNCLAIMED_RANGES);
  }

  /**
   * Returns a predicate that detects a forged transfer of an address that its owner does not claim.
   * A transfer counts as forged in two cases:
   * - The owner has just received the address, and its updated claim has not arrived yet. A real
   *   transfer is sent together with that claim.
   * - The recipient has never responded, and another connected peer claims the address.
   *
   * The predicate caches the claims, so create a new one for each merge.
   */
  createForgeryCheck(nowMs: number): TransferPredicate {
    let claimed: RangeSet | undefined;
    return (owner, recipient, address) => {
      // A donor may pass on a range that it has only just received. Don't delay such a donation.
      if (recipient === this.#localPeer) return false;
      const isClaimDue = this.#all
        .get(owner)
        ?.unclaimed.some(({ range, untilMs }) => nowMs < untilMs && rangeContains(range, address));
      if (isClaimDue && this.#deps.mayConfirm(owner)) return true;
      if (!this.#hasNeverResponded(recipient, nowMs)) return false;
      claimed ??= RangeSet.of(
        [...this.#known].flatMap((peer) => this.#all.get(peer)?.owns.ranges ?? []),
      );
      return claimed.has(address);
    };
  }

  #hasNeverResponded(peer: PeerName, nowMs: number): boolean {
    const peerState = this.#all.get(peer);
    return peerState?.ring === null && nowMs - peerState.sinceMs >= FIRST_IPAM_MESSAGE_TIMEOUT_MS;
  }

  /**
   * Decides between two peers that both appear to own an address. `silent` is the owner according
   * to the local IPAM ring, and `peer` is the challenger. Returns true if `peer` claims the address
   * and `silent` has sent nothing within FIRST_IPAM_MESSAGE_TIMEOUT_MS. Without this rule, a fake
   * owner that never responds would keep its ranges forever.
   */
  outweighs(peer: PeerName, silent: PeerName, address: number, nowMs: number): boolean {
    const claimant = this.#all.get(peer);
    if (claimant === undefined || !this.#hasNeverResponded(silent, nowMs)) return false;
    return this.#known.has(peer) && claimant.owns.has(address);
  }

  /**
   * Tallies the other range owners' votes on whether this peer owns the address ranges that it
   * claims. For GATHERING_MS after any peer connects, unreachable owners count towards the number
   * of voters, because they may be about to reconnect too. At other times, only reachable owners
   * count.
   */
  support(nowMs: number): OwnershipVoteResult {
    const isGathering = nowMs - this.#lastConnectMs < GATHERING_MS;
    let [voters, agree, disagree] = [1, 1, 0];
    for (const peer of this.#deps.owners()) {
      const peerState = this.#all.get(peer);
      if (peer === this.#localPeer) continue;
      const isPresent = peerState !== undefined && this.#known.has(peer) && !peerState.isSilent;
      if (!isPresent && !isGathering) continue;
      // Legacy peers do not count as voters, because they never answer handshakes. A peer with a
      // host key is not a legacy peer, even if this host has not heard from it yet.
      const mayVote = this.#deps.isV3Peer(peer) || this.#deps.isMember(peer);
      if (isPresent && peerState.epoch === 0n && !mayVote) continue;
      voters++;
      if (isPresent && peerState.vote === true && this.#coversAll(peerState)) agree++;
      if (isPresent && peerState.vote === false) disagree++;
    }
    if (agree > 1 && 2 * agree > voters) return 'most';
    return voters === 1 || 2 * disagree >= voters ? 'few' : 'unknown';
  }

  /**
   * Returns whether the remote peer has confirmed or rejected the local peer's address ranges. A
   * reply does not count if the local peer has gained addresses since it requested the
   * confirmation.
   */
  hasVoted(peerState: PeerHandshakeState): boolean {
    return peerState.vote !== null && this.#coversAll(peerState);
  }

  #coversAll({ answered }: PeerHandshakeState): boolean {
    return answered > this.#grownAt;
  }

  /**
   * Records the result of comparing a neighbour's IPAM ring with the local ring.
   * @param objects Whether the two rings name different owners for addresses that two peers claim.
   */
  noteCopy(from: PeerName, objects: boolean): void {
    const peerState = this.#all.get(from);
    if (peerState !== undefined) peerState.objects = objects;
  }

  /**
   * Whether most neighbours disagree with the local IPAM ring about who owns a disputed range. If
   * so, this host probably received its ring from a dishonest peer.
   */
  get isMisled(): boolean {
    const copies = [...this.#all.values()].map(({ objects }) => objects);
    const objections = copies.filter((objects) => objects === true).length;
    return objections > 1 && objections > copies.filter((objects) => objects === false).length;
  }

  /**
   * Discards the results of comparing the neighbours' IPAM rings, because the local ring has been
   * corrected. Otherwise, objections to the forged ring would count against the corrected one, and
   * a single attacker could undo the correction.
   */
  noteCorrection(): void {
    for (const peerState of this.#all.values()) peerState.objects = null;
  }

  /** Returns whether a legacy peer has been seen using this IPAM ring. */
  hasLegacyPeers(ring: bigint): boolean {
    return this.#legacyRings.has(ring);
  }

  /**
   * Returns whether the peer is taken into account when choosing between several IPAM rings. Two
   * checks exclude fake peers. First, the peer must be in the topology, because any host can send
   * messages under a fake name. Second, it must have a host key, because any member can add fake
   * peers to the topology. The second check is skipped if the network admits Weave Net 2 peers,
   * which have no keys.
   */
  #countsForRingChoice(peer: PeerName): boolean {
    const { admitsLegacyPeers, isMember } = this.#deps;
    return this.#known.has(peer) && (admitsLegacyPeers() || isMember(peer));
  }

  /**
   * Returns the ID of the IPAM ring that all connected peers should use. Returns null if no peer
   * has a ring, or if some peers have not reported their ring yet.
   */
  preferredRing(nowMs: number): bigint | null {
    const local = this.#deps.localState();
    const others: bigint[] = [];
    const readiness = new Map([[local.ring, local.readiness]]);
    let isComplete = true;
    for (const [peer, { ring, universe, sinceMs, readiness: theirs }] of this.#all) {
      if (!this.#known.has(peer)) continue;
      if (ring === null && nowMs - sinceMs < FIRST_IPAM_MESSAGE_TIMEOUT_MS) isComplete = false;
      if (ring === null || !this.#countsForRingChoice(peer)) continue;
      if (universe !== null && !isSameRange(universe, local.universe)) continue;
      others.push(ring);
      readiness.set(ring, Math.min(theirs, readiness.get(ring) ?? theirs));
    }
    const best = chooseIpamRingToKeep([local.ring, ...others], this.#legacyRings, readiness);
    if (best === null) return null;
    // Decide once every peer has reported its IPAM ring. Decide earlier if this peer has no ring,
    // or if Weave Net 2 peers use the best ring. Those peers close the connection when they receive
    // a different ring.
    const isDecided = isComplete || local.ring === 0n || this.#legacyRings.has(best);
    return isDecided ? best : null;
  }

  /**
   * Returns whether this peer is certain to keep its IPAM ring, rather than switch to another
   * peer's ring. This is true in two cases:
   * - No connected peer has a different ring.
   * - `preferredRing` selects the local ring, and at least one other peer already uses it. Without
   *   that second condition, two hosts could briefly both conclude that they will keep their own
   *   ring.
   */
  isRingAgreed(nowMs: number): boolean {
    const local = this.#deps.localState();
    const peerStates = [...this.#all];
    const mayHaveOther = ([peer, { ring, universe }]: [PeerName, PeerHandshakeState]): boolean =>
      (ring === null ? this.#deps.isV3Peer(peer) : ring !== 0n && ring !== local.ring) &&
      isSameRange(universe ?? local.universe, local.universe);
    if (!peerStates.some(mayHaveOther)) return true;
    const isShared = peerStates.some(([, { ring }]) => ring === local.ring);
    return isShared && (this.preferredRing(nowMs) ?? local.ring) === local.ring;
  }
}

const isSameList = (a: readonly AddressRange[], b: readonly AddressRange[]): boolean =>
  a === b ||
  (a.length === b.length && a.every((range, i) => isSameRange(range, b[i] as AddressRange)));
