/**
 * The outgoing gossip queue of one connection. While the socket is blocked, a channel's updates are
 * merged into one slot instead of queueing up (spec/weave-net-2/wire-protocol.md 5.4). The merged
 * updates are encoded when the socket becomes writable. Unicasts cannot be merged, so they wait in
 * a bounded queue.
 *
 *   offerGossip ──> [gossip slot]            ┐
 *   offerBroadcast ──> [slot per source]     ├─ per channel ─> next() ─> one message
 *   offerUnicast ──> [queue of payloads]     ┘
 */
import { copyIfBackedByLargeBuffer } from '../../lib/core/bytes.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { GossipMessage } from './control-message.ts';
import type { GossipData } from './gossip-channel.ts';

/** Maximum number of unicasts queued per connection. Further unicasts are dropped. */
export const MAX_QUEUED_UNICASTS = 4096;
/**
 * Maximum total size of queued unicasts. The limit is larger than the largest message, so any
 * single message fits.
 */
const MAX_UNICAST_BYTES = 16 * 1024 * 1024;

/**
 * Maximum number of consecutive unicasts to send before other gossip gets a turn. This stops a
 * flood of unicasts from starving other gossip.
 */
const UNICASTS_PER_TURN = 16;

interface OutgoingGossipHeader {
  readonly kind: 'gossip' | 'broadcast';
  readonly channel: string;
  readonly source: PeerName;
}

interface EncodingInProgress {
  readonly header: OutgoingGossipHeader;
  readonly payloads: Iterator<Uint8Array>;
  /**
   * The size of the data in bytes. It counts towards the size of the send queue until the last
   * payload has been sent.
   */
  readonly bufferedBytes: number;
}

interface ChannelSlots {
  gossip: GossipData | null;
  /**
   * Pending broadcasts, keyed by the peer that originated them. There is at most one entry per
   * known peer, because broadcasts from unknown peers are not relayed.
   */
  readonly broadcasts: Map<PeerName, GossipData>;
}

export class GossipSendQueue {
  readonly #localPeer: PeerName;
  readonly #usesCompactEncoding: boolean;
  /**
   * Pending data by channel name. The size of the map is limited by the number of registered
   * channels plus MAX_RELAY_ONLY_CHANNELS.
   */
  readonly #channels = new Map<string, ChannelSlots>();
  /**
   * Queued unicast messages, oldest first. The queue holds at most MAX_QUEUED_UNICASTS messages and
   * MAX_UNICAST_BYTES bytes.
   */
  readonly #unicasts: GossipMessage[] = [];
  #unicastBytes = 0;
  #unicastsInARow = 0;
  /** The approximate number of bytes used by queued gossip and broadcasts on all channels. */
  #slotBytes = 0;
  /** The data currently being sent, which is encoded incrementally. */
  #encoding: EncodingInProgress | null = null;

  /**
   * Creates an empty queue.
   * @param usesCompactEncoding Whether the neighbour supports the compact gossip encoding.
   */
  constructor(localPeer: PeerName, usesCompactEncoding = false) {
    this.#localPeer = localPeer;
    this.#usesCompactEncoding = usesCompactEncoding;
  }

  /** Approximate memory used by all pending data. */
  get bufferedBytes(): number {
    return this.#unicastBytes + this.#slotBytes;
  }

  offerGossip(channel: string, data: GossipData): void {
    const slots = this.#slotsOf(channel);
    const before = slots.gossip?.bufferedBytes ?? 0;
    slots.gossip = slots.gossip === null ? data : slots.gossip.merge(data);
    this.#slotBytes += (slots.gossip.bufferedBytes ?? 0) - before;
  }

  offerBroadcast(channel: string, source: PeerName, data: GossipData): void {
    const { broadcasts } = this.#slotsOf(channel);
    const pending = broadcasts.get(source);
    const before = pending?.bufferedBytes ?? 0;
    const merged = pending === undefined ? data : pending.merge(data);
    broadcasts.set(source, merged);
    this.#slotBytes += (merged.bufferedBytes ?? 0) - before;
  }

