/**
 * Handles the IPAM states, handshakes and space requests that peers send.
 * Source: spec/weave-net-2/ipam.md 8.
 */
import { ProtocolError } from '../lib/core/errors.ts';
import { formatPeerName, type PeerName, UNKNOWN_PEER } from '../lib/core/peer-name.ts';
import type { GossipData } from '../mesh/gossip/gossip-channel.ts';
import type { IpamActionQueue } from './action-queue.ts';
import type { AllocationState } from './allocation/allocation-state.ts';
import type { PendingAddressRequests } from './allocation/pending-requests.ts';
import type { AllocationPauseTracker } from './allocation-pause-tracker.ts';
import type { RingConflictReporter } from './peers/conflict-reporter.ts';
import type { InitialRingConsensus } from './peers/initial-ring-consensus.ts';
import {
  decodeIpamState,
  decodeIpamUnicast,
  encodeIpamUnicast,
  type IpamGossipState,
  type ReceivedRing,
} from './peers/message-codec.ts';
import type { IpamMessageSender } from './peers/message-sender.ts';
import type { IpamSignatures } from './peers/message-signatures.ts';
import { isMisled } from './peers/ownership-votes.ts';
import type { IpamPeerTable } from './peers/peer-table.ts';
import { findNeighbourCorrection, planRingMerge } from './peers/plan-ring-merge.ts';
import type { RangeHandshakeManager } from './peers/range-handshake.ts';
import { preferredRing } from './peers/ring-preference.ts';
import type { PeerDepartureHandler } from './removal/departure-handler.ts';
import { validateIpamRing } from './ring/ring.ts';
import { checkRingsMergeable } from './ring/ring-merge.ts';
import { type AddressRange, formatRangeAsCidr, isSameRange } from './space/address-range.ts';
import type { IpamTuning } from './tuning.ts';

export interface RingGossipDeps {
  readonly peers: IpamPeerTable;
  readonly allocationState: AllocationState;
  readonly ringConsensus: InitialRingConsensus;
  readonly requests: PendingAddressRequests;
  readonly outbox: IpamActionQueue;
  readonly handshakes: RangeHandshakeManager;
  readonly signatures: IpamSignatures;
  readonly sender: IpamMessageSender;
  readonly departures: PeerDepartureHandler;
  readonly conflictReporter: RingConflictReporter;
  /** While allocation is paused, no addresses may be given to other peers either. */
  readonly pauseTracker: Pick<AllocationPauseTracker, 'reason'>;
  readonly tuning: IpamTuning;
  /**
   * Called when the IPAM ring changes. If `isDisputed` is true, the connected peers must be asked
   * to confirm again that this peer owns its address ranges.
   */
  readonly onRingChanged: (nowMs: number, isDisputed: boolean) => void;
  readonly countEvent: (event: string) => void;
}

/**
 * Gossip data that encodes the current state at send time, so that queued updates collapse into one
 * message.
 */
export class IpamGossipUpdate implements GossipData {
  readonly #encode: () => Uint8Array;

  constructor(encode: () => Uint8Array) {
    this.#encode = encode;
  }

  encode(): Iterable<Uint8Array> {
    return [this.#encode()];
  }

  merge(newer: GossipData): GossipData {
    return newer;
  }
}

/** Another peer's broadcast, relayed unchanged. A later broadcast from that peer replaces it. */
export class RelayedIpamBroadcast extends IpamGossipUpdate {
  readonly bufferedBytes: number;

  constructor(payload: Uint8Array) {
    const copy = new Uint8Array(payload);
    super(() => copy);
    this.bufferedBytes = copy.length;
  }
}

type StateWithRing = IpamGossipState & { readonly ring: ReceivedRing };

/**
 * How an IPAM message arrived. `gossip` comes directly from a neighbour, `broadcast` may have been
 * relayed by other peers, and `unicast` was addressed to this peer alone.
 */
type GossipDeliveryKind = 'gossip' | 'broadcast' | 'unicast';

export class RingGossip {
  readonly #localPeer: PeerName;
  readonly #deps: RingGossipDeps;

