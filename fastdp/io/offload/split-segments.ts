/**
 * Converts what a TAP device with offloads delivers to ordinary frames. A large frame is first
 * offered as a whole; if that is refused, it is cut into segments as the sender's interface would
 * have done. Segments are built in place: each header overwrites payload that has already been
 * handed on. Open checksums of TCP and UDP stay open (see fastdp/packet/open-checksum.ts); others
 * are completed. Source: Documentation/networking/segmentation-offloads.rst of the kernel.
 */
import { completeChecksum } from '../../packet/checksum.js';
import { LargeFrame } from '../../packet/large-frame.js';
import { OpenChecksum } from '../../packet/open-checksum.js';
import { TCP, UDP } from '../../packet/transport.js';
import {
  GSO_ECN,
  GSO_NONE,
  GSO_TCPV4,
  GSO_TCPV6,
  GSO_UDP,
  NEEDS_CHECKSUM,
  networkOffset,
  VNET_HEADER_BYTES,
  VnetField,
} from './vnet-header.js';

/** @returns false if the rest of the same large frame is not wanted. */
export type FrameSink = (buffer: Uint8Array, offset: number, frameBytes: number) => boolean;

/**
 * The frame is valid during the call.
 * @returns how many frames' worth of work it was; 0 if it is to be cut.
 */
export type LargeFrameSink = (frame: LargeFrame) => number;

export class FrameSplitter {
  readonly #large = new LargeFrame();
  readonly #open = new OpenChecksum();

  /**
   * @param bytes vnet header and frame together, at the start of the buffer; changed in place.
   * @returns frames handed on, or −1 if the description does not fit the frame (nothing done).
   */
  split(
    buffer: Uint8Array,
    view: DataView,
    bytes: number,
    sink: FrameSink,
    onLarge?: LargeFrameSink,
  ): number {
    const frameBytes = bytes - VNET_HEADER_BYTES;
    if (frameBytes < 14) return -1;
    const gsoType = view.getUint8(VnetField.gsoType) & ~GSO_ECN;
    if (gsoType !== GSO_NONE) {
      if (!this.#describe(buffer, view, gsoType, frameBytes)) return -1;
      return onLarge?.(this.#large) || this.#cut(view, sink);
    }
    if ((view.getUint8(VnetField.flags) & NEEDS_CHECKSUM) !== 0) {
      if (!this.#checkOpen(buffer, view, frameBytes)) return -1;
    }
    sink(buffer, VNET_HEADER_BYTES, frameBytes);
    return 1;
  }

  #describe(buffer: Uint8Array, view: DataView, gsoType: number, frameBytes: number): boolean {
    const transport = gsoType === GSO_UDP ? UDP : TCP;
    if (transport === TCP && gsoType !== GSO_TCPV4 && gsoType !== GSO_TCPV6) return false;
    const at = VNET_HEADER_BYTES;
    const ip = networkOffset(view, at, frameBytes);
    const start = view.getUint16(VnetField.checksumStart, true);
    const segmentBytes = view.getUint16(VnetField.gsoSize, true);
    return this.#large.describe(buffer, view, at, frameBytes, transport, ip, start, segmentBytes);
  }

  #cut(view: DataView, sink: FrameSink): number {
    const large = this.#large;
    const { buffer, headerBytes, count } = large;
    for (let index = 0; index < count; index++) {
      const payload = large.payloadBytesOf(index);
      const start = large.payloadOffsetOf(index) - headerBytes;
      large.writeHeader(view, start, index, payload);
      if (!sink(buffer, start, headerBytes + payload)) return index + 1;
    }
    return count;
  }

  /** @returns false if the fields point outside the frame. */
  #checkOpen(buffer: Uint8Array, view: DataView, frameBytes: number): boolean {
    const start = view.getUint16(VnetField.checksumStart, true);
    const field = view.getUint16(VnetField.checksumOffset, true);
    if (start + field + 2 > frameBytes) return false;
    const open = this.#open;
    if (open.find(buffer, VNET_HEADER_BYTES, frameBytes)) {
      if (open.transport === start && open.field === field) return true;
    }
    // Later stages would not recognise this one, such as that of a packet inside a tunnel.
    completeChecksum(view, VNET_HEADER_BYTES + start, frameBytes - start, field);
    return true;
  }
}
