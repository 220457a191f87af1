/**
 * A single-entry flow cache for received frames, since consecutive frames usually belong to the
 * same flow. A flow is cached if its frames go only to the local bridge and are not forwarded.
 * Subsequent frames with the same link, peers, MAC addresses and EtherType skip the lookups. The
 * entry is invalidated when the MAC table changes, when `invalidate` is called, or after
 * FLOW_CACHE_TTL_MS.
 */

import type { SocketAddress } from '../../lib/core/socket-address.ts';
import type { Link } from '../link/link.ts';
import { FLOW_CACHE_TTL_MS } from '../mac-table.ts';
import { DataViewCache } from '../packet/checksum.ts';
import { ENCAPSULATION_HEADER_BYTES } from '../packet/datagram-layout.ts';
import type { ReceivedDatagram } from './received-datagram.ts';

/**
 * Each encapsulated frame has a header that starts with the source and destination peer names. This
 * is the combined size of the two names.
 */
const NAMES_BYTES = 12;
/** Size of the two MAC addresses that precede the EtherType. */
const MACS_BYTES = 12;

export class InboundFlowCache {
  readonly #views = new DataViewCache();
  /** Peer names and MAC addresses of the cached flow. */
  readonly #flowKeyWords = new Int32Array((NAMES_BYTES + MACS_BYTES) / 4);
  #etherType = 0;
  #from: SocketAddress | null = null;
  #link: Link | null = null;
  #expiresAtMs = 0;
  #macTableChangeCount = 0;

  /**
   * Caches the flow of the frame at `offset`. The frame's encapsulation header must directly
   * precede it in `buffer`. `changes` is the MAC table's change counter, which is used later to
   * detect a stale cache entry.
   */
  store(buffer: Uint8Array, offset: number, datagram: ReceivedDatagram, changes: number): void {
    const view = this.#views.viewOf(buffer);
    const words = this.#flowKeyWords;
    const record = offset - ENCAPSULATION_HEADER_BYTES;
    for (let i = 0; i < 3; i++) words[i] = view.getInt32(record + i * 4);
    for (let i = 0; i < 3; i++) words[i + 3] = view.getInt32(offset + i * 4);
    this.#etherType = view.getUint16(offset + MACS_BYTES);
    this.#from = datagram.from;
    this.#link = datagram.link;
    this.#expiresAtMs = datagram.nowMs + FLOW_CACHE_TTL_MS;
    this.#macTableChangeCount = changes;
  }

  /** Invalidates the cached flow. */
  invalidate(): void {
    this.#link = null;
  }

  matches(
    buffer: Uint8Array,
    offset: number,
    frameBytes: number,
    datagram: ReceivedDatagram,
    changes: number,
  ): boolean {
    if (datagram.link !== this.#link || datagram.from !== this.#from) return false;
    if (changes !== this.#macTableChangeCount || datagram.nowMs >= this.#expiresAtMs) return false;
    if (frameBytes < MACS_BYTES + 2) return false;
    const view = this.#views.viewOf(buffer);
    const words = this.#flowKeyWords;
    const record = offset - ENCAPSULATION_HEADER_BYTES;
    return (
      view.getInt32(record) === words[0] &&
      view.getInt32(record + 4) === words[1] &&
      view.getInt32(record + 8) === words[2] &&
      view.getInt32(offset) === words[3] &&
      view.getInt32(offset + 4) === words[4] &&
      view.getInt32(offset + 8) === words[5] &&
      view.getUint16(offset + MACS_BYTES) === this.#etherType
    );
  }
}
