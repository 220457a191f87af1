/**
 * Implements the range handshake, in which every connected peer confirms the local ranges before
 * addresses are allocated from them. When two peers connect, each reports the addresses that it
 * owns and uses, and confirms the other's claim. A confirmation is a promise not to allocate from
 * those ranges. Allocation pauses while any confirmation is outstanding.
 *
 *    connected ── send range claim ──> peer confirms ──> settled
 *        ^                                                  │
 *        └──────────────────── new epoch ───────────────────┘
 *
 * A new epoch begins whenever ownership may have changed without the owner's knowledge: after a
 * start, a stall, a ring replacement, a conflict or a takeover.
 *
 * If peers have created several rings independently, range-claims.ts chooses the one to keep, and
 * the other peers request and adopt it.
 *
 * In a large network, the messages are paced (handshake-queue.ts), and a donated range can be used
 * while they are still being sent (confirmed-donation.ts).
 *
 * Legacy peers do not support the handshake. Any gossip state from a legacy peer counts as its
 * confirmation.
 *
 * This file decides when to send, reply and wait. range-claims.ts evaluates the replies, and
 * shared-addresses.ts tracks addresses that are in use on several peers.
 */

import { nextBackoffMs } from '../../core/backoff.js';
import type { PeerName } from '../../core/peer-name.js';
import type { Random } from '../../core/random.js';
import { type AddressRange, isSameRange } from '../space/range.js';
import type { IpamTuning } from '../tuning.js';
import {
  MAX_IPAM_HANDSHAKE_LIST_LENGTH,
  type RangeClaim,
  type RangeHandshakeMessage,
} from './codec.js';
import { ConfirmedDonation } from './confirmed-donation.js';
import { HandshakeQueue } from './handshake-queue.js';
import {
  FIRST_IPAM_MESSAGE_TIMEOUT_MS,
  type PeerHandshakeState,
  PeerRangeClaims,
  type PeerRangeClaimsDeps,
} from './range-claims.js';
import {
  RemoteAddressUsageTracker,
  type RemoteAddressUsageTrackerDeps,
} from './shared-addresses.js';

/**
 * How long to wait for a v3 peer to confirm that the local peer owns its address ranges. A dead
 * peer is removed from the topology well before this timeout expires.
 */
const CONFIRM_TIMEOUT_MS = 60_000;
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
const BACKOFF = { firstMs: 50, maxMs: 2_000 };
/** A paced handshake's minimum retransmission timeout is this value times the number of peers. */
const PAUSE_PER_PEER_MS = 2;
/**
 * The send window: queued handshakes wait while this many are unanswered. A busy host or a slow
 * link would otherwise fall further behind with every batch, and retransmit everything.
 */
const MAX_UNANSWERED_HANDSHAKES = 128;
/**
 * Repeated requests for peers to reconfirm this peer's address ranges are rate-limited with
 * exponential backoff. The backoff is reset if there has been no such request for this long.
 */
const QUIET_MS = 10_000;
/**
 * How often to request a new handshake message from a peer that uses duplicate addresses, or
 * addresses outside its own ranges. Polling is needed because the peer may release those addresses
 * without notifying this peer.
 */
const REFRESH_MS = 10_000;

export interface RangeHandshakeManagerDeps
  extends PeerRangeClaimsDeps,
    RemoteAddressUsageTrackerDeps {
  readonly random: Random;
  /** Returns the owner of an address according to the local IPAM ring. */
  readonly ownerOf: (address: number) => PeerName;
  readonly send: (to: PeerName, handshake: RangeHandshakeMessage) => void;
  /**
   * Prompts a peer to send its IPAM state, which reveals whether it is a v3 peer or a legacy peer.
   */
  readonly ping: (to: PeerName) => void;
  readonly sendRing: (to: PeerName) => void;
  /** Called when a peer is configured with a different allocation range. */
  readonly onOtherRange: (peer: PeerName, range: AddressRange) => void;
  /**
   * Called after a peer's message has been handled or has timed out. The allocator should then
   * retry pending requests, because more addresses may have become available.
   */
  readonly onUpdate: () => void;
}

/**
 * The fields of an outgoing handshake message that are computed from the recipient's earlier
 * messages.
 */
type Reply = Pick<RangeHandshakeMessage, 'confirms' | 'wantsRing' | 'shared'>;

