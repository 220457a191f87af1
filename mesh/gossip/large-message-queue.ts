/**
 * Queues gossip messages that are too large to process in one go, such as the complete state of a
 * large network from a legacy peer. The channel splits each message into chunks
 * (`GossipChannel.splitPayload`), and the event loop runs between chunks.
 */
import type { GossipMessage } from './control-message.ts';
import type { PartialGossipChannel } from './gossip-channel.ts';

/**
 * Messages of at least this size are split. Smaller messages take a few milliseconds at most to
 * process.
 */
export const LARGE_GOSSIP_THRESHOLD_BYTES = 64 * 1024;
/**
 * Maximum total size of all queued messages. If it is exceeded, the newest message in the largest
 * queue is dropped. Periodic gossip resends that data later.
 */
const MAX_LARGE_BYTES = 64 * 1024 * 1024;

interface QueuedLargeMessage {
  readonly message: GossipMessage;
  readonly parts: Iterator<Uint8Array>;
  readonly bytes: number;
}

export class LargeMessageQueue {
  /**
   * Queued messages by connection, in round-robin order. At most MAX_LARGE_BYTES bytes are stored.
   */
  readonly #queuesByConnId = new Map<number, QueuedLargeMessage[]>();

  get isEmpty(): boolean {
    return this.#queuesByConnId.size === 0;
  }

  /** Queues a message. Returns false if the queue limit was exceeded and a message was dropped. */
  add(
    connId: number,
    message: GossipMessage,
    cut: NonNullable<PartialGossipChannel['splitPayload']>,
  ): boolean {
    // Copy the payload, because it is a view of a shared buffer.
    const payload = new Uint8Array(message.payload);
    const list = this.#queuesByConnId.get(connId) ?? [];
    const parts = cut(payload)[Symbol.iterator]();
    list.push({ message, parts, bytes: payload.length });
    this.#queuesByConnId.set(connId, list);
    const sizes = [...this.#queuesByConnId].map(([id, all]) => ({ id, bytes: sizeOf(all) }));
    if (sizeOf(sizes) <= MAX_LARGE_BYTES) return true;
    const [most] = sizes.sort((a, b) => b.bytes - a.bytes);
    this.#queuesByConnId.get(most?.id ?? connId)?.pop();
    return false;
  }

  forget(connId: number): void {
    this.#queuesByConnId.delete(connId);
  }

  /**
   * Selects the next connection with a queued message, in round-robin order. Returns null if no
   * message is queued.
   *
   * Call `read` on the result to get the next chunk of the message. `read` returns null after the
   * last chunk, and throws DecodeError if the rest of the message is malformed.
   */
  takeNextChunk(): {
    readonly connId: number;
    readonly message: GossipMessage;
    readonly read: () => GossipMessage | null;
  } | null {
    for (const [connId, list] of this.#queuesByConnId) {
      this.#queuesByConnId.delete(connId);
      const [first] = list;
      if (first === undefined) continue;
      this.#queuesByConnId.set(connId, list);
      const read = (): GossipMessage | null => {
        list.shift();
        const { done, value: payload } = first.parts.next();
        if (done === true) return null;
        list.unshift(first);
        return { ...first.message, payload };
      };
      return { connId, message: first.message, read };
    }
    return null;
  }
}

const sizeOf = (list: readonly { readonly bytes: number }[]): number =>
  list.reduce((sum, { bytes }) => sum + bytes, 0);
