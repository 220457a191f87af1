/**
 * A single-entry flow cache for captured frames, and the counterpart of inbound/flow-cache.ts.
 * Frames with the same MAC addresses and EtherType as the previous frame skip MAC learning and the
 * route lookup.
 */
import { ETHERNET_HEADER_BYTES } from '../../lib/core/limits.js';
import { FLOW_CACHE_TTL_MS } from '../mac-table.js';
import { DataViewCache } from '../packet/checksum.js';
import { MAX_FRAME_BYTES } from '../packet/datagram-layout.js';

export class OutboundFlowCache {
  readonly #views = new DataViewCache();
  #isValid = false;
  /** The cached flow's MAC addresses as three 32-bit words, followed by its EtherType. */
  #macWord0 = 0;
  #macWord1 = 0;
  #macWord2 = 0;
  #etherType = 0;
  #expiresAtMs = 0;
  #macTableChangeCount = 0;

  /**
   * Caches the MAC addresses and EtherType of the frame at `offset`. `changes` is the MAC table's
   * change counter, which is used later to detect a stale cache entry.
   */
  store(buffer: Uint8Array, offset: number, nowMs: number, changes: number): void {
    const view = this.#views.viewOf(buffer);
    this.#macWord0 = view.getInt32(offset);
    this.#macWord1 = view.getInt32(offset + 4);
    this.#macWord2 = view.getInt32(offset + 8);
    this.#etherType = view.getUint16(offset + 12);
    this.#isValid = true;
    this.#expiresAtMs = nowMs + FLOW_CACHE_TTL_MS;
    this.#macTableChangeCount = changes;
  }

  invalidate(): void {
    this.#isValid = false;
  }

  matches(
    buffer: Uint8Array,
    offset: number,
    frameBytes: number,
    nowMs: number,
    changes: number,
  ): boolean {
    if (!this.#isValid || changes !== this.#macTableChangeCount || nowMs >= this.#expiresAtMs)
      return false;
    if (frameBytes < ETHERNET_HEADER_BYTES || frameBytes > MAX_FRAME_BYTES) return false;
    const view = this.#views.viewOf(buffer);
    return (
      view.getInt32(offset) === this.#macWord0 &&
      view.getInt32(offset + 4) === this.#macWord1 &&
      view.getInt32(offset + 8) === this.#macWord2 &&
      view.getUint16(offset + 12) === this.#etherType
    );
  }
}