  constructor(localPeer: PeerName, deps: RingGossipDeps) {
    this.#localPeer = localPeer;
    this.#deps = deps;
  }

  /**
   * Handles a neighbour's gossip.
   * @throws {DecodeError} If the payload is malformed. No state is changed in that case.
   */
  handleGossip(payload: Uint8Array, neighbour: PeerName, nowMs: number): void {
    const state = this.#decode(() => decodeIpamState(payload));
    this.#handleState(state, neighbour, 'gossip', nowMs);
  }

  /**
   * Handles IPAM state that another peer has broadcast. Returns the data to relay, or null if the
   * local state is to be relayed in its place, as Weave Net 2 does.
   * @throws {DecodeError} If the payload is malformed. No state is changed in that case.
   */
  handleBroadcast(payload: Uint8Array, source: PeerName, nowMs: number): GossipData | null {
    const state = this.#decode(() => decodeIpamState(payload));
    this.#handleState(state, source, 'broadcast', nowMs);
    // Peers only accept a donation together with the donor's signed range claim, so the original
    // message must reach them. That is unsafe with legacy peers, which disconnect from a neighbour
    // that relays a conflicting ring.
    const { peers, handshakes } = this.#deps;
    if (!handshakes.isLargeNetwork || state.ring?.peer !== source) return null;
    const isV3 = (peer: PeerName): boolean =>
      peers.v3Peers.has(peer) || this.#deps.signatures.hasKey(peer);
    return [...peers.knownPeers].every(isV3) ? new RelayedIpamBroadcast(payload) : null;
  }

  /**
   * Handles a space request, denial, IPAM ring update or handshake.
   * @throws {DecodeError} If the payload is malformed. No state is changed in that case.
   */
  handleUnicast(payload: Uint8Array, source: PeerName, nowMs: number): void {
    const message = this.#decode(() => decodeIpamUnicast(payload));
    const { requests, countEvent, peers, handshakes, signatures } = this.#deps;
    switch (message?.type) {
      case undefined:
        countEvent('ipam-unicasts-unknown');
        return;
      case 'space-request':
        countEvent('ipam-space-requests-received');
        this.#handleSpaceRequest(message.range, source, nowMs);
        return;
      case 'denied':
        countEvent('ipam-space-requests-denied');
        requests.handleDenied(message.range, source, nowMs);
        return;
      case 'ring-update': {
        const ballot = message.state.v3?.ballot ?? null;
        const isBallotOnly = ballot?.rangesDigest !== undefined && message.state.ring === null;
        if (!isBallotOnly) this.#handleState(message.state, source, 'unicast', nowMs);
        if (ballot !== null) this.#deps.departures.votes.handleBallot(source, ballot, nowMs);
        return;
      }
      case 'handshake':
        if (this.#deps.tuning.isLegacyOnly) return;
        if (!signatures.verifyHandshake(source, payload, nowMs)) {
          countEvent('ipam-messages-forged');
          return;
        }
        peers.learnV3Peers(new Set([source]), source);
        if (handshakes.handleMessage(source, message.handshake, nowMs))
          peers.learnReclaimDelay(source, message.handshake.reclaimAfterMs);
        else countEvent('ipam-handshakes-refused');
    }
  }

  #decode<T>(decode: () => T): T {
    try {
      return decode();
    } catch (error) {
      this.#deps.countEvent('ipam-messages-malformed');
      throw error;
    }
  }