export class RangeHandshakeManager {
  readonly #deps: RangeHandshakeManagerDeps;
  readonly #localPeer: PeerName;
  /**
   * Whether handshakes are enabled. If not, the allocator behaves like Weave Net 2 and needs no
   * confirmations.
   */
  readonly isEnabled: boolean;
  readonly claims: PeerRangeClaims;
  readonly shared: RemoteAddressUsageTracker;
  /**
   * The peers that have not yet confirmed this peer's address ranges. Allocation is paused until
   * the set is empty. The size is limited by the number of peers in `claims`.
   */
  readonly #awaited = new Set<PeerName>();
  /** The awaited peers whose timers are running. The timers stop while a peer waits in #queue. */
  readonly #inFlight = new Set<PeerName>();
  readonly #queue: HandshakeQueue;
  readonly #batchSize: number;
  readonly #donation = new ConfirmedDonation();
  /** The space requests that could not be served yet. Holds at most one per peer in `claims`. */
  readonly #spaceRequests = new Map<PeerName, AddressRange>();
  /**
   * The times of the first (`sinceMs`) and latest (`lastMs`) message in the current burst of
   * handshake messages from peers that are not in the topology. They are used to limit how long
   * such peers can pause allocation.
   */
  #unknownPeerBurst = { sinceMs: Number.NEGATIVE_INFINITY, lastMs: Number.NEGATIVE_INFINITY };
  #epoch: bigint;
  /**
   * Rate limiter for `renew`, which asks all peers to reconfirm this peer's address ranges. `atMs`
   * is the time of the last renewal, and `pauseMs` is the minimum delay before the next. `isDue` is
   * true if a renewal has been postponed.
   */
  #renewal = { atMs: Number.NEGATIVE_INFINITY, pauseMs: 0, isDue: false };
  #ringAskedMs = Number.NEGATIVE_INFINITY;

  constructor(localPeer: PeerName, tuning: IpamTuning, deps: RangeHandshakeManagerDeps) {
    this.#localPeer = localPeer;
    this.isEnabled = tuning.handshakeEnabled;
    this.#queue = new HandshakeQueue(tuning);
    this.#batchSize = tuning.handshakeBatchSize;
    this.#deps = deps;
    this.#epoch = newEpoch(deps.random);
    this.claims = new PeerRangeClaims(localPeer, deps);
    this.shared = new RemoteAddressUsageTracker(localPeer, this.claims, deps, (nowMs) =>
      this.#askAll(nowMs),
    );
  }

  /** The connected peers that have not yet confirmed that this peer owns its address ranges. */
  get awaited(): ReadonlySet<PeerName> {
    return this.#awaited;
  }

  /** Whether there are more remote peers than one batch of handshakes reaches. */
  get isLargeNetwork(): boolean {
    return this.claims.known.size - 1 > this.#batchSize;
  }

  /** The donated range that is usable before all handshakes have finished, or null. */
  get confirmedDonation(): AddressRange | null {
    return this.#donation.usableRange;
  }

