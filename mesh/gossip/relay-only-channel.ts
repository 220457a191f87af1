/**
 * Relays gossip for a channel that this router does not implement, so that peers that do implement
 * it can communicate through this router (spec/weave-net-2/wire-protocol.md 5.5). The payloads are
 * opaque, so loops are prevented by remembering a hash of each relayed payload.
 */
import { hash } from 'node:crypto';
import { copyIfBackedByLargeBuffer } from '../../lib/core/bytes.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { GossipData, PartialGossipChannel } from './gossip-channel.ts';

/**
 * How long the hash of a relayed payload is remembered for duplicate detection. This window must
 * not exceed 30 seconds, because peers resend their complete state at that interval and those
 * repeats must be relayed.
 */
export const RELAY_DEDUP_WINDOW_MS = 30_000;
/** Maximum number of payload hashes remembered. The oldest are evicted first. */
export const MAX_SEEN_PAYLOAD_HASHES = 4096;
/**
 * Maximum total size of the payloads that are merged into one entry of a neighbour's send queue.
 * The oldest payloads are dropped first.
 */
export const MAX_PENDING_RELAY_BYTES = 16 * 1024 * 1024;
/**
 * Maximum number of payloads that are merged into one entry of a neighbour's send queue. The oldest
 * payloads are dropped first.
 */
export const MAX_PENDING_RELAY_PAYLOADS = 256;

/**
 * Gossip payloads that this router relays without parsing. They cannot be merged, so they are kept
 * as a list. The list holds at most MAX_PENDING_RELAY_PAYLOADS payloads and
 * MAX_PENDING_RELAY_BYTES bytes.
 */
export class OpaqueGossipData implements GossipData {
  readonly #payloads: Uint8Array[];
  bufferedBytes: number;

  constructor(...payloads: Uint8Array[]) {
    this.#payloads = payloads;
    this.bufferedBytes = payloads.reduce((sum, { length }) => sum + length, 0);
  }

  encode(): readonly Uint8Array[] {
    return this.#payloads;
  }

  /**
   * Concatenates the two payload lists into a new object. Neither list is modified, because the
   * send queues of other neighbours may refer to them.
   */
  merge(other: GossipData): OpaqueGossipData {
    const merged = new OpaqueGossipData(...this.#payloads, ...other.encode());
    const full = (): boolean =>
      merged.bufferedBytes > MAX_PENDING_RELAY_BYTES ||
      merged.#payloads.length > MAX_PENDING_RELAY_PAYLOADS;
    while (full() && merged.#payloads.length > 1) {
      merged.bufferedBytes -= (merged.#payloads.shift() as Uint8Array).length;
    }
    return merged;
  }
}

export class RelayOnlyGossipChannel implements PartialGossipChannel {
  readonly name: string;
  /** The time at which the last message for this channel arrived. */
  lastUsedAtMs = 0;
  /**
   * The time at which each payload hash was first seen, oldest first. The map holds at most
   * MAX_SEEN_PAYLOAD_HASHES entries.
   */
  readonly #seenAtMsByHash = new Map<string, number>();

  constructor(name: string) {
    this.name = name;
  }

  onGossip(payload: Uint8Array, _sender: PeerName, nowMs: number): OpaqueGossipData | null {
    const digest = hash('sha256', payload, 'base64');
    if (nowMs - (this.#seenAtMsByHash.get(digest) ?? -Infinity) <= RELAY_DEDUP_WINDOW_MS)
      return null;
    for (const [old, sinceMs] of this.#seenAtMsByHash) {
      const expired = nowMs - sinceMs > RELAY_DEDUP_WINDOW_MS;
      if (!expired && this.#seenAtMsByHash.size < MAX_SEEN_PAYLOAD_HASHES) break;
      this.#seenAtMsByHash.delete(old);
    }
    this.#seenAtMsByHash.set(digest, nowMs);
    return new OpaqueGossipData(copyIfBackedByLargeBuffer(payload));
  }

  onGossipBroadcast(payload: Uint8Array): OpaqueGossipData {
    return new OpaqueGossipData(copyIfBackedByLargeBuffer(payload));
  }
}
