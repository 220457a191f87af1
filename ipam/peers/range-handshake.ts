/**
 * Implements the range handshake, in which every connected peer confirms the local ranges before
 * addresses are allocated from them. When two peers connect, each reports the addresses that it
 * owns and uses, and confirms the other's claim. A confirmation is a promise not to allocate from
 * those ranges. Allocation pauses while any confirmation is outstanding.
 *
 * Each handshake is in one state. `decideNextState` in range-handshake-state.ts chooses the next
 * one, and `#advance` acts on it.
 *
 * A new epoch begins whenever ownership may have changed without the owner's knowledge: after a
 * start, a stall, a ring replacement, a conflict or a takeover.
 *
 * If peers have created several rings independently, ring-preference.ts chooses the one to keep,
 * and the other peers request and adopt it.
 *
 * In a large network, the messages are paced (handshake-queue.ts), and a donated range can be used
 * while they are still being sent (confirmed-donation.ts).
 *
 * Legacy peers do not support the handshake. Any gossip state from a legacy peer counts as its
 * confirmation.
 *
 * This file decides when to send and reply. It is the only writer of `ClaimTable`,
 * `PeerHandshake` and `TransferLedger`, which other code reads through `RangeEvidence`.
 */

import { MAX_PEERS } from '../../lib/core/limits.ts';
import type { Ipv4 } from '../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { Random } from '../../lib/core/random.ts';
import type { RingState } from '../allocator-types.ts';
import { findOwnerInRing } from '../ring/ring.ts';
import { type AddressRange, isSameRange } from '../space/address-range.ts';
import type { IpamTuning } from '../tuning.ts';
import { ConfirmedDonation } from './confirmed-donation.ts';
import type { RingConflictReporter } from './conflict-reporter.ts';
import { HandshakeEpoch } from './handshake-epoch.ts';
import { HandshakeQueue, isLargeNetwork } from './handshake-queue.ts';
import type { LocalRanges } from './local-ranges.ts';
import {
  MAX_IPAM_HANDSHAKE_LIST_LENGTH,
  type RangeClaim,
  type RangeHandshakeMessage,
} from './message-codec.ts';
import type { IpamMessageSender } from './message-sender.ts';
import { hasVoted, tallySupport } from './ownership-votes.ts';
import type { RingMergePlan } from './plan-ring-merge.ts';
import { isConfirmable, isConsistent, matchesRing } from './range-claim-checks.ts';
import type { ClaimTable } from './range-claim-table.ts';
import {
  decideNextState,
  HANDSHAKE_BACKOFF,
  type HandshakeEvent,
  PeerHandshake,
} from './range-handshake-state.ts';
import type { RangeEvidence } from './range-ownership-evidence.ts';
import { type PeerRange, TransferLedger } from './range-transfer-ledger.ts';
import {
  type AddressUsedByPeer,
  RemoteAddressUsageTracker,
} from './remote-address-usage-tracker.ts';
import { countsForRingChoice, needsRingOf, preferredRing } from './ring-preference.ts';

/**
 * How long to keep the handshake state of a peer that has sent a message but is not in the topology
 * yet.
 */
const UNKNOWN_PEER_GRACE_MS = 5_000;
/**
 * Limits how often unknown peers (those not in the topology) can pause allocation. A handshake
 * message from an unknown peer pauses allocation for up to UNKNOWN_PEER_GRACE_MS. Another pause is
 * only possible once unknown peers have been silent for this long. This prevents an attacker from
 * blocking allocation with fake peer names.
 */
const UNKNOWN_PEER_QUIET_MS = 60_000;
/** A paced handshake's minimum retransmission timeout is this value times the number of peers. */
const PAUSE_PER_PEER_MS = 2;
/**
 * The send window: queued handshakes wait while this many are unanswered. A busy host or a slow
 * link would otherwise fall further behind with every batch, and retransmit everything.
 */
const MAX_UNANSWERED_HANDSHAKES = 128;
/**
 * How often to request a new handshake message from a peer that uses duplicate addresses, or
 * addresses outside its own ranges. Polling is needed because the peer may release those addresses
 * without notifying this peer.
 */
const REFRESH_MS = 10_000;

export interface RangeHandshakeManagerDeps
  extends Pick<RangeEvidence, 'mesh' | 'peers' | 'signatures' | 'departures'> {
  readonly random: Random;
  readonly localRanges: Omit<LocalRanges, 'markLeaving'>;
  readonly claims: ClaimTable;
  readonly sender: Pick<IpamMessageSender, 'sendHandshake' | 'sendRing' | 'ping'>;
  readonly conflictReporter: Pick<RingConflictReporter, 'reportRangeMismatch'>;
}

/**
 * The fields of an outgoing handshake message that are computed from the recipient's earlier
 * messages.
 */
type HandshakeReplyFields = Pick<RangeHandshakeMessage, 'confirms' | 'wantsRing' | 'shared'>;

