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
 * Legacy peers do not support the handshake. Any gossip state from a legacy peer counts as its
 * confirmation.
 *
 * This file decides when to send, reply and wait. range-claims.ts evaluates the replies, and
 * shared-addresses.ts tracks addresses that are in use on several peers.
 */
import type { PeerName } from '../../core/peer-name.js';
import type { Random } from '../../core/random.js';
import { type AddressRange, isSameRange } from '../space/range.js';
import { MAX_HANDSHAKE_ENTRIES, type RangeClaim, type RangeHandshakeMessage } from './codec.js';
import {
  FIRST_MESSAGE_TIMEOUT_MS,
  type HandshakePeer,
  PeerRangeClaims,
  type PeerRangeClaimsDeps,
} from './range-claims.js';
import { SharedAddresses, type SharedAddressesDeps } from './shared-addresses.js';

/**
 * How long to wait for a v3 peer's confirmation. A dead peer leaves the topology well before this
 * expires.
 */
const CONFIRM_TIMEOUT_MS = 60_000;
/** How long to track a peer that sends messages before it appears in the topology. */
const EARLY_MS = 5_000;
/** Quiet period after which peers outside the topology may pause allocation again. */
const EARLY_PAUSE_MS = 60_000;
const FIRST_PAUSE_MS = 50;
const MAX_PAUSE_MS = 2_000;
/** Time without a new epoch after which the backoff between epochs is reset. */
const QUIET_MS = 10_000;
/**
 * Interval for polling peers that use duplicate or stranded addresses, which they may release
 * without notice.
 */
const REFRESH_MS = 10_000;

export interface RangeHandshakesDeps extends PeerRangeClaimsDeps, SharedAddressesDeps {
  readonly random: Random;
  /** Returns the owner of an address according to the local ring. */
  readonly ownerOf: (address: number) => PeerName;
  readonly send: (to: PeerName, handshake: RangeHandshakeMessage) => void;
  /** Prompts a peer of unknown version to send its state. */
  readonly ping: (to: PeerName) => void;
  readonly sendRing: (to: PeerName) => void;
  /** Called when a peer is configured with a different allocation range. */
  readonly onOtherRange: (peer: PeerName, range: AddressRange) => void;
  /**
   * Called when a peer's message may have unblocked pending requests or changed the blocked ranges.
   */
  readonly onNews: () => void;
}

/** The handshake fields that depend on what the peer has reported. */
type Reply = Pick<RangeHandshakeMessage, 'confirms' | 'wantsRing' | 'shared'>;

export class RangeHandshakes {
  readonly #deps: RangeHandshakesDeps;
  readonly #localPeer: PeerName;
  /**
   * Whether handshakes are enabled. If not, the allocator behaves like Weave Net 2 and needs no
   * confirmations.
   */
  readonly isOn: boolean;
  readonly claims: PeerRangeClaims;
  readonly shared: SharedAddresses;
  /** Peers whose confirmation is outstanding. BOUNDED by the size of the peer table. */
  readonly #awaited = new Set<PeerName>();
  /**
   * Start time of the current burst of messages from peers outside the topology, and the time of
   * the latest one.
   */
  #early = { sinceMs: Number.NEGATIVE_INFINITY, lastMs: Number.NEGATIVE_INFINITY };
  #epoch: bigint;
  /**
   * Rate limit for epoch changes: the time of the last change, the backoff, and whether another
   * change is pending.
   */
  #renewal = { atMs: Number.NEGATIVE_INFINITY, pauseMs: 0, isDue: false };
  #ringAskedMs = Number.NEGATIVE_INFINITY;

