/**
 * Queues the datagrams that travel over TCP sessions because UDP is blocked. The mesh takes a
 * datagram only when the socket is writable and no gossip is waiting. A long queue drops new
 * datagrams, which makes the workloads' congestion control slow down.
 * Source: docs/protocol.md 9.8.
 */

/** Feature map key with which a router announces that it accepts datagrams over TCP. */
export const TCP_FALLBACK_FEATURE_KEY = 'TcpFallback';

export const MAX_SESSION_QUEUE_BYTES = 2 * 1024 * 1024;
export const MAX_TOTAL_QUEUE_BYTES = 32 * 1024 * 1024;
/** A queue whose oldest datagram has waited this long is full, which limits delay on slow links. */
const MAX_DELAY_MS = 50;
/** A queue below this size always accepts a datagram, so that busy sessions cannot starve it. */
const MIN_QUEUE_BYTES = 32 * 1024;
/** The memory that is charged for each queue entry in addition to its datagram. */
const ENTRY_OVERHEAD_BYTES = 256;

interface QueuedDatagram {
  readonly connId: number;
  readonly datagram: Uint8Array;
  readonly queuedMs: number;
}

export class SessionDatagramQueues {
  /** The queues that are not empty, by connection ID. */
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

  /** Removes and returns the oldest datagram of a writable session, or null if there is none. */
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
