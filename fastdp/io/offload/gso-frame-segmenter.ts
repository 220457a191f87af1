/**
 * Converts the output of a TAP device with offloads into ordinary frames. The data plane first
 * tries to forward each GSO frame without segmenting it. If that is not possible, the frame is
 * segmented here. Segments are built in place: each header overwrites payload that has already been
 * delivered. Partial TCP and UDP checksums are left as they are, and any other partial checksum is
 * completed. A workload can choose the vnet header, so each field is checked against the frame,
 * except for `hdr_len`, which is only a hint and is never used.
 * Source: Documentation/networking/segmentation-offloads.rst in the Linux kernel.
 */
import { completeChecksum } from '../../packet/checksum.ts';
import { GsoFrame } from '../../packet/gso-frame.ts';
import { PartialChecksum } from '../../packet/partial-checksum.ts';
import { TCP, TransportHeader, UDP } from '../../packet/transport-protocol.ts';
import {
  GSO_ECN,
  GSO_NONE,
  GSO_TCPV4,
  GSO_TCPV6,
  GSO_UDP,
  VNET_FLAG_NEEDS_CHECKSUM,
  VNET_HEADER_BYTES,
  VnetHeaderOffset,
} from './vnet-header.ts';

/** Receives one frame. Returns false to skip the remaining segments of the same GSO frame. */
export type FrameSink = (buffer: Uint8Array, offset: number, frameBytes: number) => boolean;

/**
 * A callback that tries to forward a GSO frame whole. It returns the number of frames to count
 * towards the read limit, or 0 if the caller must segment the frame. The `frame` object is valid
 * only during the call.
 */
export type GsoFrameSink = (frame: GsoFrame) => number;

export class GsoFrameSegmenter {
  readonly #gsoFrame = new GsoFrame();
  readonly #partialChecksum = new PartialChecksum();
  readonly #transportHeader = new TransportHeader();

  /**
   * Delivers the frame in `buffer`, segmenting it in place if necessary. Returns the number of
   * frames delivered, or −1 if the vnet header is inconsistent with the frame.
   * @param bytes Length of the vnet header plus the frame, starting at `offset`.
   */
  split(
    buffer: Uint8Array,
    view: DataView,
    offset: number,
    bytes: number,
    sink: FrameSink,
    onGsoFrame?: GsoFrameSink,
  ): number {
    const frameBytes = bytes - VNET_HEADER_BYTES;
    if (frameBytes < 14) return -1;
    const gsoType = view.getUint8(offset + VnetHeaderOffset.gsoType) & ~GSO_ECN;
    const isPartial =
      (view.getUint8(offset + VnetHeaderOffset.flags) & VNET_FLAG_NEEDS_CHECKSUM) !== 0;
    if (gsoType !== GSO_NONE) {
      if (!isPartial || !this.#parseGsoFrame(buffer, view, offset, gsoType, frameBytes)) return -1;
      return onGsoFrame?.(this.#gsoFrame) || this.#segment(view, sink);
    }
    if (isPartial && !this.#checkPartialChecksum(buffer, view, offset, frameBytes)) return -1;
    sink(buffer, offset + VNET_HEADER_BYTES, frameBytes);
    return 1;
  }

  #parseGsoFrame(
    buffer: Uint8Array,
    view: DataView,
    offset: number,
    gsoType: number,
    frameBytes: number,
  ): boolean {
    const transport = gsoType === GSO_UDP ? UDP : TCP;
    const field = view.getUint16(offset + VnetHeaderOffset.checksumOffset, true);
    if (field !== transport.checksumFieldOffset) return false;
    const at = offset + VNET_HEADER_BYTES;
    const start = view.getUint16(offset + VnetHeaderOffset.checksumStart, true);
    const segmentBytes = view.getUint16(offset + VnetHeaderOffset.gsoSize, true);
    const frame = this.#gsoFrame;
    if (!frame.parse(buffer, view, at, frameBytes, transport, start, segmentBytes)) return false;
    return transport === UDP || gsoType === (frame.isIpv6 ? GSO_TCPV6 : GSO_TCPV4);
  }

  #segment(view: DataView, sink: FrameSink): number {
    const gsoFrame = this.#gsoFrame;
    const { buffer, headerBytes, segmentCount, allowsPartialChecksum } = gsoFrame;
    for (let index = 0; index < segmentCount; index++) {
      const payload = gsoFrame.payloadBytesOf(index);
      const start = gsoFrame.payloadOffsetOf(index) - headerBytes;
      gsoFrame.writeHeader(view, start, index, payload);
      if (!allowsPartialChecksum) gsoFrame.completeChecksum(view, start, payload);
      if (!sink(buffer, start, headerBytes + payload)) return index + 1;
    }
    return segmentCount;
  }

  /**
   * Checks the checksum offsets in the vnet header, and returns false if they do not match the
   * frame. The rest of the data plane can only complete plain TCP and UDP checksums, so any other
   * partial checksum is completed here.
   */
  #checkPartialChecksum(
    buffer: Uint8Array,
    view: DataView,
    offset: number,
    frameBytes: number,
  ): boolean {
    const start = view.getUint16(offset + VnetHeaderOffset.checksumStart, true);
    const field = view.getUint16(offset + VnetHeaderOffset.checksumOffset, true);
    if (start + field + 2 > frameBytes) return false;
    const open = this.#partialChecksum;
    if (open.detect(buffer, offset + VNET_HEADER_BYTES, frameBytes)) {
      if (open.transportOffset === start && open.checksumFieldOffset === field) return true;
    }
    const header = this.#transportHeader;
    if (!header.locate(view, offset + VNET_HEADER_BYTES, frameBytes)) return false;
    if (!header.allowsChecksumAt(start, field)) return false;
    // Complete the checksum now, because later stages of the data plane would not detect that it is
    // partial. This happens with tunnelled packets, for example.
    completeChecksum(view, offset + VNET_HEADER_BYTES + start, frameBytes - start, field);
    return true;
  }
}
