/**
 * Sends the local IPAM state to peers, and handles the states and space requests that they send.
 * Source: docs/reference/ipam.md 8.
 */
import { ByteWriter } from '../core/bytes.js';
import { sha256TruncatedTo64Bits } from '../core/crypto/digest.js';
import { ProtocolError } from '../core/errors.js';
import type { Ipv4 } from '../core/ipv4.js';
import { formatPeerName, type PeerName, UNKNOWN_PEER } from '../core/peer-name.js';
import type { GossipData } from '../mesh/gossip-channel.js';
import type { AllocationState } from './allocation/allocation-state.js';
import type { PendingAddressRequests } from './allocation/requests.js';
import type { IpamActionQueue } from './outbox.js';
import {
  decodeIpamState,
  decodeIpamUnicast,
  encodeIpamState,
  encodeIpamUnicast,
  type IpamGossipState,
  type TakeoverMessage,
} from './peers/codec.js';
import type { InitialRingConsensus } from './peers/election.js';
import type { IpamPeerTable } from './peers/peers.js';
import type { RangeHandshakeManager } from './peers/range-handshake.js';
import type { IpamSignatures } from './peers/signatures.js';
import type { PaxosNodeEntry } from './ring/paxos.js';
import { findOwnerInRing, validateIpamRing } from './ring/ring.js';
import { type AddressRange, formatRangeAsCidr, isSameRange } from './space/range.js';

export interface RingGossipDeps {
  readonly peers: IpamPeerTable;
  readonly allocationState: AllocationState;
  readonly election: InitialRingConsensus;
  readonly requests: PendingAddressRequests;
  readonly outbox: IpamActionQueue;
  readonly handshakes: RangeHandshakeManager;
  readonly signatures: IpamSignatures;
  /**
   * Called when the IPAM ring changes. If `isDisputed` is true, the connected peers must be asked
   * to confirm again that this peer owns its address ranges.
   */
  readonly onRingChanged: (nowMs: number, isDisputed: boolean) => void;
  readonly onBallot: (from: PeerName, ballot: TakeoverMessage, nowMs: number) => void;
  /**
   * Returns whether allocation is paused. While it is paused, no addresses may be given to other
   * peers either.
   */
  readonly isHeld: () => boolean;
  readonly count: (event: string) => void;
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
  readonly heldBytes: number;

  constructor(payload: Uint8Array) {
    const copy = new Uint8Array(payload);
    super(() => copy);
    this.heldBytes = copy.length;
  }
}

type ReceivedRing = NonNullable<IpamGossipState['ring']>;
type StateWithRing = IpamGossipState & { readonly ring: ReceivedRing };

/**
 * How an IPAM message arrived. `gossip` comes directly from a neighbour, `broadcast` may have been
 * relayed by other peers, and `unicast` was addressed to this peer alone.
 */
type Delivery = 'gossip' | 'broadcast' | 'unicast';

export class RingGossip {
  readonly #localPeer: PeerName;
  readonly #deps: RingGossipDeps;
  #ringDigest = { revision: -1, digest: 0n };
  #peersDigest = { revision: -1, digest: 0n };
  /** The last `ring-update` unicast, and a key that identifies the state that it encodes. */
  #ringUpdate: { readonly key: string; readonly payload: Uint8Array } | null = null;
  /**
   * The most recently encoded ping message, with the time at which it was encoded. It is reused
   * when several peers are pinged at the same time.
   */
  #ping: { readonly atMs: number; readonly payload: Uint8Array } | null = null;

  constructor(localPeer: PeerName, deps: RingGossipDeps) {
    this.#localPeer = localPeer;
    this.#deps = deps;
  }

  encodeState(nowMs: number): Uint8Array {
    // Gossip has the same format as the unicast, without the type byte.
    return this.#encodeRingUpdate(nowMs).subarray(1);
  }