export class RangeHandshakeManager {
  /**
   * Whether handshakes are enabled. If not, the allocator behaves like Weave Net 2 and needs no
   * confirmations.
   */
  readonly isEnabled: boolean;
  /** A live, read-only view of what the handshakes have established. */
  readonly evidence: RangeEvidence;
  readonly #deps: RangeHandshakeManagerDeps;
  readonly #tuning: IpamTuning;
  readonly #localRanges: RangeHandshakeManagerDeps['localRanges'];
  readonly #claims: ClaimTable;
  /**
   * Holds one entry per remote peer in the topology, plus up to MAX_PEERS other peers that sent a
   * message recently. The other collections only hold peers that have an entry here.
   */
  readonly #handshakes = new Map<PeerName, PeerHandshake>();
  /** The peers in the states `unasked` and `waiting`. `#advance` derives this set and the next. */
  readonly #unconfirmedPeers = new Set<PeerName>();
  /** The unconfirmed peers that are not in #queue. */
  readonly #peersWithRunningTimer = new Set<PeerName>();
  readonly #queue: HandshakeQueue;
  readonly #epoch: HandshakeEpoch;
  readonly #transfers = new TransferLedger();
  readonly #donation = new ConfirmedDonation();
  readonly #remoteUsage: RemoteAddressUsageTracker;
  /**
   * The times of the first (`sinceMs`) and latest (`lastMs`) message in the current burst of
   * handshake messages from peers that are not in the topology. They are used to limit how long
   * such peers can pause allocation.
   */
  readonly #unknownPeerBurst = {
    sinceMs: Number.NEGATIVE_INFINITY,
    lastMs: Number.NEGATIVE_INFINITY,
  };
  #ringAskedMs = Number.NEGATIVE_INFINITY;
  #hasUpdates = false;

  constructor(tuning: IpamTuning, deps: RangeHandshakeManagerDeps) {
    this.isEnabled = tuning.handshakeEnabled;
    this.evidence = { ...deps, handshakes: this.#handshakes, transfers: this.#transfers };
    this.#deps = deps;
    this.#tuning = tuning;
    this.#localRanges = deps.localRanges;
    this.#claims = deps.claims;
    this.#queue = new HandshakeQueue(tuning);
    this.#epoch = new HandshakeEpoch(deps.random);
    this.#remoteUsage = new RemoteAddressUsageTracker(this.evidence);
  }

  /** The peers that have yet to confirm the local ranges. Allocation waits until there are none. */
  get unconfirmedPeers(): ReadonlySet<PeerName> {
    return this.#unconfirmedPeers;
  }

  get remoteUsage(): Pick<
    RemoteAddressUsageTracker,
    'listDuplicates' | 'listUsedOutsideOwnRanges' | 'findUser'
  > {
    return this.#remoteUsage;
  }

  get isLargeNetwork(): boolean {
    return isLargeNetwork(this.#claims.knownPeers, this.#tuning);
  }

  /** The donated range that is usable before all handshakes have finished, or null. */
  get confirmedDonation(): AddressRange | null {
    return this.#donation.usableRange;
  }

  /** Whether a peer has rejected the local ranges, and is still awaited or others are unasked. */
  get isVoteOpen(): boolean {
    for (const peer of this.unconfirmedPeers)
      if (this.#handshakes.get(peer)?.vote === 'rejects') return true;
    if (this.#queue.size === 0) return false;
    let isRejected = false;
    let isIncomplete = false;
    for (const { vote, firstSequenceOfEpoch } of this.#handshakes.values()) {
      isRejected ||= vote === 'rejects';
      isIncomplete ||= firstSequenceOfEpoch === null;
      if (isRejected && isIncomplete) return true;
    }
    return false;
  }

  hasConfirmed(peer: PeerName): boolean {
    return this.#handshakes.get(peer)?.state.kind === 'confirmed';
  }

  /**
   * Returns whether a peer's message has been handled or has timed out since the last call. If so,
   * more addresses may have become available.
   */
  takeHasUpdates(): boolean {
    const hasUpdates = this.#hasUpdates;
    this.#hasUpdates = false;
    return hasUpdates;
  }

  // The following methods handle topology changes, IPAM ring changes, messages and timers.

  /**
   * Starts handshakes with new peers and forgets departed ones. `known` is the set of peers now in
   * the topology.
   */
  updateTopology(known: ReadonlySet<PeerName>, nowMs: number): void {
    if (!this.isEnabled) return;
    const before = this.#claims.knownPeers;
    const wasIdle = this.#queue.size === 0;
    this.#donation.forgetUnknown(before, nowMs - UNKNOWN_PEER_GRACE_MS);
    this.#claims.updateTopology(known, (peer) => this.#deps.signatures.hasKey(peer), nowMs);
    for (const [peer, { heardAtMs }] of this.#handshakes) {
      if (known.has(peer)) continue;
      if (nowMs - heardAtMs >= UNKNOWN_PEER_GRACE_MS || this.#deps.peers.isRevoked(peer))
        this.#forget(peer);
    }
    for (const peer of known) {
      if (peer === this.#localRanges.localPeer || before.has(peer)) continue;
      const handshake = this.#handshakes.get(peer);
      if (handshake === undefined) {
        this.#addPeer(peer, nowMs);
        this.#sendPaced(peer, nowMs, true);
        continue;
      }
      // The peer sent a message before it appeared in the topology. Make sure that allocation now
      // waits for its confirmation.
      this.#claims.noteConnect(nowMs);
      handshake.vote = 'none';
      if (!this.hasConfirmed(peer)) this.#advance(peer, 'reset', nowMs);
    }
    // All hosts notice a new peer at the same time. A random delay spreads their messages out.
    if (wasIdle && this.#queue.size > 0) {
      this.#queue.postpone(this.#deps.random.float() * known.size, nowMs);
    }
  }

  /**
   * Discards all confirmations received so far, and asks every peer to confirm again that this peer
   * owns its address ranges.
   */
  restartAllHandshakes(nowMs: number): void {
    if (!this.isEnabled) return;
    this.#donation.clear();
    const isRenewed = this.#epoch.tryRenew(nowMs);
    for (const [peer, handshake] of this.#handshakes) {
      handshake.vote = 'none';
      this.#requireConfirmation(peer, 'reset', nowMs);
      if (!isRenewed) continue;
      handshake.beginEpoch();
      this.#sendPaced(peer, nowMs, true);
    }
  }

  /**
   * Retries unfinished handshakes, because a change to the IPAM ring or the peers may have resolved
   * a conflict.
   */
  retryUnfinished(nowMs: number): void {
    for (const peer of this.#handshakes.keys()) {
      const { ringId } = this.#claims.reportOf(peer);
      const isOtherRing = ringId !== null && ringId !== 0n && ringId !== this.#localRanges.ringId;
      if (isOtherRing && !isConsistent(this.evidence, peer))
        this.#requireConfirmation(peer, 'unconfirmed', nowMs);
    }
    for (const [peer, { lastSent }] of this.#handshakes) {
      if (!lastSent.isRefusal && !this.#unconfirmedPeers.has(peer)) continue;
      if (this.isLargeNetwork) this.#sendPaced(peer, nowMs);
      else this.#sendIfChanged(peer, nowMs);
    }
  }

  /**
   * Handles a handshake message from a peer. Returns false if the message was sent before that
   * peer's router last restarted, or if storing its contents would exceed a limit.
   */
  handleMessage(from: PeerName, message: RangeHandshakeMessage, nowMs: number): boolean {
    if (from === this.#localRanges.localPeer || !this.isEnabled) return true;
    const { evidence } = this;
    const { claim, uses, wanted, shared } = message;
    const previousRing = this.#claims.reportOf(from).ringId;
    const handshake = this.#admitSender(from, claim, nowMs);
    if (handshake === null) return false;
    if (handshake.isStale(message)) {
      this.#sendIfChanged(from, nowMs);
      return true;
    }

    // Record the message.
    if (!this.#storeClaim(from, claim, uses.length + wanted.length + shared.length)) return false;
    handshake.receive(message, this.#epoch.value, isConsistent(evidence, from));
    this.#claims.storeUsage(from, message);
    if (!isSameRange(message.universe, this.#localRanges.universe)) {
      this.#deps.conflictReporter.reportRangeMismatch(from, message.universe, nowMs);
    }
    this.#recordTransfers(from, message);
    this.#hasUpdates = true;

    // Decide whether allocation must still wait for the peer.
    const isConfirmed = this.#epoch.isConfirmedBy(message.confirms) && isConsistent(evidence, from);
    if (isConfirmed) {
      if (!this.hasConfirmed(from)) handshake.resetBackoff();
      this.#advance(from, 'confirmed', nowMs);
      this.#acceptDonation(from, message, nowMs);
    } else this.#requireConfirmation(from, 'unconfirmed', nowMs);

    // Reply. A peer that claims ranges of other peers may have a stale ring, so it gets this one.
    if (message.wantsRing || !matchesRing(evidence, from)) this.#deps.sender.sendRing(from, nowMs);
    const needsReply =
      message.wantsClaim || !isConfirmed || this.#remoteUsage.hasNewDuplicates(from);
    if (message.wantsClaim && wanted.length > 0) this.#send(from, nowMs);
    else if (needsReply) this.#sendIfChanged(from, nowMs);
    if (previousRing !== claim.ring) this.#askForRing(nowMs);
    return true;
  }

  /**
   * Returns whether a peer's announcement of its address ranges, received through gossip, is newer
   * than the stored announcement. Returns false if the announcement refers to a different IPAM
   * ring, because only handshake messages carry enough information to choose between rings. A
   * leaving peer names no ring, and its transfer is only believed together with its new claim.
   */
  isNewClaim(from: PeerName, claim: RangeClaim): boolean {
    if (!this.isEnabled || from === this.#localRanges.localPeer) return false;
    // If this peer is leaving, its claim names no ring either, but it must still believe a donor.
    const ringId = this.#localRanges.updateClaim().ring || this.#localRanges.ring.id;
    if (claim.ring !== ringId && claim.ring !== 0n) return false;
    const { uid, claimVersion } = this.#claims.reportOf(from);
    return !this.#handshakes.has(from) || uid !== claim.uid || claimVersion < claim.version;
  }

  /** Stores the list of owned address ranges that a peer sent along with its IPAM ring. */
  handleClaim(from: PeerName, claim: RangeClaim, nowMs: number): void {
    if (this.#admitSender(from, claim, nowMs) === null) return;
    const { claimVersion, itemCount, ownedRanges } = this.#claims.reportOf(from);
    if (claimVersion < claim.version)
      this.#storeClaim(from, claim, itemCount - ownedRanges.ranges.length);
  }

  /**
   * Replies to an IPAM ping with a handshake message. A peer sends a ping when it does not know
   * whether this host runs version 3, for example after the peer has restarted.
   */
  handlePing(from: PeerName, nowMs: number): void {
    if (this.#handshakes.has(from) && this.#deps.peers.isV3Peer(from)) {
      this.#sendIfChanged(from, nowMs);
    }
  }

  /**
   * Handles IPAM gossip that the peer `from` wrote itself. Gossip from a v3 peer starts the
   * handshake. Gossip from a Weave Net 2 peer counts as its confirmation of this peer's address
   * ranges. `ring` is the ID of the peer's IPAM ring, or 0 if it has none.
   */
  handleState(from: PeerName, ring: bigint, universe: AddressRange | null, nowMs: number): void {
    if (from === this.#localRanges.localPeer || !this.isEnabled) return;
    const handshake = this.#handshakes.get(from) ?? this.#addPeer(from, nowMs);
    handshake.heardAtMs = nowMs;
    if (this.#deps.peers.isV3Peer(from) || this.#deps.signatures.hasKey(from)) {
      // The peer is now known to be a v3 peer, so start the handshake.
      if (handshake.remoteEpoch === 0n) this.#sendIfChanged(from, nowMs);
      return;
    }
    this.#claims.storeLegacyState(from, ring, universe);
    if (ring !== 0n && countsForRingChoice(this.evidence, from)) this.#claims.addLegacyRing(ring);
    this.#advance(from, 'confirmed', nowMs);
    this.#hasUpdates = true;
  }

  /** Applies the consequences of a ring merge. Call this before the merged ring is installed. */
  handleMergePlan(plan: RingMergePlan, nowMs: number): void {
    // If the recipient claims the address too, the owner's newer claim may have been lost, so
    // `handleTick` requests it again.
    for (const { owner, recipient, address } of plan.rejectedTransfers) {
      const isClaimedTwice = this.#claims.reportOf(recipient).ownedRanges.has(address);
      if (isClaimedTwice && this.#handshakes.has(owner)) this.#claims.markDisputed(owner);
    }
    if (plan.conflicts.some(({ rule }) => rule === 'undecided')) this.#askForVotes(nowMs);
    for (const { peer, range } of plan.reassignedRanges)
      this.#protectUntilClaimed(peer, range, nowMs);
  }

  /** Records whether a neighbour's IPAM ring contradicts the local one. See `isMisled`. */
  setObjection(neighbour: PeerName, objects: boolean): void {
    if (this.#handshakes.has(neighbour)) this.#claims.setObjection(neighbour, objects);
  }

  /**
   * Discards the objections after the local ring has been corrected. Otherwise they would count
   * against the corrected ring, and a single attacker could undo the correction.
   */
  clearObjections(): void {
    this.#claims.clearObjections();
  }

  handleTimeout(nowMs: number): void {
    if (nowMs >= this.#epoch.renewAtMs) this.restartAllHandshakes(nowMs);
    for (const peer of this.#peersWithRunningTimer) {
      this.#advance(peer, 'timer', nowMs);
      const isDue = nowMs >= this.#handshakeWith(peer).repeatAtMs;
      if (isDue && this.#unconfirmedPeers.has(peer)) this.#sendPaced(peer, nowMs);
    }
    if (this.#isWindowFull) return;
    // Replies take longer in a larger network, because they cross more hops and longer queues.
    const minPauseMs = Math.min(
      this.#claims.knownPeers.size * PAUSE_PER_PEER_MS,
      HANDSHAKE_BACKOFF.maxMs,
    );
    for (const peer of this.#queue.nextBatch(this.#donation.unconfirmedPeers, nowMs)) {
      const handshake = this.#handshakeWith(peer);
      // A reply may have arrived while a retransmission was queued.
      const isSettled =
        this.hasConfirmed(peer) &&
        !handshake.lastSent.isRefusal &&
        handshake.lastSent.claimVersion === this.#localRanges.updateClaim().version;
      const isRefresh = this.#queue.remove(peer);
      if (isSettled && !isRefresh) continue;
      this.#send(peer, nowMs, isRefresh);
      handshake.repeatAtMs = Math.max(handshake.repeatAtMs, nowMs + minPauseMs);
    }
  }

  get #isWindowFull(): boolean {
    if (this.#peersWithRunningTimer.size < MAX_UNANSWERED_HANDSHAKES) return false;
    let unanswered = 0;
    for (const peer of this.#peersWithRunningTimer) {
      const { lastSent, acknowledgedSequence } = this.#handshakeWith(peer);
      if (acknowledgedSequence < lastSent.sequenceNumber && this.#canReply(peer)) unanswered++;
    }
    return unanswered >= MAX_UNANSWERED_HANDSHAKES;
  }

  /**
   * Sends this peer's current address ranges to every peer that has not received them yet. Also
   * requests a new handshake message from peers whose last message may be out of date. It is called
   * every IPAM_TICK_INTERVAL_MS.
   */
  handleTick(nowMs: number): void {
    const { version } = this.#localRanges.updateClaim();
    for (const [peer, handshake] of this.#handshakes) {
      if (!this.#deps.peers.isV3Peer(peer)) continue;
      if (handshake.lastSent.claimVersion !== version) this.#sendPaced(peer, nowMs);
      if (nowMs - handshake.sentAtMs < REFRESH_MS) continue;
      const { usedAddresses, duplicateAddresses, isDisputed } = this.#claims.reportOf(peer);
      const hasConflict = usedAddresses.size > 0 || duplicateAddresses.length > 0 || isDisputed;
      if (hasConflict || !this.hasConfirmed(peer) || this.#transfers.hasDeferredRequest(peer)) {
        this.#sendPaced(peer, nowMs, true);
      }
    }
    this.#askForRing(nowMs);
  }

  /**
   * Returns the time at which handshake messages must next be sent, or Infinity if none are
   * scheduled.
   */
  nextTimeoutMs(): number {
    let next = this.#epoch.renewAtMs;
    for (const peer of this.#peersWithRunningTimer)
      next = Math.min(next, this.#handshakeWith(peer).repeatAtMs);
    return this.#isWindowFull ? next : Math.min(next, this.#queue.nextBatchAtMs);
  }

  // The following methods send handshake messages in response to local events.

  /** Cancels the random delay before a handshake with a new peer, because a request is waiting. */
  skipInitialDelay(nowMs: number): void {
    this.#queue.resume(nowMs);
  }

  /**
   * Prepares for a space request to a peer. The peer only donates after a handshake with this host,
   * so that handshake skips the queue.
   */
  prepareSpaceRequest(donor: PeerName, nowMs: number): void {
    this.#donation.noteRequest(donor, this.#localRanges.ownedRanges);
    if (this.isLargeNetwork && this.#unconfirmedPeers.has(donor)) this.#send(donor, nowMs);
  }

  /** Immediately sends the locally owned and used ranges to all peers. */
  sendToAll(nowMs: number): void {
    for (const peer of this.#handshakes.keys()) this.#send(peer, nowMs);
  }

  /**
   * Notifies peers that local addresses have been released. Only peers that have reported duplicate
   * addresses are notified.
   */
  notifyDuplicateOwners(nowMs: number): void {
    for (const peer of this.#claims.peersWithForeignAddresses) {
      if (this.#claims.reportOf(peer).duplicateAddresses.length > 0)
        this.#sendIfChanged(peer, nowMs);
    }
  }

  /**
   * Resends the handshake message to a peer, because this host is using addresses from that peer's
   * ranges. The message lists those addresses, which prompts the peer to transfer them.
   */
  resendTo(peer: PeerName, nowMs: number): void {
    if (this.#handshakes.has(peer)) this.#sendIfChanged(peer, nowMs);
  }

  /**
   * Checks whether any peer uses an address that is outside the allocation range. The first call
   * sends a query to all v3 peers, and later calls check their replies.
   *
   * Returns the peer and workload that use the address, or null if no peer uses it. Returns
   * undefined while replies are still outstanding.
   */
  findRemoteUser(address: Ipv4, nowMs: number): AddressUsedByPeer | null | undefined {
    if (this.#remoteUsage.beginInquiry(address, nowMs)) {
      for (const [peer, handshake] of this.#handshakes) {
        if (!this.#deps.peers.isV3Peer(peer)) continue;
        this.#send(peer, nowMs, true);
        this.#remoteUsage.noteAsked(address, peer, handshake.lastSent.sequenceNumber);
      }
    }
    return this.#remoteUsage.inquiryResult(address, nowMs);
  }

  /** Stops asking peers about an address. Call this when the request for it has finished. */
  endInquiry(address: Ipv4): void {
    this.#remoteUsage.endInquiry(address);
  }

  /** Asks the range owners that have not voted yet to confirm or reject the local claim. */
  #askForVotes(nowMs: number): void {
    for (const peer of this.#localRanges.ring.owners()) {
      const handshake = this.#handshakes.get(peer);
      if (handshake === undefined || !this.#canReply(peer)) continue;
      const wasJustAsked = nowMs - handshake.sentAtMs < HANDSHAKE_BACKOFF.firstMs;
      if (!hasVoted(this.evidence, handshake) && !wasJustAsked) this.#sendPaced(peer, nowMs, true);
    }
  }

  /** Requests another peer's IPAM ring if that ring has been chosen to replace the local ring. */
  #askForRing(nowMs: number): void {
    const { ringId } = this.#localRanges;
    if (nowMs - this.#ringAskedMs < HANDSHAKE_BACKOFF.firstMs) return;
    if (!this.#claims.hasRingOtherThan(ringId)) return;
    const preferred = preferredRing(this.evidence, nowMs);
    if (preferred === null || preferred === ringId) return;
    const source = this.#handshakes
      .keys()
      .find((peer) => this.#claims.reportOf(peer).ringId === preferred);
    if (source !== undefined) this.#send(source, nowMs);
  }

  // The following methods track transfers of address ranges. A peer must acknowledge each transfer
  // before it is given another range.

  /**
   * Returns whether an address range may be given to the peer now. The peer must use the same IPAM
   * ring, and must have acknowledged the previous transfer. Otherwise, this method stores the
   * peer's request for `takeReadySpaceRequests` to return later, and sends the peer a handshake message.
   */
  mayDonate(to: PeerName, range: AddressRange, nowMs: number): boolean {
    if (!this.isEnabled) return true;
    if (!this.#handshakes.has(to)) this.#addPeer(to, nowMs);
    // The claim's version must change even if this peer passes on a range that it has only just
    // received, because that range's donor awaits a new claim.
    this.#localRanges.updateClaim();
    if (this.#canReceiveRange(to)) return true;
    this.#transfers.deferRequest(to, range);
    if (this.#transfers.donatedTo(to) !== null) this.#deps.sender.sendRing(to, nowMs);
    this.#send(to, nowMs);
    return false;
  }

  /**
   * Stores a peer's request for free addresses that cannot be served yet. `takeReadySpaceRequests` returns
   * the request later.
   */
  deferSpaceRequest(from: PeerName, range: AddressRange, nowMs: number): void {
    if (this.#handshakes.has(from)) this.#transfers.deferRequest(from, range);
    this.skipInitialDelay(nowMs);
  }

  /** Removes and returns the deferred space requests that can now be served. */
  takeReadySpaceRequests(): PeerRange[] {
    return this.#transfers.takeRequests((peer) => this.#canReceiveRange(peer));
  }

  /**
   * Records a donation. In a large network, it also tells the recipient which peers the range has
   * been checked with. Call this only while allocation is not paused.
   */
  noteDonated(to: PeerName, range: AddressRange, nowMs: number): void {
    if (!this.#handshakes.has(to)) return;
    this.#transfers.noteDonated(to, range);
    this.#protectUntilClaimed(to, range, nowMs);
    if (!this.isLargeNetwork || !this.#deps.peers.isV3Peer(to)) return;
    // A peer that timed out is no longer awaited, but it may be using addresses in the range.
    const confirmedBy = [...this.#claims.knownPeers].filter((peer) => this.hasConfirmed(peer));
    this.#send(to, nowMs, false, confirmedBy);
  }

  /** Treats the last transfer to a peer as acknowledged if that peer's IPAM ring shows it. */
  notePeerRing(peer: PeerName, ring: RingState): void {
    const given = this.#transfers.donatedTo(peer);
    if (given !== null && findOwnerInRing(ring, given.start) !== this.#localRanges.localPeer) {
      this.#transfers.noteAcknowledged(peer);
    }
  }

  #canReceiveRange(peer: PeerName): boolean {
    const isSameRing = this.#claims.reportOf(peer).ringId === this.#localRanges.ringId;
    return isSameRing && this.#transfers.donatedTo(peer) === null;
  }

  #protectUntilClaimed(peer: PeerName, range: AddressRange, nowMs: number): void {
    const { claimVersion, ownedRanges } = this.#claims.reportOf(peer);
    if (claimVersion !== 0n && !ownedRanges.has(range.start))
      this.#transfers.noteUnclaimed(peer, range, nowMs);
  }

  #acceptDonation(donor: PeerName, message: RangeHandshakeMessage, nowMs: number): void {
    const { transfer: range, claim } = message;
    if (range === null || message.confirmedBy === undefined || !this.isLargeNetwork) return;
    // Any member can add invented peers to the topology, so count only hosts with a certificate.
    const members = new Set(
      [...this.#claims.knownPeers].filter((peer) => this.#deps.signatures.hasKey(peer)),
    );
    if (members.has(this.#localRanges.localPeer) && !isLargeNetwork(members, this.#tuning)) return;
    if (claim.ring !== this.#localRanges.ringId) return;
    // If a peer has already replied to this host, its reply overrides the donor's list.
    const confirmedBy = message.confirmedBy.filter(
      (peer) => (this.#handshakes.get(peer)?.vote ?? 'none') === 'none',
    );
    this.#donation.accept({ donor, range, confirmedBy }, this.#unconfirmedPeers, nowMs);
  }

  #recordTransfers(from: PeerName, { transfer, accepted }: RangeHandshakeMessage): void {
    const { ring, localPeer } = this.#localRanges;
    const isInRing = transfer !== null && ring.ownerOf(transfer.start) !== from;
    this.#transfers.setReceived(from, isInRing ? transfer : null);
    const given = this.#transfers.donatedTo(from);
    if (given === null) return;
    // A peer that has already donated the range back to this peer will never acknowledge it.
    const isReturned = ring.ownerOf(given.start) === localPeer;
    if (isReturned || accepted?.start === given.start) this.#transfers.noteAcknowledged(from);
  }

  // The following methods track which peers have yet to confirm this peer's address ranges.

  #addPeer(peer: PeerName, nowMs: number): PeerHandshake {
    const handshake = new PeerHandshake(nowMs);
    this.#handshakes.set(peer, handshake);
    this.#claims.noteConnect(nowMs);
    this.#requireConfirmation(peer, 'reset', nowMs);
    return handshake;
  }

  #forget(peer: PeerName): void {
    this.#handshakes.delete(peer);
    this.#claims.forget(peer);
    this.#transfers.forget(peer);
    this.#queue.remove(peer);
    this.#donation.forget(peer);
    this.#unconfirmedPeers.delete(peer);
    this.#peersWithRunningTimer.delete(peer);
  }

  /** Returns the handshake with a peer that is known to have one. */
  #handshakeWith(peer: PeerName): PeerHandshake {
    return this.#handshakes.get(peer) as PeerHandshake;
  }

  /**
   * Returns the handshake with the peer that sent `claim`, after resetting it if that peer has
   * restarted. Returns null if `claim` was sent before the peer's last restart, or if too many
   * peers are already tracked.
   */
  #admitSender(from: PeerName, { uid }: RangeClaim, nowMs: number): PeerHandshake | null {
    const currentUid = this.#deps.mesh.uidOf(from);
    if (currentUid !== 0n && currentUid !== uid) return null;
    if (!this.#handshakes.has(from) && this.#handshakes.size >= MAX_PEERS) return null;
    const handshake = this.#handshakes.get(from) ?? this.#addPeer(from, nowMs);
    handshake.heardAtMs = nowMs;
    if (this.#claims.reportOf(from).uid !== uid) {
      this.#claims.noteRestart(from, uid);
      handshake.noteRestart();
    }
    return handshake;
  }

  #storeClaim(from: PeerName, claim: RangeClaim, usageSize: number): boolean {
    const isNewVersion = claim.version !== this.#claims.reportOf(from).claimVersion;
    if (!this.#claims.storeClaim(from, claim, usageSize)) return false;
    if (isNewVersion) this.#transfers.noteClaimed(from);
    if (!isConsistent(this.evidence, from)) this.#handshakeWith(from).vote = 'rejects';
    return true;
  }

  /**
   * Pauses allocation until the remote peer confirms this peer's address ranges. All peers that are
   * not in the topology share a single timeout. Otherwise, an attacker could prolong the pause by
   * sending messages under fake peer names.
   */
  #requireConfirmation(peer: PeerName, event: 'reset' | 'unconfirmed', nowMs: number): void {
    this.#advance(peer, event, nowMs);
    if (!this.#unconfirmedPeers.has(peer) || this.#claims.knownPeers.has(peer)) return;
    const burst = this.#unknownPeerBurst;
    if (nowMs - burst.lastMs >= UNKNOWN_PEER_QUIET_MS) burst.sinceMs = nowMs;
    burst.lastMs = nowMs;
    if (nowMs - burst.sinceMs >= UNKNOWN_PEER_GRACE_MS) this.#advance(peer, 'waived', nowMs);
  }

  /** Moves a handshake to its next state, and updates everything that depends on the state. */
  #advance(peer: PeerName, event: HandshakeEvent, nowMs: number): void {
    const handshake = this.#handshakeWith(peer);
    const facts = {
      canReply: () => this.#canReply(peer),
      isOutvoted: () => this.#isOutvoted(peer, nowMs),
    };
    handshake.state = decideNextState(handshake, event, facts, nowMs);
    const isAwaited = handshake.state.kind === 'unasked' || handshake.state.kind === 'waiting';
    if (!isAwaited || handshake.vote === 'rejects') this.#donation.forget(peer);
    if (isAwaited) {
      this.#unconfirmedPeers.add(peer);
      this.#donation.noteAwaited(peer);
    } else if (this.#unconfirmedPeers.delete(peer)) this.#hasUpdates = true;
    if (isAwaited && !this.#queue.has(peer)) this.#peersWithRunningTimer.add(peer);
    else this.#peersWithRunningTimer.delete(peer);
  }

  #isOutvoted(peer: PeerName, nowMs: number): boolean {
    // An outvoted peer reports the addresses that it uses in a disputed range only after it has
    // given the range up. Allocating before then could duplicate one of those addresses.
    const isSameRing = this.#claims.reportOf(peer).ringId === this.#localRanges.ringId;
    if (isSameRing && !isConsistent(this.evidence, peer)) return false;
    const { vote } = this.#handshakeWith(peer);
    return vote === 'rejects' && tallySupport(this.evidence, nowMs) === 'most';
  }

  /** Returns whether the peer is a v3 peer in the topology. */
  #canReply(peer: PeerName): boolean {
    return this.#deps.peers.isV3Peer(peer) && this.#claims.knownPeers.has(peer);
  }

  // The following methods build and send handshake messages.

  /** Sends a handshake immediately in a small network, and queues it in a large one. */
  #sendPaced(peer: PeerName, nowMs: number, isRefresh = false): void {
    if (this.isLargeNetwork) {
      this.#queue.add(peer, isRefresh, nowMs);
      // `handleTimeout` skips queued peers, and frequent ring changes can keep a peer queued.
      this.#advance(peer, 'timer', nowMs);
    } else this.#send(peer, nowMs, isRefresh);
  }

  /** Sends a handshake, unless an identical one was sent recently. */
  #sendIfChanged(peer: PeerName, nowMs: number): void {
    const summarise = (): string => this.#summarise(peer, this.#buildReply(peer, nowMs));
    if (!this.#handshakeWith(peer).isRepetition(summarise, nowMs)) this.#send(peer, nowMs);
  }

  #buildReply(peer: PeerName, nowMs: number): HandshakeReplyFields {
    // A large ring is expensive to decode, so it is not requested from many peers together.
    const mayAskForRing =
      !this.isLargeNetwork || nowMs - this.#ringAskedMs >= HANDSHAKE_BACKOFF.firstMs;
    return {
      shared: this.#remoteUsage.findSharedWith(peer),
      confirms: isConfirmable(this.evidence, peer) ? this.#handshakeWith(peer).remoteEpoch : 0n,
      wantsRing: mayAskForRing && needsRingOf(this.evidence, peer, nowMs),
    };
  }

  #summarise(peer: PeerName, { confirms, wantsRing, shared }: HandshakeReplyFields): string {
    const { version } = this.#localRanges.updateClaim();
    const strays = this.#localRanges.usedOutsideOwnRanges.map(({ start }) => start);
    const addresses = shared.map(({ address }) => address);
    const transfers = `${this.#transfers.donatedTo(peer)?.start} ${this.#transfers.receivedFrom(peer)?.start}`;
    return `${this.#epoch.value} ${confirms} ${wantsRing} ${version} ${strays} ${addresses} ${transfers}`;
  }

  #send(peer: PeerName, nowMs: number, isRefresh = false, confirmedBy?: readonly PeerName[]): void {
    const { localRanges, peers, sender } = this.#deps;
    const handshake = this.#handshakeWith(peer);
    const needsReply = this.#queue.remove(peer) || isRefresh;
    this.#advance(peer, 'sent', nowMs);
    handshake.startTimers(nowMs);
    if (!peers.isV3Peer(peer)) {
      sender.ping(peer, nowMs);
      return;
    }
    const reply = this.#buildReply(peer, nowMs);
    if (reply.wantsRing) this.#ringAskedMs = nowMs;
    // Update the claim before taking a sequence number, so that this message covers any new range.
    const claim = localRanges.updateClaim();
    const { ringId } = this.#claims.reportOf(peer);
    const isOtherRing = ringId !== null && ringId !== localRanges.ringId;
    const message: RangeHandshakeMessage = {
      confirms: reply.confirms,
      wantsRing: reply.wantsRing,
      shared: reply.shared,
      epoch: this.#epoch.value,
      number: localRanges.nextSequenceNumber(),
      answers: handshake.lastReceivedSequence,
      claim,
      universe: localRanges.universe,
      readiness: localRanges.ringDiscardScore,
      wantsClaim:
        needsReply || !this.hasConfirmed(peer) || this.#transfers.hasDeferredRequest(peer),
      uses: (isOtherRing ? localRanges.usedRanges : localRanges.usedOutsideOwnRanges).slice(
        0,
        MAX_IPAM_HANDSHAKE_LIST_LENGTH,
      ),
      wanted: this.#remoteUsage.wantedAddresses,
      transfer: this.#transfers.donatedTo(peer),
      accepted: this.#transfers.receivedFrom(peer),
      confirmedBy,
    };
    handshake.noteSent(message, this.#summarise(peer, reply));
    sender.sendHandshake(peer, message);
  }
}
