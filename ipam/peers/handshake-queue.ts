/**
 * Paces the handshake messages that a host in a large network has to send to many peers. Each
 * message needs a signature and provokes a reply, so sending thousands together would block the
 * event loop.
 */
import type { PeerName } from '../../core/peer-name.js';
import type { IpamTuning } from '../tuning.js';

export type HandshakePace = Pick<IpamTuning, 'handshakeBatchSize' | 'handshakeBatchMs'>;

export class HandshakeQueue {
  readonly #pace: HandshakePace;
  /**
   * The peers to send a message to, oldest first, and whether the message must request a reply.
   * Holds at most one entry per peer with handshake state.
   */
  readonly #peers = new Map<PeerName, boolean>();
  #nextBatchMs = Number.NEGATIVE_INFINITY;
  #postponedUntilMs = Number.NEGATIVE_INFINITY;

  constructor(pace: HandshakePace) {
    this.#pace = pace;
  }

  get size(): number {
    return this.#peers.size;
  }

  /** The time at which the next batch is due, or Infinity if the queue is empty. */
  get dueMs(): number {
    if (this.#peers.size === 0) return Number.POSITIVE_INFINITY;
    return Math.max(this.#nextBatchMs, this.#postponedUntilMs);
  }

  has(peer: PeerName): boolean {
    return this.#peers.has(peer);
  }

  add(peer: PeerName, needsReply: boolean, nowMs: number): void {
    if (this.#peers.size === 0) this.#nextBatchMs = Math.max(this.#nextBatchMs, nowMs);
    this.#peers.set(peer, needsReply || this.#peers.get(peer) === true);
    if (this.#peers.size > this.#pace.handshakeBatchSize) this.resume(nowMs);
  }

  /** Removes a peer. Returns whether its message had to request a reply. */
  remove(peer: PeerName): boolean {
    const needsReply = this.#peers.get(peer) === true;
    this.#peers.delete(peer);
    return needsReply;
  }

  /**
   * Delays the next batch by the time that it takes to send to `peerCount` peers, unless more than
   * one batch is waiting.
   */
  postpone(peerCount: number, nowMs: number): void {
    const { handshakeBatchSize, handshakeBatchMs } = this.#pace;
    if (this.#peers.size > handshakeBatchSize) return;
    this.#postponedUntilMs = nowMs + (peerCount / handshakeBatchSize) * handshakeBatchMs;
  }

  /** Cancels the delay that `postpone` added. */
  resume(nowMs: number): void {
    this.#postponedUntilMs = Math.min(this.#postponedUntilMs, nowMs);
  }

  /**
   * Returns the peers to send to now, starting with the queued peers among `urgent`. The caller
   * must `remove` each of them.
   */
  nextBatch(urgent: Iterable<PeerName>, nowMs: number): ReadonlySet<PeerName> {
    const batch = new Set<PeerName>();
    if (nowMs < this.dueMs) return batch;
    this.#nextBatchMs = nowMs + this.#pace.handshakeBatchMs;
    for (const peers of [urgent, this.#peers.keys()]) {
      for (const peer of peers) {
        if (batch.size === this.#pace.handshakeBatchSize) return batch;
        if (this.#peers.has(peer)) batch.add(peer);
      }
    }
    return batch;
  }
}