  /** Queues a unicast. Returns false and drops the message if the queue is full. */
  offerUnicast(
    channel: string,
    source: PeerName,
    destination: PeerName,
    payload: Uint8Array,
  ): boolean {
    const full =
      this.#unicasts.length >= MAX_QUEUED_UNICASTS ||
      this.#unicastBytes + payload.length > MAX_UNICAST_BYTES;
    if (full) return false;
    const held = copyIfBackedByLargeBuffer(payload);
    this.#unicasts.push({ kind: 'unicast', channel, source, destination, payload: held });
    this.#unicastBytes += held.length;
    return true;
  }

  /**
   * Returns the next message to send, or null if the queue is empty. Updates that arrive while
   * earlier data is being sent are queued separately, and are not merged into that data.
   */
  takeNextMessage(): GossipMessage | null {
    const slotMessage = this.#unicastsInARow < UNICASTS_PER_TURN ? null : this.#nextFromSlots();
    if (slotMessage !== null) {
      this.#unicastsInARow = 0;
      return slotMessage;
    }
    const unicast = this.#unicasts.shift();
    if (unicast === undefined) return this.#nextFromSlots();
    this.#unicastBytes -= unicast.payload.length;
    this.#unicastsInARow++;
    return unicast;
  }

  /** Drops the oldest pending data to free memory. Returns false if there is nothing to drop. */
  dropOldest(): boolean {
    for (const slots of this.#channels.values()) {
      const [oldest] = slots.broadcasts;
      if (oldest === undefined) continue;
      slots.broadcasts.delete(oldest[0]);
      this.#slotBytes -= oldest[1].bufferedBytes ?? 0;
      return true;
    }
    const unicast = this.#unicasts.shift();
    if (unicast !== undefined) {
      this.#unicastBytes -= unicast.payload.length;
      return true;
    }
    for (const slots of this.#channels.values()) {
      if (slots.gossip === null) continue;
      this.#slotBytes -= slots.gossip.bufferedBytes ?? 0;
      slots.gossip = null;
      return true;
    }
    if (this.#encoding === null) return false;
    this.#slotBytes -= this.#encoding.bufferedBytes;
    this.#encoding = null;
    return true;
  }

  #nextFromSlots(): GossipMessage | null {
    for (;;) {
      const encoding = this.#encoding;
      if (encoding === null) {
        if (!this.#encodeSlot()) return null;
        continue;
      }
      const { done, value: payload } = encoding.payloads.next();
      if (!done) return { ...encoding.header, payload };
      this.#slotBytes -= encoding.bufferedBytes;
      this.#encoding = null;
    }
  }

  /**
   * Takes the next queued gossip or broadcast and starts encoding it. Returns false if no channel
   * has anything queued.
   */
  #encodeSlot(): boolean {
    const found: [string, ChannelSlots] | undefined = this.#channels.entries().next().value;
    if (found === undefined) return false;
    const [channel, slots] = found;
    const [broadcast] = slots.broadcasts;
    if (slots.gossip !== null) {
      const head = { kind: 'gossip', channel, source: this.#localPeer } as const;
      this.#startEncoding(head, slots.gossip);
      slots.gossip = null;
    } else if (broadcast !== undefined) {
      const [source, data] = broadcast;
      this.#startEncoding({ kind: 'broadcast', channel, source }, data);
      slots.broadcasts.delete(source);
    }
    // Move the channel to the back of the queue, so that a busy channel cannot starve the others.
    this.#channels.delete(channel);
    if (slots.gossip !== null || slots.broadcasts.size > 0) this.#channels.set(channel, slots);
    return true;
  }

  #startEncoding(header: OutgoingGossipHeader, data: GossipData): void {
    const isShort = this.#usesCompactEncoding && header.kind === 'gossip';
    const encoded = isShort ? data.encodeCompact?.() : undefined;
    const payloads = (encoded ?? data.encode())[Symbol.iterator]();
    this.#encoding = { header, payloads, bufferedBytes: data.bufferedBytes ?? 0 };
  }

  #slotsOf(channel: string): ChannelSlots {
    let slots = this.#channels.get(channel);
    if (slots === undefined) {
      slots = { gossip: null, broadcasts: new Map() };
      this.#channels.set(channel, slots);
    }
    return slots;
  }
}
