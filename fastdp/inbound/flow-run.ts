/**
 * Consecutive received frames mostly belong to one flow. What was found out about the first one
 * (its peers, its MAC addresses, and that it is for this router's bridge alone) is used for those
 * that follow with the same peers, addresses and type over the same link. This ends when a MAC
 * address moves, `end` is called, or RUN_MS have passed.
 */

import type { SocketAddress } from '../../core/socket-address.js';
import type { Link } from '../link/link.js';
import { RUN_MS } from '../mac-table.js';
import { ViewCache } from '../packet/checksum.js';
import { RECORD_HEADER_BYTES } from '../packet/datagram-layout.js';
import type { Datagram } from './datagram.js';

/** Source and destination name; a length follows, which may differ. */
const NAMES_BYTES = 12;
/** Both MAC addresses; the type follows. */
const MACS_BYTES = 12;

export class FlowRun {
  readonly #views = new ViewCache();
  /** Names and MAC addresses of the run. */
  readonly #words = new Int32Array((NAMES_BYTES + MACS_BYTES) / 4);
  #type = 0;
  #from: SocketAddress | null = null;
  #link: Link | null = null;
  #untilMs = 0;
  #changes = 0;

  /**
   * @param offset of a frame that has its record's header before it.
   * @param changes of the MAC table by now.
   */
  begin(buffer: Uint8Array, offset: number, datagram: Datagram, changes: number): void {
    const view = this.#views.of(buffer);
    const words = this.#words;
    const record = offset - RECORD_HEADER_BYTES;
    for (let i = 0; i < 3; i++) words[i] = view.getInt32(record + i * 4);
    for (let i = 0; i < 3; i++) words[i + 3] = view.getInt32(offset + i * 4);
    this.#type = view.getUint16(offset + MACS_BYTES);
    this.#from = datagram.from;
    this.#link = datagram.link;
    this.#untilMs = datagram.nowMs + RUN_MS;
    this.#changes = changes;
  }

  /** Ends the run: what was found out may no longer be true. */
  end(): void {
    this.#link = null;
  }

  continues(
    buffer: Uint8Array,
    offset: number,
    frameBytes: number,
    datagram: Datagram,
    changes: number,
  ): boolean {
    if (datagram.link !== this.#link || datagram.from !== this.#from) return false;
    if (changes !== this.#changes || datagram.nowMs >= this.#untilMs) return false;
    if (frameBytes < MACS_BYTES + 2) return false;
    const view = this.#views.of(buffer);
    const words = this.#words;
    const record = offset - RECORD_HEADER_BYTES;
    return (
      view.getInt32(record) === words[0] &&
      view.getInt32(record + 4) === words[1] &&
      view.getInt32(record + 8) === words[2] &&
      view.getInt32(offset) === words[3] &&
      view.getInt32(offset + 4) === words[4] &&
      view.getInt32(offset + 8) === words[5] &&
      view.getUint16(offset + MACS_BYTES) === this.#type
    );
  }
}