  constructor(localPeer: PeerName, isOn: boolean, deps: RangeHandshakesDeps) {
    this.#localPeer = localPeer;
    this.isOn = isOn;
    this.#deps = deps;
    this.#epoch = newEpoch(deps.random);
    this.claims = new PeerRangeClaims(localPeer, deps);
    this.shared = new SharedAddresses(localPeer, this.claims, deps, (nowMs) => this.#askAll(nowMs));
  }

  /** Connected peers that have not confirmed the local ranges. */
  get awaited(): ReadonlySet<PeerName> {
    return this.#awaited;
  }

  hasConfirmed(peer: PeerName): boolean {
    return this.claims.get(peer)?.confirmed ?? false;
  }

  // Inputs: topology changes, ring changes, messages and timers.

  /**
   * Starts handshakes with new peers and forgets departed ones. `known` is the set of peers now in
   * the topology.
   */
  updateTopology(known: ReadonlySet<PeerName>, nowMs: number): void {
    if (!this.isOn) return;
    const { claims: partners } = this;
    const before = partners.known;
    partners.updateTopology(known, nowMs);
    for (const [peer, { heardMs }] of partners.all) {
      if (known.has(peer) || nowMs - heardMs < EARLY_MS) continue;
      partners.forget(peer);
      this.#awaited.delete(peer);
    }
    for (const peer of known) {
      if (peer === this.#localPeer) continue;
      const partner = partners.get(peer);
      if (partner === undefined) this.#send(peer, this.#add(peer, nowMs), nowMs);
      else if (!before.has(peer) && !partner.confirmed) {
        // The peer sent a message before it appeared in the topology, so it may not be awaited yet.
        partner.sinceMs = nowMs;
        this.#awaited.add(peer);
      }
    }
  }

  /** Starts a new epoch and asks all peers to confirm the local ranges again. */
  renew(nowMs: number): void {
    if (!this.isOn) return;
    for (const [peer, partner] of this.claims.all) {
      partner.sinceMs = nowMs;
      partner.confirmed = false;
      partner.vote = null;
      partner.isSilent = false;
      this.#await(peer, partner, nowMs);
    }
    // Rate-limit new epochs, so that peers with a persistent conflict do not flood each other.
    const { atMs, pauseMs } = this.#renewal;
    if (nowMs < atMs + pauseMs) {
      this.#renewal.isDue = true;
      return;
    }
    const isQuiet = nowMs >= atMs + QUIET_MS;
    this.#renewal = {
      atMs: nowMs,
      pauseMs: isQuiet ? FIRST_PAUSE_MS : Math.min(2 * pauseMs, MAX_PAUSE_MS),
      isDue: false,
    };
    this.#epoch = newEpoch(this.#deps.random);
    for (const [peer, partner] of this.claims.all) {
      partner.asked = null;
      this.#resetBackoff(partner);
      this.#send(peer, partner, nowMs);
    }
  }

  /**
   * Retries unfinished handshakes, because a change to the ring or the peers may have resolved a
   * conflict.
   */
  retry(nowMs: number): void {
    const { claims: partners } = this;
    const { ring } = this.#deps.word();
    for (const [peer, partner] of partners.all) {
      const isOther = partner.ring !== null && partner.ring !== 0n && partner.ring !== ring;
      if (isOther && !partners.isConsistent(partner)) this.#await(peer, partner, nowMs);
    }
    for (const [peer, partner] of partners.all) {
      if (partner.isRefused || this.#awaited.has(peer)) this.#sendIfChanged(peer, partner, nowMs);
    }
  }

  /**
   * Handles a handshake message. Returns false if it is from a previous router process or exceeds a
   * storage limit.
   */
  handle(from: PeerName, message: RangeHandshakeMessage, nowMs: number): boolean {
    if (from === this.#localPeer || !this.isOn) return true;
    const { claims: partners } = this;
    const { claim: word, uses, wanted, shared } = message;
    const ringWas = partners.get(from)?.ring ?? null;
    const partner = this.#senderState(from, word, nowMs);
    if (partner === null) return false;
    // Ignore an acknowledgement of a sequence number that was never sent. It predates a restart of
    // one of the peers.
    const answers = message.answers <= partner.sent ? message.answers : 0n;
    // Ignore reordered messages. The stored sequence number may have been forged, so a message that
    // acknowledges a newer local message is always accepted.
    if (message.number < partner.received && answers <= partner.answered) {
      this.#sendIfChanged(from, partner, nowMs);
      return true;
    }
    const others = uses.length + wanted.length + shared.length;
    if (!partners.storeClaim(partner, word, others)) return false;
    if (message.epoch !== partner.epoch) this.#resetBackoff(partner);
    partner.epoch = message.epoch;
    partner.received = message.number;
    if (answers > partner.answered) partner.answered = answers;
    if (message.confirms === this.#epoch) partner.vote = partners.isConsistent(partner);
    else if (partner.asked !== null && answers >= partner.asked) partner.vote = false;
    partners.learnUse(partner, message);
    partner.isSilent = false;
    if (!isSameRange(message.universe, this.#deps.word().universe)) {
      this.#deps.onOtherRange(from, message.universe);
    }
    this.#recordTransfer(from, partner, message);
    const isConfirmed =
      message.confirms === this.#epoch && !this.#renewal.isDue && partners.isConsistent(partner);
    if (isConfirmed && !partner.confirmed) this.#resetBackoff(partner);
    partner.confirmed = isConfirmed;
    if (isConfirmed) this.#awaited.delete(from);
    else this.#await(from, partner, nowMs);
    // Send our ring if the peer asked for it, or if the copies differ and the peer's may be stale.
    if (message.wantsRing || !partners.agrees(from, partner)) this.#deps.sendRing(from);
    const isDue = message.wantsClaim || !isConfirmed || this.#hasNewDuplicates(from, partner);
    if (message.wantsClaim && wanted.length > 0) this.#send(from, partner, nowMs);
    else if (isDue) this.#sendIfChanged(from, partner, nowMs);
    if (ringWas !== word.ring) this.#askForRing(nowMs);
    this.#deps.onNews();
    return true;
  }

  /**
   * Returns whether a range claim received with a ring is new and refers to the local ring. Claims
   * for other rings are only accepted in handshakes, which also carry the peer's readiness to give
   * its ring up.
   */
  isNewClaim(from: PeerName, word: RangeClaim): boolean {
    const { claims: partners } = this;
    if (!this.isOn || from === this.#localPeer) return false;
    if (word.ring !== partners.localClaim.ring) return false;
    const partner = partners.get(from);
    return partner?.uid !== word.uid || partner.version < word.version;
  }

  /** Stores a range claim that arrived with a peer's ring. */
  handleClaim(from: PeerName, word: RangeClaim, nowMs: number): void {
    const partner = this.#senderState(from, word, nowMs);
    if (partner === null || partner.version >= word.version) return;
    this.claims.storeClaim(partner, word, partner.told - partner.owns.ranges.length);
  }

  /**
   * Replies to a ping from a peer that does not know our version, for example because it has
   * restarted.
   */
  handlePing(from: PeerName, nowMs: number): void {
    const partner = this.claims.get(from);
    if (partner !== undefined && this.#deps.isV3Peer(from))
      this.#sendIfChanged(from, partner, nowMs);
  }

  /** Handles a gossip state that the peer itself wrote. `ring` is 0 if the peer has no ring. */
  handleState(from: PeerName, ring: bigint, universe: AddressRange | null, nowMs: number): void {
    if (from === this.#localPeer || !this.isOn) return;
    const partner = this.claims.get(from) ?? this.#add(from, nowMs);
    partner.heardMs = nowMs;
    if (this.#deps.isV3Peer(from) || this.#deps.isMember(from)) {
      // The peer is now known to be a v3 peer, so start the handshake.
      if (partner.epoch === 0n) this.#sendIfChanged(from, partner, nowMs);
      return;
    }
    this.claims.storeLegacyState(from, ring, universe);
    partner.confirmed = true;
    this.#awaited.delete(from);
    this.#deps.onNews();
  }

  handleTimeout(nowMs: number): void {
    if (this.#renewal.isDue && nowMs >= this.#renewal.atMs + this.#renewal.pauseMs) {
      this.renew(nowMs);
    }
    for (const peer of this.#awaited) {
      const partner = this.claims.get(peer) as HandshakePeer;
      if (this.#hasTimedOut(peer, partner, nowMs)) {
        partner.isSilent = partner.vote === null && this.#isAnswerable(peer);
        this.#awaited.delete(peer);
        this.#deps.onNews();
      } else if (nowMs >= partner.repeatAtMs) this.#send(peer, partner, nowMs);
    }
  }

  /** Runs every TICK_MS. Sends changed range claims and refreshes stale handshakes. */
  handleTick(nowMs: number): void {
    const { version } = this.claims.localClaim;
    for (const [peer, partner] of this.claims.all) {
      if (!this.#deps.isV3Peer(peer)) continue;
      if (partner.toldVersion !== version) this.#send(peer, partner, nowMs);
      const isStale = nowMs - partner.saidMs >= REFRESH_MS;
      const matters = partner.uses.size + partner.shared.length > 0 || !partner.confirmed;
      if (isStale && (matters || partner.request !== null)) this.#send(peer, partner, nowMs, true);
    }
    this.#askForRing(nowMs);
  }

  /** Returns the time of the next resend or epoch change, or Infinity if none is pending. */
  nextTimeoutMs(): number {
    const { isDue, atMs, pauseMs } = this.#renewal;
    let next = isDue ? atMs + pauseMs : Number.POSITIVE_INFINITY;
    for (const peer of this.#awaited) {
      next = Math.min(next, (this.claims.get(peer) as HandshakePeer).repeatAtMs);
    }
    return next;
  }

  // Handshakes triggered by local events.

  /** Immediately sends the locally owned and used ranges to all peers. */
  sendToAll(nowMs: number): void {
    for (const [peer, partner] of this.claims.all) this.#send(peer, partner, nowMs);
  }

  /** Notifies the peers that have duplicate addresses after local addresses were released. */
  notifyDuplicateOwners(nowMs: number): void {
    for (const [peer, partner] of this.claims.all) {
      if (partner.shared.length > 0) this.#sendIfChanged(peer, partner, nowMs);
    }
  }

  /** Resends the handshake to a peer that owns addresses in use on this host. */
  remind(peer: PeerName, nowMs: number): void {
    const partner = this.claims.get(peer);
    if (partner !== undefined) this.#sendIfChanged(peer, partner, nowMs);
  }

  /**
   * Asks the range owners that have not voted yet to vote, because another peer claims a local
   * range.
   */
  askOwners(nowMs: number): void {
    for (const peer of this.#deps.owners()) {
      const partner = this.claims.get(peer);
      if (partner === undefined || !this.#isAnswerable(peer)) continue;
      const isOpen = !this.claims.hasVoted(partner);
      if (isOpen && nowMs - partner.saidMs >= FIRST_PAUSE_MS)
        this.#send(peer, partner, nowMs, true);
    }
  }

  #askAll(nowMs: number): ReadonlyMap<PeerName, bigint> {
    const asked = new Map<PeerName, bigint>();
    for (const [peer, partner] of this.claims.all) {
      if (!this.#deps.isV3Peer(peer)) continue;
      this.#send(peer, partner, nowMs, true);
      asked.set(peer, partner.sent);
    }
    return asked;
  }

  /** Requests the preferred ring from a peer that has it, unless it is already the local ring. */
  #askForRing(nowMs: number): void {
    const { ring } = this.#deps.word();
    if (nowMs - this.#ringAskedMs < FIRST_PAUSE_MS) return;
    const preferred = this.claims.preferredRing(nowMs);
    if (preferred === null || preferred === ring) return;
    const owner = [...this.claims.all].find(([, partner]) => partner.ring === preferred);
    if (owner !== undefined) this.#send(...owner, nowMs);
  }

  // Range transfers. A peer must acknowledge each transfer before it receives the next.

  /**
   * Returns whether space may be transferred to a peer, which must have the same ring and have
   * acknowledged the last transfer. Otherwise the request is deferred and a handshake is sent. The
   * caller should then call `takeRequests` after the next update.
   */
  mayGive(to: PeerName, range: AddressRange, nowMs: number): boolean {
    if (!this.isOn) return true;
    const partner = this.claims.get(to) ?? this.#add(to, nowMs);
    const { ring } = this.#deps.word();
    if (partner.ring === ring && partner.gift === null) return true;
    partner.request = range;
    if (partner.gift !== null) this.#deps.sendRing(to);
    this.#send(to, partner, nowMs);
    return false;
  }

  /** Defers a space request that cannot be served now. `takeRequests` returns it later. */
  defer(from: PeerName, range: AddressRange): void {
    const partner = this.claims.get(from);
    if (partner !== undefined) partner.request = range;
  }

  /** Removes and returns the deferred space requests that can now be served. */
  takeRequests(): { readonly peer: PeerName; readonly range: AddressRange }[] {
    const { ring } = this.#deps.word();
    const ready: { peer: PeerName; range: AddressRange }[] = [];
    for (const [peer, partner] of this.claims.all) {
      if (partner.request === null || partner.gift !== null || partner.ring !== ring) continue;
      ready.push({ peer, range: partner.request });
      partner.request = null;
    }
    return ready;
  }

  noteGiven(to: PeerName, range: AddressRange): void {
    const partner = this.claims.get(to);
    if (partner !== undefined) partner.gift = range;
  }

  /**
   * Treats the last transfer as acknowledged if the peer's own ring no longer assigns that range to
   * this peer.
   */
  noteOwner(peer: PeerName, ownerOf: (address: number) => PeerName): void {
    const partner = this.claims.get(peer);
    if (partner?.gift == null || ownerOf(partner.gift.start) === this.#localPeer) return;
    partner.gift = null;
  }

  #recordTransfer(
    from: PeerName,
    partner: HandshakePeer,
    { gift, accepted }: RangeHandshakeMessage,
  ): void {
    const isKnown = gift !== null && this.#deps.ownerOf(gift.start) !== from;
    partner.accepted = isKnown ? gift : null;
    if (accepted !== null && partner.gift?.start === accepted.start) partner.gift = null;
  }

  // Tracking of outstanding confirmations.

  #add(peer: PeerName, nowMs: number): HandshakePeer {
    const partner = this.claims.add(peer, nowMs);
    this.#resetBackoff(partner);
    this.#await(peer, partner, nowMs);
    return partner;
  }

  /**
   * Returns the state for the sender of a range claim, resetting it if the sender has restarted.
   * Returns null if the claim is from a previous router process or the peer table is full.
   */
  #senderState(from: PeerName, word: RangeClaim, nowMs: number): HandshakePeer | null {
    if (!this.claims.acceptsClaim(from, word)) return null;
    const partner = this.claims.get(from) ?? this.#add(from, nowMs);
    partner.heardMs = nowMs;
    const { uid } = word;
    if (partner.uid !== uid) {
      Object.assign(partner, { uid, version: 0n, received: 0n, answered: 0n, epoch: 0n });
    }
    return partner;
  }

  /**
   * Pauses allocation until the peer confirms. An attacker can send messages under fake peer names,
   * so all peers outside the topology share a single timeout.
   */
  #await(peer: PeerName, partner: HandshakePeer, nowMs: number): void {
    if (this.#hasTimedOut(peer, partner, nowMs)) return;
    if (!this.claims.known.has(peer)) {
      const { sinceMs, lastMs } = this.#early;
      const isFirst = nowMs - lastMs >= EARLY_PAUSE_MS;
      this.#early = { sinceMs: isFirst ? nowMs : sinceMs, lastMs: nowMs };
      if (nowMs - this.#early.sinceMs >= EARLY_MS) return;
    }
    this.#awaited.add(peer);
  }

  /**
   * Returns whether to stop waiting for the peer's confirmation. The timeout is shorter if the peer
   * cannot reply or has been outvoted.
   */
  #hasTimedOut(peer: PeerName, { sinceMs, vote }: HandshakePeer, nowMs: number): boolean {
    const passedMs = nowMs - sinceMs;
    if (passedMs >= CONFIRM_TIMEOUT_MS || passedMs < FIRST_MESSAGE_TIMEOUT_MS)
      return passedMs >= CONFIRM_TIMEOUT_MS;
    if (!this.#isAnswerable(peer)) return true;
    return vote === false && this.claims.support(nowMs) === 'most';
  }

  /** Returns whether the peer is a v3 peer in the topology. */
  #isAnswerable(peer: PeerName): boolean {
    return this.#deps.isV3Peer(peer) && this.claims.known.has(peer);
  }

  // Sending handshakes.

  /** Resets the backoff and duplicate suppression, so that the next message is sent promptly. */
  #resetBackoff(partner: HandshakePeer): void {
    partner.pauseMs = FIRST_PAUSE_MS;
    partner.summary = '';
  }

  /** Sends a handshake, unless an identical one was sent recently. */
  #sendIfChanged(peer: PeerName, partner: HandshakePeer, nowMs: number): void {
    const isRecent = nowMs - partner.saidMs < partner.pauseMs / 2;
    const isDuplicate = (): boolean =>
      partner.summary === this.#summary(partner, this.#reply(peer, partner, nowMs));
    if (!isRecent || !isDuplicate()) this.#send(peer, partner, nowMs);
  }

  #reply(peer: PeerName, partner: HandshakePeer, nowMs: number): Reply {
    return {
      shared: this.shared.with(peer, partner),
      confirms: this.claims.confirms(peer, partner),
      wantsRing: this.claims.wantsRing(peer, partner, nowMs),
    };
  }

  #summary({ gift, accepted }: HandshakePeer, { confirms, wantsRing, shared }: Reply): string {
    const word = `${this.claims.localClaim.version} ${startsOf(this.#deps.word().strays)}`;
    const addresses = shared.map(({ address }) => address);
    const gifts = `${gift?.start} ${accepted?.start}`;
    return `${this.#epoch} ${confirms} ${wantsRing} ${word} ${addresses} ${gifts}`;
  }

  #hasNewDuplicates(peer: PeerName, partner: HandshakePeer): boolean {
    const known = new Set(partner.shared.map(({ address }) => address));
    return this.shared.with(peer, partner).some(({ address }) => !known.has(address));
  }

  #send(peer: PeerName, partner: HandshakePeer, nowMs: number, isRefresh = false): void {
    const { isV3Peer, ping, send, word, used } = this.#deps;
    partner.repeatAtMs = nowMs + partner.pauseMs;
    partner.pauseMs = Math.min(2 * partner.pauseMs, MAX_PAUSE_MS);
    partner.saidMs = nowMs;
    if (!isV3Peer(peer)) {
      ping(peer);
      return;
    }
    const reply = this.#reply(peer, partner, nowMs);
    partner.summary = this.#summary(partner, reply);
    partner.sent = this.claims.takeNumber();
    partner.asked ??= partner.sent;
    partner.isRefused = reply.confirms === 0n && partner.epoch !== 0n;
    if (reply.wantsRing) this.#ringAskedMs = nowMs;
    const { localClaim } = this.claims;
    partner.toldVersion = localClaim.version;
    const { ring, universe, strays, readiness } = word();
    const isKnown = partner.ring === null || partner.ring === ring;
    send(peer, {
      ...reply,
      epoch: this.#epoch,
      number: partner.sent,
      answers: partner.received,
      claim: localClaim,
      universe,
      readiness,
      wantsClaim: isRefresh || !partner.confirmed || partner.request !== null,
      uses: (isKnown ? strays : used()).slice(0, MAX_HANDSHAKE_ENTRIES),
      wanted: this.shared.wanted,
      gift: partner.gift,
      accepted: partner.accepted,
    });
  }
}

const newEpoch = (random: Random): bigint => random.uint64() | 1n;
const startsOf = (ranges: readonly AddressRange[]): number[] => ranges.map(({ start }) => start);