  #handleState(
    received: IpamGossipState,
    sender: PeerName,
    delivery: GossipDeliveryKind,
    nowMs: number,
  ): void {
    const state = this.#deps.tuning.isLegacyOnly ? { ...received, v3: null } : received;
    const { peers, allocationState, ringConsensus, handshakes, signatures, countEvent } =
      this.#deps;
    // Reject a message in the Weave Net 2 format if its sender has a host key. Only version 3 peers
    // have host keys, so the message must be forged. Broadcasts are exempt, because a Weave Net 2
    // peer that relays a broadcast replaces the payload with its own state.
    if (state.v3 === null && delivery !== 'broadcast' && signatures.hasKey(sender)) {
      countEvent('ipam-messages-forged');
      return;
    }
    peers.learnNicknames(state.nicknames);
    if (state.v3 === null && delivery !== 'broadcast') peers.markLegacy(sender);
    if (state.v3 !== null) {
      // For a broadcast, the sender did not necessarily write the payload, because a relaying peer
      // replaces the payload with its own state.
      const speaker = delivery === 'broadcast' ? null : sender;
      const isNew = peers.learnV3Peers(state.v3.v3Peers, speaker);
      if (isNew) handshakes.retryUnfinished(nowMs);
    }
    const claim = state.v3?.claim ?? null;
    const writer = state.ring?.peer ?? UNKNOWN_PEER;
    if (claim !== null && handshakes.isNewClaim(writer, claim)) {
      if (signatures.verifyClaim(writer, claim, nowMs))
        handshakes.handleClaim(writer, claim, nowMs);
      else countEvent('ipam-messages-forged');
    }
    const hasRing = !allocationState.ring.isEmpty;
    if (state.ring !== null) this.#handleRing(state as StateWithRing, sender, delivery, nowMs);
    else {
      // Don't attribute a broadcast state to the sender, because a legacy peer that relays a
      // broadcast replaces the payload with its own state.
      if (delivery !== 'broadcast') handshakes.handleState(sender, 0n, null, nowMs);
      if (delivery === 'unicast') handshakes.handlePing(sender, nowMs);
      const isAddressed = delivery !== 'gossip';
      // Don't count the sender of a ping as a Paxos voter. Observers and peers with a different
      // allocation range also send pings.
      const isPing = delivery === 'unicast' && state.paxos?.length === 0;
      // The sender has no IPAM ring. If it runs Weave Net 2, reply with the local ring. A v3 peer
      // does not need this reply, because it requests the ring in its handshake message.
      if (hasRing && isAddressed && !(handshakes.isEnabled && state.v3 !== null)) {
        this.#deps.sender.sendRing(sender, nowMs);
      } else if (hasRing || isPing) return;
      else if (state.paxos !== null) ringConsensus.handleVotes(state.paxos, sender);
      else if (isAddressed && ringConsensus.isElector) ringConsensus.start();
    }
  }

