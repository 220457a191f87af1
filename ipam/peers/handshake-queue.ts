/**
 * Paces outgoing IPAM handshake messages, with which peers confirm each other's address ranges.
 * Each message must be signed and triggers a reply, so sending to thousands of peers at the same
 * time would block the event loop.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { IpamTuning } from '../tuning.ts';

export type HandshakePace = Pick<IpamTuning, 'handshakeBatchSize' | 'handshakeBatchMs'>;

/** Returns whether `known`, which includes the local peer, has more peers than a batch reaches. */
export function isLargeNetwork(known: ReadonlySet<PeerName>, pace: HandshakePace): boolean {
  return known.size - 1 > pace.handshakeBatchSize;
}

export class HandshakeQueue {
  readonly #pace: HandshakePace;
  /**
   * The peers to send a handshake message to, in the order in which they were queued. The value
   * is true if the message must request a reply. There is at most one entry per tracked peer.
   */
  readonly #queuedPeers = new Map<PeerName, boolean>();
  #nextBatchMs = Number.NEGATIVE_INFINITY;
  #postponedUntilMs = Number.NEGATIVE_INFINITY;

  constructor(pace: HandshakePace) {
    this.#pace = pace;
  }

  get size(): number {
    return this.#queuedPeers.size;
  }

  /** The time at which the next batch is due, or Infinity if the queue is empty. */
  get nextBatchAtMs(): number {
    if (this.#queuedPeers.size === 0) return Number.POSITIVE_INFINITY;
    return Math.max(this.#nextBatchMs, this.#postponedUntilMs);
  }

  has(peer: PeerName): boolean {
    return this.#queuedPeers.has(peer);
  }

  add(peer: PeerName, needsReply: boolean, nowMs: number): void {
    if (this.#queuedPeers.size === 0) this.#nextBatchMs = Math.max(this.#nextBatchMs, nowMs);
    this.#queuedPeers.set(peer, needsReply || this.#queuedPeers.get(peer) === true);
    if (this.#queuedPeers.size > this.#pace.handshakeBatchSize) this.resume(nowMs);
  }

  /** Removes a peer from the queue. Returns true if the queued message was to request a reply. */
  remove(peer: PeerName): boolean {
    const needsReply = this.#queuedPeers.get(peer) === true;
    this.#queuedPeers.delete(peer);
    return needsReply;
  }

  /**
   * Delays the next batch for as long as it would take to send to `peerCount` peers at the paced
   * rate. Does nothing if the queue holds more than one batch.
   */
  postpone(peerCount: number, nowMs: number): void {
    const { handshakeBatchSize, handshakeBatchMs } = this.#pace;
    if (this.#queuedPeers.size > handshakeBatchSize) return;
    this.#postponedUntilMs = nowMs + (peerCount / handshakeBatchSize) * handshakeBatchMs;
  }

  /** Cancels the delay that `postpone` added. */
  resume(nowMs: number): void {
    this.#postponedUntilMs = Math.min(this.#postponedUntilMs, nowMs);
  }

  /**
   * Returns the next batch of peers to send a handshake message to. Queued peers that are also in
   * `urgent` come first. The caller must call `remove` for each returned peer.
   */
  nextBatch(urgent: Iterable<PeerName>, nowMs: number): ReadonlySet<PeerName> {
    const batch = new Set<PeerName>();
    if (nowMs < this.nextBatchAtMs) return batch;
    this.#nextBatchMs = nowMs + this.#pace.handshakeBatchMs;
    for (const peers of [urgent, this.#queuedPeers.keys()]) {
      for (const peer of peers) {
        if (batch.size === this.#pace.handshakeBatchSize) return batch;
        if (this.#queuedPeers.has(peer)) batch.add(peer);
      }
    }
    return batch;
  }
}
