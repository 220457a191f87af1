/**
 * Encodes the local IPAM state, and queues the messages that carry it to peers.
 * Source: spec/weave-net-2/ipam.md 8.
 */
import { ByteWriter } from '../../lib/core/bytes.ts';
import { sha256TruncatedTo64Bits } from '../../lib/core/crypto/digest.ts';
import { type PeerName, UNKNOWN_PEER } from '../../lib/core/peer-name.ts';
import type { IpamActionQueue } from '../action-queue.ts';
import type { PaxosNodeEntry } from '../ring/paxos.ts';
import type { IpamTuning } from '../tuning.ts';
import { type HandshakePace, isLargeNetwork } from './handshake-queue.ts';
import type { InitialRingConsensus } from './initial-ring-consensus.ts';
import type { LocalRanges } from './local-ranges.ts';
import {
  encodeIpamState,
  encodeIpamUnicast,
  type IpamGossipState,
  type RangeHandshakeMessage,
  type TakeoverMessage,
} from './message-codec.ts';
import type { IpamSignatures } from './message-signatures.ts';
import type { IpamPeerTable } from './peer-table.ts';
import type { ClaimView } from './range-claim-table.ts';

export interface IpamMessageSenderDeps {
  readonly localRanges: Pick<LocalRanges, 'localPeer' | 'ring' | 'updateClaim'>;
  readonly peers: IpamPeerTable;
  readonly claims: ClaimView;
  readonly ringConsensus: Pick<InitialRingConsensus, 'paxosEntries'>;
  readonly signatures: IpamSignatures;
  readonly outbox: IpamActionQueue;
  readonly tuning: HandshakePace & Pick<IpamTuning, 'isLegacyOnly'>;
}

export class IpamMessageSender {
  readonly #deps: IpamMessageSenderDeps;
  #ringDigest = { revision: -1, digest: 0n };
  #peersDigest = { revision: -1, digest: 0n };
  /** The last `ring-update` unicast, and a key that identifies the state that it encodes. */
  #cachedRingUpdate: { readonly key: string; readonly payload: Uint8Array } | null = null;
  /**
   * The most recently encoded ping message, with the time at which it was encoded. It is reused
   * when several peers are pinged at the same time.
   */
  #cachedPing: { readonly atMs: number; readonly payload: Uint8Array } | null = null;

  constructor(deps: IpamMessageSenderDeps) {
    this.#deps = deps;
  }

  encodeState(nowMs: number): Uint8Array {
    // Gossip has the same format as the unicast, without the type byte.
    return this.#encodeRingUpdate(nowMs).subarray(1);
  }