  /** Whether a peer has rejected the local ranges while other peers have yet to be asked. */
  get isVoteOpen(): boolean {
    if (this.#queue.size === 0) return false;
    let [isRejected, isIncomplete] = [false, false];
    for (const { vote, asked } of this.claims.all.values()) {
      isRejected ||= vote === false;
      isIncomplete ||= asked === null;
      if (isRejected && isIncomplete) return true;
    }
    return false;
  }

  hasConfirmed(peer: PeerName): boolean {
    return this.claims.get(peer)?.confirmed ?? false;
  }

  // The following methods handle topology changes, IPAM ring changes, messages and timers.

  /**
   * Starts handshakes with new peers and forgets departed ones. `known` is the set of peers now in
   * the topology.
   */
  updateTopology(known: ReadonlySet<PeerName>, nowMs: number): void {
    if (!this.isEnabled) return;
    const { claims } = this;
    const before = claims.known;
    const wasIdle = this.#queue.size === 0;
    this.#donation.forgetUnknown(before, nowMs - UNKNOWN_PEER_GRACE_MS);
    claims.updateTopology(known, nowMs);
    for (const [peer, { heardMs }] of claims.all) {
      if (known.has(peer) || nowMs - heardMs < UNKNOWN_PEER_GRACE_MS) continue;
      claims.forget(peer);
      this.#queue.remove(peer);
      this.#spaceRequests.delete(peer);
      this.#stopAwaiting(peer);
    }
    for (const peer of known) {
      if (peer === this.#localPeer) continue;
      const peerState = claims.get(peer);
      if (peerState === undefined) this.#begin(peer, this.#add(peer, nowMs), nowMs);
      else if (!before.has(peer) && !peerState.confirmed) {
        // The peer sent a message before it appeared in the topology. Make sure that allocation now
        // waits for its confirmation.
        peerState.sinceMs = Math.max(peerState.sinceMs, nowMs);
        this.#startAwaiting(peer);
      }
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
  renew(nowMs: number): void {
    if (!this.isEnabled) return;
    this.#donation.clear();
    for (const [peer, peerState] of this.claims.all) {
      peerState.sinceMs = nowMs;
      peerState.confirmed = false;
      peerState.vote = null;
      peerState.isSilent = false;
      this.#await(peer, peerState, nowMs);
    }
    // Limit how often confirmations are requested again. Otherwise, two peers with a persistent
    // conflict would flood each other with handshake messages.
    const { atMs, pauseMs } = this.#renewal;
    if (nowMs < atMs + pauseMs) {
      this.#renewal.isDue = true;
      return;
    }
    const isQuiet = nowMs >= atMs + QUIET_MS;
    this.#renewal = {
      atMs: nowMs,
      pauseMs: nextBackoffMs(BACKOFF, isQuiet ? 0 : pauseMs),
      isDue: false,
    };
    this.#epoch = newEpoch(this.#deps.random);
    for (const [peer, peerState] of this.claims.all) {
      peerState.asked = null;
      this.#resetBackoff(peerState);
      this.#begin(peer, peerState, nowMs);
    }
  }

  /**
   * Retries unfinished handshakes, because a change to the IPAM ring or the peers may have resolved
   * a conflict.
   */
  retry(nowMs: number): void {
    const { claims } = this;
    const { ring } = this.#deps.localState();
    for (const [peer, peerState] of claims.all) {
      const isOther = peerState.ring !== null && peerState.ring !== 0n && peerState.ring !== ring;
      if (isOther && !claims.isConsistent(peerState)) this.#await(peer, peerState, nowMs);
    }
    for (const [peer, peerState] of claims.all) {
      if (!peerState.isRefused && !this.#awaited.has(peer)) continue;
      if (this.isLargeNetwork) this.#sendPaced(peer, peerState, nowMs);
      else this.#sendIfChanged(peer, peerState, nowMs);
    }
  }

  /**
   * Handles a handshake message from a peer. Returns false if the message was sent before that
   * peer's router last restarted, or if storing its contents would exceed a limit.
   */
  handle(from: PeerName, message: RangeHandshakeMessage, nowMs: number): boolean {
    if (from === this.#localPeer || !this.isEnabled) return true;
    const { claims } = this;
    const { claim, uses, wanted, shared } = message;
    const ringWas = claims.get(from)?.ring ?? null;
    const peerState = this.#senderState(from, claim, nowMs);
    if (peerState === null) return false;
    // Ignore an acknowledgement of a sequence number that this peer never sent. Such an
    // acknowledgement refers to a message from before a restart.
    const answers = message.answers <= peerState.sent ? message.answers : 0n;
    // Ignore stale messages. A message is stale if its sequence number is lower than one already
    // received from the sender, and it acknowledges no new message from this peer. The second
    // condition keeps one forged, high sequence number from blocking all genuine messages.
    if (message.number < peerState.received && answers <= peerState.answered) {
      this.#sendIfChanged(from, peerState, nowMs);
      return true;
    }
    const others = uses.length + wanted.length + shared.length;
    if (!claims.storeClaim(peerState, claim, others)) return false;
    if (message.epoch !== peerState.epoch) this.#resetBackoff(peerState);
    peerState.epoch = message.epoch;
    peerState.received = message.number;
    if (answers > peerState.answered) peerState.answered = answers;
    if (message.confirms === this.#epoch) peerState.vote = claims.isConsistent(peerState);
    else if (peerState.asked !== null && answers >= peerState.asked) peerState.vote = false;
    claims.learnUse(from, peerState, message);
    peerState.isClaimDisputed = false;
    peerState.isSilent = false;
    if (!isSameRange(message.universe, this.#deps.localState().universe)) {
      this.#deps.onOtherRange(from, message.universe);
    }
    this.#recordTransfer(from, peerState, message);
    const isConfirmed =
      message.confirms === this.#epoch && !this.#renewal.isDue && claims.isConsistent(peerState);
    if (isConfirmed && !peerState.confirmed) this.#resetBackoff(peerState);
    peerState.confirmed = isConfirmed;
    if (isConfirmed) this.#stopAwaiting(from);
    else this.#await(from, peerState, nowMs);
    if (isConfirmed) this.#acceptDonation(from, message, nowMs);
    // Send the local IPAM ring if the peer asked for it. Also send it if the peer claims ranges
    // that the ring assigns to other peers, because the peer's own copy may be stale.
    if (message.wantsRing || !claims.agrees(from, peerState)) this.#deps.sendRing(from);
    const isDue = message.wantsClaim || !isConfirmed || this.#hasNewDuplicates(from, peerState);
    if (message.wantsClaim && wanted.length > 0) this.#send(from, peerState, nowMs);
    else if (isDue) this.#sendIfChanged(from, peerState, nowMs);
    if (ringWas !== claim.ring) this.#askForRing(nowMs);
    this.#deps.onUpdate();
    return true;
  }

  /**
   * Returns whether a peer's announcement of its address ranges, received through gossip, is newer
   * than the stored announcement. Returns false if the announcement refers to a different IPAM
   * ring, because only handshake messages carry enough information to choose between rings.
   */
  isNewClaim(from: PeerName, claim: RangeClaim): boolean {
    const { claims } = this;
    if (!this.isEnabled || from === this.#localPeer) return false;
    if (claim.ring !== claims.localClaim.ring) return false;
    const peerState = claims.get(from);
    return peerState?.uid !== claim.uid || peerState.version < claim.version;
  }

  /** Stores the list of owned address ranges that a peer sent along with its IPAM ring. */
  handleClaim(from: PeerName, claim: RangeClaim, nowMs: number): void {
    const peerState = this.#senderState(from, claim, nowMs);
    if (peerState === null || peerState.version >= claim.version) return;
    this.claims.storeClaim(peerState, claim, peerState.told - peerState.owns.ranges.length);
  }

  /**
   * Replies to an IPAM ping with a handshake message. A peer sends a ping when it does not know
   * whether this host runs version 3, for example after the peer has restarted.
   */
  handlePing(from: PeerName, nowMs: number): void {
    const peerState = this.claims.get(from);
    if (peerState !== undefined && this.#deps.isV3Peer(from))
      this.#sendIfChanged(from, peerState, nowMs);
  }

  /**
   * Handles IPAM gossip that the peer `from` wrote itself. Gossip from a v3 peer starts the
   * handshake. Gossip from a Weave Net 2 peer counts as its confirmation of this peer's address
   * ranges. `ring` is the ID of the peer's IPAM ring, or 0 if it has none.
   */
  handleState(from: PeerName, ring: bigint, universe: AddressRange | null, nowMs: number): void {
    if (from === this.#localPeer || !this.isEnabled) return;
    const peerState = this.claims.get(from) ?? this.#add(from, nowMs);
    peerState.heardMs = nowMs;
    if (this.#deps.isV3Peer(from) || this.#deps.isMember(from)) {
      // The peer is now known to be a v3 peer, so start the handshake.
      if (peerState.epoch === 0n) this.#sendIfChanged(from, peerState, nowMs);
      return;
    }
    this.claims.storeLegacyState(from, ring, universe);
    peerState.confirmed = true;
    this.#stopAwaiting(from);
    this.#deps.onUpdate();
  }

  handleTimeout(nowMs: number): void {
    if (this.#renewal.isDue && nowMs >= this.#renewal.atMs + this.#renewal.pauseMs) {
      this.renew(nowMs);
    }
    for (const peer of this.#inFlight) {
      const peerState = this.claims.get(peer) as PeerHandshakeState;
      if (this.#hasTimedOut(peer, peerState, nowMs)) {
        peerState.isSilent = peerState.vote === null && this.#isAnswerable(peer);
        this.#stopAwaiting(peer);
        this.#deps.onUpdate();
      } else if (nowMs >= peerState.repeatAtMs) this.#sendPaced(peer, peerState, nowMs);
    }
    if (this.#isWindowFull) return;
    // Replies take longer in a larger network, because they cross more hops and longer queues.
    const minPauseMs = Math.min(this.claims.known.size * PAUSE_PER_PEER_MS, BACKOFF.maxMs);
    for (const peer of this.#queue.nextBatch(this.#donation.missing, nowMs)) {
      const peerState = this.claims.get(peer) as PeerHandshakeState;
      // A reply may have arrived while a retransmission was queued.
      const isSettled =
        peerState.confirmed &&
        !peerState.isRefused &&
        peerState.sentVersion === this.claims.localClaim.version;
      const isRefresh = this.#queue.remove(peer);
      if (isSettled && !isRefresh && !this.#awaited.has(peer)) continue;
      this.#send(peer, peerState, nowMs, isRefresh);
      peerState.repeatAtMs = Math.max(peerState.repeatAtMs, nowMs + minPauseMs);
    }
  }

  get #isWindowFull(): boolean {
    if (this.#inFlight.size < MAX_UNANSWERED_HANDSHAKES) return false;
    let unanswered = 0;
    for (const peer of this.#inFlight) {
      const { sent, answered } = this.claims.get(peer) as PeerHandshakeState;
      if (answered < sent && this.#isAnswerable(peer)) unanswered++;
    }
    return unanswered >= MAX_UNANSWERED_HANDSHAKES;
  }

  /**
   * Sends this peer's current address ranges to every peer that has not received them yet. Also
   * requests a new handshake message from peers whose last message may be out of date. It is called
   * every IPAM_TICK_INTERVAL_MS.
   */
  handleTick(nowMs: number): void {
    const { version } = this.claims.localClaim;
    for (const [peer, peerState] of this.claims.all) {
      if (!this.#deps.isV3Peer(peer)) continue;
      if (peerState.sentVersion !== version) this.#sendPaced(peer, peerState, nowMs);
      const isStale = nowMs - peerState.saidMs >= REFRESH_MS;
      const matters = peerState.uses.size + peerState.shared.length > 0 || !peerState.confirmed;
      if (isStale && (matters || peerState.isClaimDisputed || this.#spaceRequests.has(peer)))
        this.#sendPaced(peer, peerState, nowMs, true);
    }
    this.#askForRing(nowMs);
  }

  /**
   * Returns the time at which handshake messages must next be sent, or Infinity if none are
   * scheduled.
   */
  nextTimeoutMs(): number {
    const { isDue, atMs, pauseMs } = this.#renewal;
    let next = isDue ? atMs + pauseMs : Number.POSITIVE_INFINITY;
    for (const peer of this.#inFlight) {
      next = Math.min(next, (this.claims.get(peer) as PeerHandshakeState).repeatAtMs);
    }
    return this.#isWindowFull ? next : Math.min(next, this.#queue.dueMs);
  }

  // The following methods send handshake messages in response to local events.

  /** Cancels the random delay before a handshake with a new peer, because a request is waiting. */
  expedite(nowMs: number): void {
    this.#queue.resume(nowMs);
  }

  /**
   * Prepares for a space request to a peer. The peer only donates after a handshake with this host,
   * so that handshake skips the queue.
   */
  prepareSpaceRequest(donor: PeerName, nowMs: number): void {
    this.#donation.noteRequest(donor, this.#deps.localState().owns);
    const peerState = this.claims.get(donor);
    const isDue = this.isLargeNetwork && this.#awaited.has(donor);
    if (peerState !== undefined && isDue) this.#send(donor, peerState, nowMs);
  }

  /** Immediately sends the locally owned and used ranges to all peers. */
  sendToAll(nowMs: number): void {
    for (const [peer, peerState] of this.claims.all) this.#send(peer, peerState, nowMs);
  }

  /**
   * Notifies peers that local addresses have been released. Only peers that have reported duplicate
   * addresses are notified.
   */
  notifyDuplicateOwners(nowMs: number): void {
    for (const [peer, peerState] of this.claims.withForeignAddresses) {
      if (peerState.shared.length > 0) this.#sendIfChanged(peer, peerState, nowMs);
    }
  }

  /**
   * Resends the handshake message to a peer, because this host is using addresses from that peer's
   * ranges. The message lists those addresses, which prompts the peer to transfer them.
   */
  remind(peer: PeerName, nowMs: number): void {
    const peerState = this.claims.get(peer);
    if (peerState !== undefined) this.#sendIfChanged(peer, peerState, nowMs);
  }

  /**
   * Asks the range owners that have not voted yet to confirm or reject this peer's address ranges.
   * Call this when another peer claims a local range.
   */
  askOwners(nowMs: number): void {
    for (const peer of this.#deps.owners()) {
      const peerState = this.claims.get(peer);
      if (peerState === undefined || !this.#isAnswerable(peer)) continue;
      const isOpen = !this.claims.hasVoted(peerState);
      if (isOpen && nowMs - peerState.saidMs >= BACKOFF.firstMs)
        this.#sendPaced(peer, peerState, nowMs, true);
    }
  }

  #askAll(nowMs: number): ReadonlyMap<PeerName, bigint> {
    const asked = new Map<PeerName, bigint>();
    for (const [peer, peerState] of this.claims.all) {
      if (!this.#deps.isV3Peer(peer)) continue;
      this.#send(peer, peerState, nowMs, true);
      asked.set(peer, peerState.sent);
    }
    return asked;
  }

  /** Requests another peer's IPAM ring if that ring has been chosen to replace the local ring. */
  #askForRing(nowMs: number): void {
    const { ring } = this.#deps.localState();
    if (nowMs - this.#ringAskedMs < BACKOFF.firstMs || !this.claims.hasOtherRings) return;
    const preferred = this.claims.preferredRing(nowMs);
    if (preferred === null || preferred === ring) return;
    const owner = [...this.claims.all].find(([, peerState]) => peerState.ring === preferred);
    if (owner !== undefined) this.#send(...owner, nowMs);
  }

  // The following methods track transfers of address ranges. A peer must acknowledge each transfer
  // before it is given another range.

  /**
   * Returns whether an address range may be given to the peer now. The peer must use the same IPAM
   * ring, and must have acknowledged the previous transfer. Otherwise, this method stores the
   * peer's request for `takeRequests` to return later, and sends the peer a handshake message.
   */
  mayGive(to: PeerName, range: AddressRange, nowMs: number): boolean {
    if (!this.isEnabled) return true;
    const peerState = this.claims.get(to) ?? this.#add(to, nowMs);
    // Reading the claim brings its version up to date. The version therefore changes even if this
    // peer passes on a range that it has only just received, whose donor awaits a new claim.
    const { ring } = this.claims.localClaim;
    if (peerState.ring === ring && peerState.transfer === null) return true;
    this.#spaceRequests.set(to, range);
    if (peerState.transfer !== null) this.#deps.sendRing(to);
    this.#send(to, peerState, nowMs);
    return false;
  }

  /**
   * Stores a peer's request for free addresses that cannot be served yet. `takeRequests` returns
   * the request later.
   */
  defer(from: PeerName, range: AddressRange, nowMs: number): void {
    if (this.claims.all.has(from)) this.#spaceRequests.set(from, range);
    this.expedite(nowMs);
  }

  /** Removes and returns the deferred space requests that can now be served. */
  takeRequests(): { readonly peer: PeerName; readonly range: AddressRange }[] {
    const { ring } = this.#deps.localState();
    const ready: { peer: PeerName; range: AddressRange }[] = [];
    for (const [peer, range] of this.#spaceRequests) {
      const peerState = this.claims.get(peer) as PeerHandshakeState;
      if (peerState.transfer !== null || peerState.ring !== ring) continue;
      ready.push({ peer, range });
      this.#spaceRequests.delete(peer);
    }
    return ready;
  }

  /**
   * Records a donation. In a large network, it also tells the recipient which peers the range has
   * been checked with. Call this only while allocation is not paused.
   */
  noteGiven(to: PeerName, range: AddressRange, nowMs: number): void {
    const peerState = this.claims.get(to);
    if (peerState === undefined) return;
    peerState.transfer = range;
    this.claims.noteAssigned(to, range, nowMs);
    if (!this.isLargeNetwork || !this.#deps.isV3Peer(to)) return;
    // A peer that timed out is no longer awaited, but it may be using addresses in the range.
    const confirmedBy = [...this.claims.known].filter(
      (peer) => this.hasConfirmed(peer) && !this.#awaited.has(peer),
    );
    this.#send(to, peerState, nowMs, false, confirmedBy);
  }

  #acceptDonation(donor: PeerName, message: RangeHandshakeMessage, nowMs: number): void {
    const { transfer: range, claim } = message;
    if (range === null || message.confirmedBy === undefined || !this.isLargeNetwork) return;
    // Any member can add invented peers to the topology, so count only hosts with a certificate.
    const { isMember } = this.#deps;
    const remoteMembers = [...this.claims.known].filter(isMember).length - 1;
    if (isMember(this.#localPeer) && remoteMembers <= this.#batchSize) return;
    if (claim.ring !== this.#deps.localState().ring) return;
    // If a peer has already replied to this host, its reply overrides the donor's list.
    const confirmedBy = message.confirmedBy.filter(
      (peer) => (this.claims.get(peer)?.vote ?? null) === null,
    );
    this.#donation.accept({ donor, range, confirmedBy }, this.#awaited, nowMs);
  }

  /**
   * Treats the last range transfer to a peer as acknowledged if the transfer appears in that peer's
   * copy of the IPAM ring. `ownerOf` looks up an address in that peer's copy of the ring.
   */
  noteOwner(peer: PeerName, ownerOf: (address: number) => PeerName): void {
    const peerState = this.claims.get(peer);
    if (peerState?.transfer == null || ownerOf(peerState.transfer.start) === this.#localPeer)
      return;
    peerState.transfer = null;
  }

  #recordTransfer(
    from: PeerName,
    peerState: PeerHandshakeState,
    { transfer, accepted }: RangeHandshakeMessage,
  ): void {
    const isKnown = transfer !== null && this.#deps.ownerOf(transfer.start) !== from;
    peerState.accepted = isKnown ? transfer : null;
    if (peerState.transfer === null) return;
    // A peer that has already donated the range back to this peer will never acknowledge it.
    const { start } = peerState.transfer;
    const isReturned = this.#deps.ownerOf(start) === this.#localPeer;
    if (isReturned || accepted?.start === start) peerState.transfer = null;
  }

  // The following methods track which peers have yet to confirm this peer's address ranges.

  #add(peer: PeerName, nowMs: number): PeerHandshakeState {
    const peerState = this.claims.add(peer, nowMs);
    this.#resetBackoff(peerState);
    this.#await(peer, peerState, nowMs);
    return peerState;
  }

  /**
   * Returns the handshake state of the peer that sent `claim`. The state is reset first if that
   * peer has restarted. Returns null if `claim` was sent before the peer's last restart, or if too
   * many peers are already tracked.
   */
  #senderState(from: PeerName, claim: RangeClaim, nowMs: number): PeerHandshakeState | null {
    if (!this.claims.acceptsClaim(from, claim)) return null;
    const peerState = this.claims.get(from) ?? this.#add(from, nowMs);
    peerState.heardMs = nowMs;
    const { uid } = claim;
    if (peerState.uid !== uid) {
      Object.assign(peerState, { uid, version: 0n, received: 0n, answered: 0n, epoch: 0n });
    }
    return peerState;
  }

  /**
   * Pauses allocation until the remote peer confirms this peer's address ranges. All peers that are
   * not in the topology share a single timeout. Otherwise, an attacker could prolong the pause by
   * sending messages under fake peer names.
   */
  #await(peer: PeerName, peerState: PeerHandshakeState, nowMs: number): void {
    if (this.#hasTimedOut(peer, peerState, nowMs)) return;
    if (!this.claims.known.has(peer)) {
      const { sinceMs, lastMs } = this.#unknownPeerBurst;
      const isFirst = nowMs - lastMs >= UNKNOWN_PEER_QUIET_MS;
      this.#unknownPeerBurst = { sinceMs: isFirst ? nowMs : sinceMs, lastMs: nowMs };
      if (nowMs - this.#unknownPeerBurst.sinceMs >= UNKNOWN_PEER_GRACE_MS) return;
    }
    if (peerState.vote === false) this.#donation.forget(peer);
    this.#startAwaiting(peer);
  }

  #startAwaiting(peer: PeerName): void {
    this.#awaited.add(peer);
    if (!this.#queue.has(peer)) this.#inFlight.add(peer);
    this.#donation.noteAwaited(peer);
  }

  #stopAwaiting(peer: PeerName): void {
    this.#awaited.delete(peer);
    this.#inFlight.delete(peer);
    this.#donation.forget(peer);
  }

  /**
   * Returns whether to stop waiting for the remote peer to confirm this peer's address ranges. The
   * normal timeout is CONFIRM_TIMEOUT_MS. The shorter FIRST_IPAM_MESSAGE_TIMEOUT_MS applies if the
   * remote peer cannot reply, or if it disagrees but has been outvoted and claims no local range.
   */
  #hasTimedOut(peer: PeerName, peerState: PeerHandshakeState, nowMs: number): boolean {
    const { sinceMs, vote, ring } = peerState;
    const passedMs = nowMs - sinceMs;
    if (passedMs >= CONFIRM_TIMEOUT_MS || passedMs < FIRST_IPAM_MESSAGE_TIMEOUT_MS)
      return passedMs >= CONFIRM_TIMEOUT_MS;
    if (!this.#isAnswerable(peer)) return true;
    // An outvoted peer reports the addresses that it uses in a disputed range only after it has
    // given the range up. Allocating before then could duplicate one of those addresses.
    if (ring === this.#deps.localState().ring && !this.claims.isConsistent(peerState)) return false;
    return vote === false && this.claims.support(nowMs) === 'most';
  }

  /** Returns whether the peer is a v3 peer in the topology. */
  #isAnswerable(peer: PeerName): boolean {
    return this.#deps.isV3Peer(peer) && this.claims.known.has(peer);
  }

  // The following methods build and send handshake messages.

  /** Resets the backoff and duplicate suppression, so that the next message is sent promptly. */
  #resetBackoff(peerState: PeerHandshakeState): void {
    peerState.pauseMs = BACKOFF.firstMs;
    peerState.summary = '';
  }

  /** Asks a peer for a new confirmation. Its timeout starts when the message is sent. */
  #begin(peer: PeerName, peerState: PeerHandshakeState, nowMs: number): void {
    peerState.sinceMs = Number.POSITIVE_INFINITY;
    this.#sendPaced(peer, peerState, nowMs, true);
  }

  /** Sends a handshake immediately in a small network, and queues it in a large one. */
  #sendPaced(
    peer: PeerName,
    peerState: PeerHandshakeState,
    nowMs: number,
    isRefresh = false,
  ): void {
    if (this.isLargeNetwork) {
      this.#queue.add(peer, isRefresh, nowMs);
      // Leave an expired timer for `handleTimeout`. Otherwise frequent ring changes would keep a
      // silent peer in the queue, and allocation would stay paused.
      if (this.#inFlight.has(peer) && !this.#hasTimedOut(peer, peerState, nowMs))
        this.#inFlight.delete(peer);
    } else this.#send(peer, peerState, nowMs, isRefresh);
  }

  /** Sends a handshake, unless an identical one was sent recently. */
  #sendIfChanged(peer: PeerName, peerState: PeerHandshakeState, nowMs: number): void {
    const isRecent = nowMs - peerState.saidMs < peerState.pauseMs / 2;
    const isDuplicate = (): boolean =>
      peerState.summary === this.#summary(peerState, this.#reply(peer, peerState, nowMs));
    if (!isRecent || !isDuplicate()) this.#send(peer, peerState, nowMs);
  }

  #reply(peer: PeerName, peerState: PeerHandshakeState, nowMs: number): Reply {
    // A large ring is expensive to decode, so it is not requested from many peers together.
    const mayAskForRing = !this.isLargeNetwork || nowMs - this.#ringAskedMs >= BACKOFF.firstMs;
    return {
      shared: this.shared.with(peer, peerState),
      confirms: this.claims.confirms(peer, peerState),
      wantsRing: mayAskForRing && this.claims.wantsRing(peer, peerState, nowMs),
    };
  }

  #summary(
    { transfer, accepted }: PeerHandshakeState,
    { confirms, wantsRing, shared }: Reply,
  ): string {
    const localState = `${this.claims.localClaim.version} ${startsOf(this.#deps.localState().strays)}`;
    const addresses = shared.map(({ address }) => address);
    const transfers = `${transfer?.start} ${accepted?.start}`;
    return `${this.#epoch} ${confirms} ${wantsRing} ${localState} ${addresses} ${transfers}`;
  }

  #hasNewDuplicates(peer: PeerName, peerState: PeerHandshakeState): boolean {
    const known = new Set(peerState.shared.map(({ address }) => address));
    return this.shared.with(peer, peerState).some(({ address }) => !known.has(address));
  }

  #send(
    peer: PeerName,
    peerState: PeerHandshakeState,
    nowMs: number,
    isRefresh = false,
    confirmedBy?: readonly PeerName[],
  ): void {
    const { isV3Peer, ping, send, localState, used } = this.#deps;
    const needsReply = this.#queue.remove(peer) || isRefresh;
    if (this.#awaited.has(peer)) this.#inFlight.add(peer);
    peerState.sinceMs = Math.min(peerState.sinceMs, nowMs);
    peerState.repeatAtMs = nowMs + peerState.pauseMs;
    peerState.pauseMs = nextBackoffMs(BACKOFF, peerState.pauseMs);
    peerState.saidMs = nowMs;
    if (!isV3Peer(peer)) {
      ping(peer);
      return;
    }
    const reply = this.#reply(peer, peerState, nowMs);
    peerState.summary = this.#summary(peerState, reply);
    peerState.sent = this.claims.takeNumber();
    peerState.asked ??= peerState.sent;
    peerState.isRefused = reply.confirms === 0n && peerState.epoch !== 0n;
    if (reply.wantsRing) this.#ringAskedMs = nowMs;
    const { localClaim } = this.claims;
    peerState.sentVersion = localClaim.version;
    const { ring, universe, strays, readiness } = localState();
    const isKnown = peerState.ring === null || peerState.ring === ring;
    send(peer, {
      confirms: reply.confirms,
      wantsRing: reply.wantsRing,
      shared: reply.shared,
      epoch: this.#epoch,
      number: peerState.sent,
      answers: peerState.received,
      claim: localClaim,
      universe,
      readiness,
      wantsClaim: needsReply || !peerState.confirmed || this.#spaceRequests.has(peer),
      uses: (isKnown ? strays : used()).slice(0, MAX_IPAM_HANDSHAKE_LIST_LENGTH),
      wanted: this.shared.wanted,
      transfer: peerState.transfer,
      accepted: peerState.accepted,
      confirmedBy,
    });
  }
}

const newEpoch = (random: Random): bigint => random.uint64() | 1n;
const startsOf = (ranges: readonly AddressRange[]): number[] => ranges.map(({ start }) => start);
