/**
 * Queues data plane datagrams that must be sent over a peer's TCP connection because UDP is
 * blocked. The mesh dequeues a datagram only when the socket is writable and no gossip is waiting.
 * When a queue is full, new datagrams are dropped, which signals congestion to the sending
 * workloads.
 * Source: spec/protocol.md 9.8.
 */

/** The handshake feature that a router advertises if it accepts datagrams over TCP. */
export const TCP_FALLBACK_FEATURE_KEY = 'TcpFallback';

export const MAX_SESSION_QUEUE_BYTES = 2 * 1024 * 1024;
export const MAX_TOTAL_QUEUE_BYTES = 32 * 1024 * 1024;
/**
 * A queue is treated as full once its oldest datagram has waited this long. This limits the
 * queueing delay on slow links.
 */
const MAX_DELAY_MS = 50;
/**
 * A queue that is smaller than this always accepts a datagram, even if other connections have used
 * up the shared MAX_TOTAL_QUEUE_BYTES budget.
 */
const MIN_QUEUE_BYTES = 32 * 1024;
/** The estimated memory overhead of a queue entry, which counts towards the queue size limits. */
const ENTRY_OVERHEAD_BYTES = 256;

interface QueuedDatagram {
  readonly connId: number;
  readonly datagram: Uint8Array;
  readonly queuedMs: number;
}

export class TcpFallbackQueues {
  /** The datagram queues, keyed by connection ID. Empty queues are removed. */
  readonly #queues = new Map<number, { readonly entries: QueuedDatagram[]; bytes: number }>();
  #totalBytes = 0;

  /** Queues a datagram. Returns false if it was dropped. */
  add(connId: number, datagram: Uint8Array, nowMs: number): boolean {
    const queue = this.#queues.get(connId) ?? { entries: [], bytes: 0 };
    const bytes = datagram.length + ENTRY_OVERHEAD_BYTES;
    const isFull =
      queue.bytes + bytes > MAX_SESSION_QUEUE_BYTES ||
      this.#totalBytes + bytes > MAX_TOTAL_QUEUE_BYTES ||
      nowMs - (queue.entries[0]?.queuedMs ?? nowMs) > MAX_DELAY_MS;
    if (isFull && queue.bytes >= MIN_QUEUE_BYTES) return false;
    queue.entries.push({ connId, datagram, queuedMs: nowMs });
    queue.bytes += bytes;
    this.#totalBytes += bytes;
    this.#queues.set(connId, queue);
    return true;
  }

  /**
   * Dequeues the oldest datagram for the first connection that is writable. Returns null if no
   * writable connection has a queued datagram.
   */
  take(isWritable: (connId: number) => boolean): QueuedDatagram | null {
    for (const [connId, queue] of this.#queues) {
      if (!isWritable(connId)) continue;
      const entry = queue.entries.shift() as QueuedDatagram;
      const bytes = entry.datagram.length + ENTRY_OVERHEAD_BYTES;
      queue.bytes -= bytes;
      this.#totalBytes -= bytes;
      if (queue.entries.length === 0) this.#queues.delete(connId);
      return entry;
    }
    return null;
  }

  discard(connId: number): void {
    this.#totalBytes -= this.#queues.get(connId)?.bytes ?? 0;
    this.#queues.delete(connId);
  }
}