  /** Encodes the local state. The result is cached, because it usually goes to several peers. */
  #encodeRingUpdate(nowMs: number): Uint8Array {
    const { peers, localRanges } = this.#deps;
    const state = this.#buildState(nowMs, null);
    const key = `${localRanges.ring.revision} ${peers.revision} ${state.v3?.claim?.version} ${state.nowSeconds}`;
    if (state.ring === null || this.#cachedRingUpdate?.key !== key) {
      this.#cachedRingUpdate = { key, payload: encodeIpamUnicast({ type: 'ring-update', state }) };
    }
    return this.#cachedRingUpdate.payload;
  }

  /**
   * Returns a digest of the replicated state. Peers that have converged compute the same digest.
   */
  digestState(): bigint {
    const { peers, localRanges, ringConsensus } = this.#deps;
    const { ring } = localRanges;
    const votes = ring.isEmpty ? (ringConsensus.paxosEntries ?? []) : [];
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

  /** Sends the local IPAM ring to a peer, unless there is no ring yet. */
  sendRing(to: PeerName, nowMs: number): void {
    if (this.#deps.localRanges.ring.isEmpty) return;
    this.#deps.outbox.unicast(to, this.#encodeRingUpdate(nowMs));
  }

  /**
   * Sends a takeover request or vote. The candidate must learn of every range that the target gave
   * away, so these messages carry the IPAM ring. In a large network, a request carries a hash of
   * the target's ranges instead, and only a voter with a different hash sends its ring.
   */
  sendBallot(to: readonly PeerName[], ballot: TakeoverMessage, nowMs: number): void {
    const { localRanges, outbox } = this.#deps;
    const ranges = new ByteWriter();
    for (const { start, end, peer, version } of localRanges.ring.ranges()) {
      if (peer === ballot.target)
        ranges
          .u32be(start)
          .u32be(end - 1)
          .u32be(version);
    }
    const rangesDigest = sha256TruncatedTo64Bits(ranges.finish());
    const isRequest = ballot.step !== 'agree' && ballot.step !== 'refuse';
    const omitsRing = isRequest ? this.#isLargeNetwork : ballot.rangesDigest === rangesDigest;
    const state = omitsRing
      ? this.#stateWithoutRing(nowMs, { ...ballot, rangesDigest })
      : this.#buildState(nowMs, ballot);
    const payload = encodeIpamUnicast({ type: 'ring-update', state });
    for (const peer of to) outbox.unicast(peer, payload);
  }

  sendHandshake(to: PeerName, handshake: RangeHandshakeMessage): void {
    const { peers, signatures, outbox } = this.#deps;
    // Don't sign thousands of messages that the mesh would drop. They are retransmitted later.
    if (this.#isLargeNetwork && !peers.isReachable(to)) return;
    const reclaimAfterMs = peers.reclaimAfterMs ?? undefined;
    const payload = encodeIpamUnicast({
      type: 'handshake',
      handshake: { ...handshake, reclaimAfterMs },
    });
    signatures.signHandshake(to, payload);
    outbox.unicast(to, payload);
  }

  /**
   * Prompts a peer to send its IPAM state, which reveals whether it runs Weave Net 2 or version 3.
   * The ping is an IPAM message without a ring, to which both versions reply. The encoded message
   * is cached, because thousands of peers may connect at the same time.
   */
  ping(to: PeerName, nowMs: number): void {
    if (this.#cachedPing?.atMs !== nowMs) {
      const state = this.#stateWithoutRing(nowMs, null);
      this.#cachedPing = {
        atMs: nowMs,
        payload: encodeIpamUnicast({ type: 'ring-update', state }),
      };
    }
    this.#deps.outbox.unicast(to, this.#cachedPing.payload);
  }

  #stateWithoutRing(nowMs: number, ballot: TakeoverMessage | null): IpamGossipState {
    const { peers, localRanges } = this.#deps;
    return {
      nowSeconds: BigInt(Math.floor(nowMs / 1000)),
      nicknames: new Map([[localRanges.localPeer, peers.nicknameOf(localRanges.localPeer)]]),
      paxos: [],
      ring: null,
      v3: this.#unlessLegacy({ v3Peers: new Set([localRanges.localPeer]), ballot, claim: null }),
    };
  }

  #buildState(nowMs: number, ballot: TakeoverMessage | null): IpamGossipState {
    const { peers, localRanges, ringConsensus, signatures } = this.#deps;
    const { ring } = localRanges;
    const { v3Peers } = peers;
    const claim = ring.isEmpty ? null : signatures.signClaim(localRanges.updateClaim());
    return {
      nowSeconds: BigInt(Math.floor(nowMs / 1000)),
      nicknames: peers.nicknames,
      paxos: ring.isEmpty ? ringConsensus.paxosEntries : null,
      ring: ring.isEmpty ? null : { ...ring.state, peer: localRanges.localPeer },
      v3: this.#unlessLegacy({ v3Peers, ballot, claim }),
    };
  }

  #unlessLegacy(fields: IpamGossipState['v3']): IpamGossipState['v3'] {
    return this.#deps.tuning.isLegacyOnly ? null : fields;
  }

  get #isLargeNetwork(): boolean {
    return isLargeNetwork(this.#deps.claims.knownPeers, this.#deps.tuning);
  }
}