  /** Encodes the local state. The result is cached, because it usually goes to several peers. */
  #encodeRingUpdate(nowMs: number): Uint8Array {
    const { peers, allocationState } = this.#deps;
    const state = this.#state(nowMs, null);
    const key = `${allocationState.ring.revision} ${peers.revision} ${state.v3?.claim?.version} ${state.nowSeconds}`;
    if (state.ring === null || this.#ringUpdate?.key !== key) {
      this.#ringUpdate = { key, payload: encodeIpamUnicast({ type: 'ring-update', state }) };
    }
    return this.#ringUpdate.payload;
  }

  /**
   * Returns a digest of the replicated state. Peers that have converged compute the same digest.
   */
  digestState(): bigint {
    const { peers, allocationState, election } = this.#deps;
    const { ring } = allocationState;
    const votes = ring.isEmpty ? (election.knowledge ?? []) : [];
    const order = (a: PaxosNodeEntry, b: PaxosNodeEntry): number =>
      a.node.name - b.node.name || Number(a.node.uid - b.node.uid);
    // Exclude nicknames from the digest. Peers may have different nicknames on record, and the
    // topology already distributes the nicknames of connected peers.
    const nothing = { nowSeconds: 0n, nicknames: new Map(), paxos: null, ring: null };
    // Cache the IPAM ring's digest, because it is requested often and a large ring is slow to
    // encode.
    if (this.#ringDigest.revision !== ring.revision) {
      const all = { ...ring.state, peer: UNKNOWN_PEER };
      const digest = sha256TruncatedTo64Bits(encodeIpamState({ ...nothing, ring: all, v3: null }));
      this.#ringDigest = { revision: ring.revision, digest };
    }
    if (ring.isEmpty || this.#peersDigest.revision !== peers.revision) {
      const v3Fields = {
        v3Peers: new Set([...peers.v3Peers].sort((a, b) => a - b)),
        ballot: null,
        claim: null,
      };
      const others = encodeIpamState({ ...nothing, paxos: [...votes].sort(order), v3: v3Fields });
      // The revision does not cover Paxos votes, so a digest that may include them is not reused.
      const revision = ring.isEmpty ? -1 : peers.revision;
      this.#peersDigest = { revision, digest: sha256TruncatedTo64Bits(others) };
    }
    return this.#ringDigest.digest ^ this.#peersDigest.digest;
  }

  sendRing(to: PeerName, nowMs: number): void {
    this.#deps.outbox.unicast(to, this.#encodeRingUpdate(nowMs));
  }

  /**
   * Sends a takeover request or vote. The candidate must learn of every range that the target gave
   * away, so these messages carry the IPAM ring. In a large network, a request carries a hash of
   * the target's ranges instead, and only a voter with a different hash sends its ring.
   */
  sendBallot(to: readonly PeerName[], ballot: TakeoverMessage, nowMs: number): void {
    const { allocationState, handshakes, outbox } = this.#deps;
    const ranges = new ByteWriter();
    for (const { start, end, peer, version } of allocationState.ring.ranges()) {
      if (peer === ballot.target)
        ranges
          .u32be(start)
          .u32be(end - 1)
          .u32be(version);
    }
    const rangesDigest = sha256TruncatedTo64Bits(ranges.finish());
    const isRequest = ballot.step === 'ask' || ballot.step === 'ask-if-gone';
    const omitsRing = isRequest ? handshakes.isLargeNetwork : ballot.rangesDigest === rangesDigest;
    const state = omitsRing
      ? this.#stateWithoutRing(nowMs, { ...ballot, rangesDigest })
      : this.#state(nowMs, ballot);
    const payload = encodeIpamUnicast({ type: 'ring-update', state });
    for (const peer of to) outbox.unicast(peer, payload);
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
    return [...peers.known].every(isV3) ? new RelayedIpamBroadcast(payload) : null;
  }

  /**
   * Handles a space request, denial, IPAM ring update or handshake.
   * @throws {DecodeError} If the payload is malformed. No state is changed in that case.
   */
  handleUnicast(payload: Uint8Array, source: PeerName, nowMs: number): void {
    const message = this.#decode(() => decodeIpamUnicast(payload));
    const { requests, count, peers, handshakes, signatures } = this.#deps;
    switch (message?.type) {
      case undefined:
        count('ipam-unicasts-unknown');
        return;
      case 'space-request':
        count('ipam-space-requests-received');
        this.#handleSpaceRequest(message.range, source, nowMs);
        return;
      case 'denied':
        count('ipam-space-requests-denied');
        requests.handleDenied(message.range, source, nowMs);
        return;
      case 'ring-update': {
        const ballot = message.state.v3?.ballot ?? null;
        const isBallotOnly = ballot?.rangesDigest !== undefined && message.state.ring === null;
        if (!isBallotOnly) this.#handleState(message.state, source, 'unicast', nowMs);
        if (ballot !== null) this.#deps.onBallot(source, ballot, nowMs);
        return;
      }
      case 'handshake':
        if (!signatures.verifyHandshake(source, payload, nowMs)) {
          count('ipam-messages-forged');
          return;
        }
        peers.learnV3Peers(new Set([source]), source);
        if (handshakes.handle(source, message.handshake, nowMs))
          peers.learnReclaimDelay(source, message.handshake.reclaimAfterMs);
        else count('ipam-handshakes-refused');
    }
  }

  /**
   * Prompts a peer to send its IPAM state, which reveals whether it runs Weave Net 2 or version 3.
   * The ping is an IPAM message without a ring, to which both versions reply. The encoded message
   * is cached, because thousands of peers may connect at the same time.
   */
  ping(to: PeerName, nowMs: number): void {
    if (this.#ping?.atMs !== nowMs) {
      const state = this.#stateWithoutRing(nowMs, null);
      this.#ping = { atMs: nowMs, payload: encodeIpamUnicast({ type: 'ring-update', state }) };
    }
    this.#deps.outbox.unicast(to, this.#ping.payload);
  }

  #stateWithoutRing(nowMs: number, ballot: TakeoverMessage | null): IpamGossipState {
    const { peers } = this.#deps;
    return {
      nowSeconds: BigInt(Math.floor(nowMs / 1000)),
      nicknames: new Map([[this.#localPeer, peers.nicknameOf(this.#localPeer)]]),
      paxos: [],
      ring: null,
      v3: { v3Peers: new Set([this.#localPeer]), ballot, claim: null },
    };
  }

  #decode<T>(decode: () => T): T {
    try {
      return decode();
    } catch (error) {
      this.#deps.count('ipam-messages-malformed');
      throw error;
    }
  }

  #state(nowMs: number, ballot: TakeoverMessage | null): IpamGossipState {
    const { peers, allocationState, election, handshakes, signatures } = this.#deps;
    const { ring } = allocationState;
    const { v3Peers } = peers;
    const claim = ring.isEmpty ? null : signatures.signClaim(handshakes.claims.localClaim);
    return {
      nowSeconds: BigInt(Math.floor(nowMs / 1000)),
      nicknames: peers.nicknames,
      paxos: ring.isEmpty ? election.knowledge : null,
      ring: ring.isEmpty ? null : { ...ring.state, peer: this.#localPeer },
      v3: { v3Peers, ballot, claim },
    };
  }

  #handleState(state: IpamGossipState, sender: PeerName, delivery: Delivery, nowMs: number): void {
    const { peers, allocationState, election, handshakes, signatures, count } = this.#deps;
    // Reject a message in the Weave Net 2 format if its sender has a host key. Only version 3 peers
    // have host keys, so the message must be forged. Broadcasts are exempt, because a Weave Net 2
    // peer that relays a broadcast replaces the payload with its own state.
    if (state.v3 === null && delivery !== 'broadcast' && signatures.hasKey(sender)) {
      count('ipam-messages-forged');
      return;
    }
    peers.learnNicknames(state.nicknames);
    if (state.v3 === null && delivery !== 'broadcast') peers.markLegacy(sender);
    if (state.v3 !== null) {
      // For a broadcast, the sender did not necessarily write the payload, because a relaying peer
      // replaces the payload with its own state.
      const speaker = delivery === 'broadcast' ? null : sender;
      const isNew = peers.learnV3Peers(state.v3.v3Peers, speaker);
      if (isNew) handshakes.retry(nowMs);
    }
    const claim = state.v3?.claim ?? null;
    const writer = state.ring?.peer ?? UNKNOWN_PEER;
    if (claim !== null && handshakes.isNewClaim(writer, claim)) {
      if (signatures.verifyClaim(writer, claim, nowMs))
        handshakes.handleClaim(writer, claim, nowMs);
      else count('ipam-messages-forged');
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
        this.sendRing(sender, nowMs);
      } else if (hasRing || isPing) return;
      else if (state.paxos !== null) election.handleVotes(state.paxos, sender);
      else if (isAddressed && election.isElector) election.start();
    }
  }

  #handleRing(
    { ring, v3: v3Fields }: StateWithRing,
    sender: PeerName,
    delivery: Delivery,
    nowMs: number,
  ): void {
    const { allocationState, onRingChanged, handshakes, signatures } = this.#deps;
    const writer = ring.peer === 0 ? sender : ring.peer;
    const id = allocationState.ring.idOf(ring);
    const isLegacy = v3Fields === null && !signatures.hasKey(writer);
    if (isLegacy || writer === sender) handshakes.handleState(writer, id, ring, nowMs);
    handshakes.noteOwner(writer, (address) => findOwnerInRing(ring, address));
    const localRing = allocationState.ring;
    const isOther =
      !localRing.isEmpty &&
      id !== localRing.id &&
      localRing.seeds.length > 0 &&
      ring.seeds.length > 0;
    if (!isSameRange(ring, localRing.range) && handshakes.isEnabled) {
      this.refuseRange(writer, ring, nowMs);
      return;
    }
    if (!isOther || !handshakes.isEnabled) {
      this.#mergeRing(ring, sender, nowMs, delivery === 'gossip' && writer === sender);
      return;
    }
    if (handshakes.claims.preferredRing(nowMs) === id) this.#adoptRing(ring, writer, nowMs);
    else if (isLegacy && handshakes.claims.hasLegacyPeers(localRing.id))
      this.#mergeRing(ring, sender, nowMs);
    if (allocationState.ring.id === id) onRingChanged(nowMs, true);
  }

  /** Records that a peer is configured with a different allocation range. */
  refuseRange(peer: PeerName, { start, end }: AddressRange, nowMs: number): void {
    const error = new ProtocolError('ipam-range-differs', 'Received range differs from ours');
    const ring = { start: start as Ipv4, end, entries: [], seeds: [], peer };
    this.#refuse(error, ring, peer, nowMs);
  }

  /**
   * Replaces the local IPAM ring with another peer's ring. This happens when the two rings were
   * created independently and the other ring has been chosen as the one to keep.
   */
  #adoptRing(ring: ReceivedRing, writer: PeerName, nowMs: number): void {
    const { allocationState, outbox, peers, count } = this.#deps;
    try {
      validateIpamRing(ring);
    } catch (error) {
      this.#refuse(error, ring, writer, nowMs);
      return;
    }
    allocationState.adoptRing(ring);
    count('ipam-rings-adopted');
    outbox.log(
      'warn',
      'IPAM was initialised independently on two groups of peers; adopting the IPAM ring of the other group',
      {
        peer: peers.describe(writer),
        kept: `${allocationState.owned.addressCount}`,
      },
    );
  }

  /**
   * Merges a received IPAM ring. `isFirstHand` is true if the ring is the sending neighbour's own
   * copy, rather than a relayed copy.
   */
  #mergeRing(ring: ReceivedRing, sender: PeerName, nowMs: number, isFirstHand = false): void {
    const { allocationState, onRingChanged } = this.#deps;
    try {
      const { isChanged, isDisputed } = allocationState.merge(ring, nowMs, isFirstHand);
      if (isChanged || isDisputed) onRingChanged(nowMs, isDisputed);
    } catch (error) {
      this.#refuse(error, ring, sender, nowMs);
    }
  }

  #refuse(error: unknown, ring: ReceivedRing, sender: PeerName, nowMs: number): void {
    const { allocationState, count, peers, outbox } = this.#deps;
    if (!(error instanceof ProtocolError)) throw error;
    count('ipam-rings-refused');
    const peer = ring.peer === 0 ? sender : ring.peer;
    const text = this.#explainRefusal(error, ring);
    if (!allocationState.conflicts.refuse(peer, error.code, text, nowMs)) return;
    outbox.log('warn', 'cannot merge IPAM ring received from peer', {
      code: error.code,
      peer: peers.describe(peer),
      reason: text,
    });
  }

  #explainRefusal(error: ProtocolError, theirs: ReceivedRing): string {
    const { peers, allocationState } = this.#deps;
    const { ring } = allocationState;
    const names = (list: readonly PeerName[]): string =>
      list.map((peer) => peers.describeInFull(peer)).join(' ');
    switch (error.code) {
      case 'ipam-seeds-differ':
        return (
          'IP allocation was seeded by different peers ' +
          `(received: [${names(theirs.seeds)}], ours: [${names(ring.seeds)}])`
        );
      case 'ipam-range-differs':
        return (
          'Incompatible IP allocation ranges ' +
          `(received: ${formatRangeAsCidr(theirs)}, ours: ${formatRangeAsCidr(ring.range)})`
        );
      default:
        return error.message;
    }
  }

  /**
   * Answers other peers' requests for free addresses that had to be postponed and can now be
   * served.
   */
  answerRequests(nowMs: number): void {
    for (const { peer, range } of this.#deps.handshakes.takeRequests()) {
      this.#handleSpaceRequest(range, peer, nowMs);
    }
  }

  #handleSpaceRequest(range: AddressRange, source: PeerName, nowMs: number): void {
    const { allocationState, outbox, count, isHeld, handshakes } = this.#deps;
    if (allocationState.ring.isEmpty || source === this.#localPeer) return;
    if (isHeld()) {
      handshakes.defer(source, range, nowMs);
      return;
    }
    if (!handshakes.mayGive(source, range, nowMs)) return;
    const given = allocationState.donate(range);
    if (given === null) {
      outbox.unicast(source, encodeIpamUnicast({ type: 'denied', range }));
    } else {
      allocationState.ring.grant(given, source);
      handshakes.noteGiven(source, given, nowMs);
      allocationState.syncWithRing();
      count('ipam-ranges-granted');
      outbox.save();
      outbox.log('debug', 'donated IP range to peer', {
        range: formatRangeAsCidr(given),
        peer: formatPeerName(source),
      });
      outbox.broadcast();
    }
    this.sendRing(source, nowMs);
  }
}
