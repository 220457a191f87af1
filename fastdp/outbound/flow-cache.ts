/**
 * A single-entry flow cache for captured frames, and the counterpart of inbound/flow-cache.ts.
 * Frames with the same MAC addresses and EtherType as the previous frame skip MAC learning and the
 * route lookup.
 */
import { ETHERNET_HEADER_BYTES } from '../../core/limits.js';
import { FLOW_CACHE_TTL_MS } from '../mac-table.js';
import { DataViewCache } from '../packet/checksum.js';
import { MAX_FRAME_BYTES } from '../packet/datagram-layout.js';

export class OutboundFlowCache {
  readonly #views = new DataViewCache();
  #active = false;
  /** The cached flow's MAC addresses as three 32-bit words, followed by its EtherType. */
  #word0 = 0;
  #word1 = 0;
  #word2 = 0;
  #type = 0;
  #untilMs = 0;
  #changes = 0;

  /**
   * Caches the MAC addresses and EtherType of the frame at `offset`. `changes` is the MAC table's
   * change counter, which is used later to detect a stale cache entry.
   */
  begin(buffer: Uint8Array, offset: number, nowMs: number, changes: number): void {
    const view = this.#views.of(buffer);
    this.#word0 = view.getInt32(offset);
    this.#word1 = view.getInt32(offset + 4);
    this.#word2 = view.getInt32(offset + 8);
    this.#type = view.getUint16(offset + 12);
    this.#active = true;
    this.#untilMs = nowMs + FLOW_CACHE_TTL_MS;
    this.#changes = changes;
  }

  end(): void {
    this.#active = false;
  }

  continues(
    buffer: Uint8Array,
    offset: number,
    frameBytes: number,
    nowMs: number,
    changes: number,
  ): boolean {
    if (!this.#active || changes !== this.#changes || nowMs >= this.#untilMs) return false;
    if (frameBytes < ETHERNET_HEADER_BYTES || frameBytes > MAX_FRAME_BYTES) return false;
    const view = this.#views.of(buffer);
    return (
      view.getInt32(offset) === this.#word0 &&
      view.getInt32(offset + 4) === this.#word1 &&
      view.getInt32(offset + 8) === this.#word2 &&
      view.getUint16(offset + 12) === this.#type
    );
  }
}