  #handleRing(
    { ring, v3: v3Fields }: StateWithRing,
    sender: PeerName,
    delivery: GossipDeliveryKind,
    nowMs: number,
  ): void {
    const { allocationState, onRingChanged, handshakes, signatures } = this.#deps;
    const writer = ring.peer === 0 ? sender : ring.peer;
    const id = allocationState.ring.idOf(ring);
    const isLegacy = v3Fields === null && !signatures.hasKey(writer);
    if (isLegacy || writer === sender) handshakes.handleState(writer, id, ring, nowMs);
    handshakes.notePeerRing(writer, ring);
    const localRing = allocationState.ring;
    const isOther =
      !localRing.isEmpty &&
      id !== localRing.id &&
      localRing.seeds.length > 0 &&
      ring.seeds.length > 0;
    if (!isSameRange(ring, localRing.range) && handshakes.isEnabled) {
      this.#deps.conflictReporter.reportRangeMismatch(writer, ring, nowMs);
      return;
    }
    if (!isOther || !handshakes.isEnabled) {
      this.#mergeRing(ring, sender, nowMs, delivery === 'gossip' && writer === sender);
      return;
    }
    if (preferredRing(handshakes.evidence, nowMs) === id) this.#adoptRing(ring, writer, nowMs);
    else if (isLegacy && handshakes.evidence.claims.legacyRingIds.has(localRing.id))
      this.#mergeRing(ring, sender, nowMs);
    if (allocationState.ring.id === id) onRingChanged(nowMs, true);
  }

  /**
   * Replaces the local IPAM ring with another peer's ring. This happens when the two rings were
   * created independently and the other ring has been chosen as the one to keep.
   */
  #adoptRing(ring: ReceivedRing, writer: PeerName, nowMs: number): void {
    const { allocationState, outbox, peers, countEvent } = this.#deps;
    try {
      validateIpamRing(ring);
    } catch (error) {
      this.#rejectRing(error, ring, writer, nowMs);
      return;
    }
    allocationState.adoptRing(ring);
    countEvent('ipam-rings-adopted');
    outbox.log(
      'warn',
      'IPAM was initialised independently on two groups of peers; adopting the IPAM ring of the other group',
      {
        peer: peers.describe(writer),
        kept: `${allocationState.allocations.addressCount}`,
      },
    );
  }

  /**
   * Merges a received IPAM ring. `isFirstHand` is true if the ring is the sending neighbour's own
   * copy, rather than a relayed copy.
   */
  #mergeRing(ring: ReceivedRing, sender: PeerName, nowMs: number, isFirstHand = false): void {
    const { allocationState, handshakes, conflictReporter, peers, tuning } = this.#deps;
    try {
      checkRingsMergeable(allocationState.ring.state, ring);
      const isCorrected = isFirstHand && this.#correctRing(ring);
      const { evidence } = handshakes;
      const { space } = allocationState;
      const plan = planRingMerge(ring, { evidence, space, v3Peers: peers.v3Peers, tuning }, nowMs);
      conflictReporter.reportMerge(plan, ring.peer, nowMs);
      handshakes.handleMergePlan(plan, nowMs);
      if (plan.mergedRing !== null) allocationState.installRing(plan.mergedRing);
      const isChanged = isCorrected || plan.mergedRing !== null;
      if (isChanged || plan.isDisputed) this.#deps.onRingChanged(nowMs, plan.isDisputed);
    } catch (error) {
      this.#rejectRing(error, ring, sender, nowMs);
    }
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
  #correctRing(received: ReceivedRing): boolean {
    const { allocationState, handshakes } = this.#deps;
    const { ring } = allocationState;
    if (ring.hasOwner(this.#localPeer)) return false;
    const entries = findNeighbourCorrection(received, handshakes.evidence);
    handshakes.setObjection(received.peer, entries !== null);
    if (entries === null || !isMisled(handshakes.evidence.claims.objections)) return false;
    allocationState.installRing({ entries, seeds: ring.seeds });
    handshakes.clearObjections();
    return true;
  }

  #rejectRing(error: unknown, ring: ReceivedRing, sender: PeerName, nowMs: number): void {
    if (!(error instanceof ProtocolError)) throw error;
    const peer = ring.peer === UNKNOWN_PEER ? sender : ring.peer;
    this.#deps.conflictReporter.reportRejectedRing(peer, ring, error, nowMs);
  }

  /**
   * Answers other peers' requests for free addresses that had to be postponed and can now be
   * served.
   */
  answerDeferredSpaceRequests(nowMs: number): void {
    for (const { peer, range } of this.#deps.handshakes.takeReadySpaceRequests()) {
      this.#handleSpaceRequest(range, peer, nowMs);
    }
  }

  #handleSpaceRequest(range: AddressRange, source: PeerName, nowMs: number): void {
    const { allocationState, outbox, countEvent, pauseTracker, handshakes } = this.#deps;
    if (allocationState.ring.isEmpty || source === this.#localPeer) return;
    if (pauseTracker.reason !== null) {
      handshakes.deferSpaceRequest(source, range, nowMs);
      return;
    }
    if (!handshakes.mayDonate(source, range, nowMs)) return;
    const given = allocationState.donate(range, source);
    if (given === null) {
      outbox.unicast(source, encodeIpamUnicast({ type: 'denied', range }));
    } else {
      handshakes.noteDonated(source, given, nowMs);
      countEvent('ipam-ranges-granted');
      outbox.requestSave();
      outbox.log('debug', 'donated IP range to peer', {
        range: formatRangeAsCidr(given),
        peer: formatPeerName(source),
      });
      outbox.broadcast();
    }
    this.#deps.sender.sendRing(source, nowMs);
  }
}
