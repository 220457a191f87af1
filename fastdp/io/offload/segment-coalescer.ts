/**
 * Coalesces consecutive TCP or UDP segments of a flow into one GSO frame for the TAP device, so
 * that the bridge and the workload's network stack process them in one pass. This is the reverse of
 * gso-frame-segmenter.ts. Only the first header is copied, and the payloads are written with
 * scatter-gather I/O. When a frame from another flow arrives, the pending segments are written
 * first, so frames are never reordered.
 *
 * Segments with a bad checksum are not coalesced, because the kernel does not verify the checksum
 * of a coalesced frame. A partial (offloaded) checksum counts as valid. The conditions match those
 * of the kernel's GRO.
 * Source: Documentation/networking/segmentation-offloads.rst in the Linux kernel.
 */
import { DataViewCache, foldChecksum, onesComplementSum } from '../../packet/checksum.ts';
import { ETHERTYPE_IPV4, ETHERTYPE_IPV6 } from '../../packet/frame.ts';
import {
  findTransportProtocol,
  TCP,
  type TransportProtocol,
  UDP,
} from '../../packet/transport-protocol.ts';
import {
  IPV6_HEADER_BYTES,
  TCP_ACK,
  TCP_PSH,
  VNET_HEADER_BYTES,
  writeGsoHeader,
} from './vnet-header.ts';

const ETHERNET_BYTES = 14;
const IPV4_BYTES = 20;
const DF = 0x4000;
/** Largest value that the IP length field can hold. */
const MAX_PACKET_BYTES = 65535;
/** Maximum number of segments coalesced into one frame. */
export const MAX_COALESCED_SEGMENTS = 64;
/** Combined size of the Ethernet header, the IPv6 header and the longest TCP header. */
const MAX_HEADER_BYTES = 14 + 40 + 60;

/**
 * A coalesced frame, ready to be written. The object is reused, so the sink must not keep a
 * reference to it.
 */
export interface CoalescedFrame {
  /** The vnet header, followed by the frame's Ethernet, IP and transport headers. */
  readonly header: Uint8Array;
  readonly headerBytes: number;
  /** Offset of each segment's payload in the source buffer. */
  readonly payloadOffsets: Int32Array;
  readonly payloadBytes: Int32Array;
  readonly segmentCount: number;
}

export interface CoalescedFrameSink {
  /** Writes a single frame. Returns false if the device rejected it. */
  writeSingle(
    buffer: Uint8Array,
    offset: number,
    frameBytes: number,
    mayBePartial: boolean,
  ): boolean;
  writeCoalesced(buffer: Uint8Array, frame: CoalescedFrame): boolean;
}

export class SegmentCoalescer {
  readonly #sink: CoalescedFrameSink;
  readonly #coalescesUdp: boolean;
  readonly #views = new DataViewCache();
  readonly #header = new Uint8Array(VNET_HEADER_BYTES + MAX_HEADER_BYTES);
  readonly #headerView = new DataView(this.#header.buffer);
  readonly #payloadOffsets = new Int32Array(MAX_COALESCED_SEGMENTS);
  readonly #payloadBytes = new Int32Array(MAX_COALESCED_SEGMENTS);
  readonly #coalescedFrame = {
    header: this.#header,
    headerBytes: 0,
    payloadOffsets: this.#payloadOffsets,
    payloadBytes: this.#payloadBytes,
    segmentCount: 0,
  };
  // The following fields describe the segments that are waiting to be coalesced. `#buffer` contains
  // the segments, and `#segmentCount` is their number.
  #buffer: Uint8Array | null = null;
  #view: DataView = new DataView(new ArrayBuffer(0));
  #segmentCount = 0;
  #firstFrameOffset = 0;
  #frameBytes = 0;
  #headerBytes = 0;
  #transport: TransportProtocol = TCP;
  /** Offset of the transport header within a frame. */
  #transportHeaderOffset = 0;
  #isIpv6 = false;
  #segmentBytes = 0;
  /** Expected TCP sequence number of the next segment. */
  #nextSequence = 0;
  #tcpFlags = 0;
  #isFirstChecksumVerified = false;
  /** Whether the first segment may have a partial checksum. */
  #mayHavePartialChecksum = false;
  /**
   * The part of the TCP or UDP pseudo-header checksum that is the same for every segment: the sum
   * of the IP addresses and the protocol number.
   */
  #pseudoHeaderBaseSum = 0;
  /**
   * The part of the IPv4 header checksum that is the same for every segment. It excludes the
   * length, identification and checksum fields.
   */
  #ipHeaderBaseSum = 0;

  /** Creates a coalescer. `joinsUdp` must be true only if the device accepts UDP GSO frames. */
  constructor(sink: CoalescedFrameSink, joinsUdp: boolean) {
    this.#sink = sink;
    this.#coalescesUdp = joinsUdp;
  }

  /**
   * Registers a buffer whose contents stay valid until `flush`. Only frames in this buffer are
   * coalesced; other frames are written immediately.
   */
  setStableBuffer(buffer: Uint8Array): void {
    this.#buffer = buffer;
    this.#view = this.#views.viewOf(buffer);
  }

  /** Writes a frame, or queues it for coalescing. Returns false if an immediate write failed. */
  write(buffer: Uint8Array, offset: number, frameBytes: number, mayBePartial: boolean): boolean {
    if (buffer === this.#buffer) {
      if (this.#segmentCount > 0 && this.#append(offset, frameBytes, mayBePartial)) return true;
      const start = this.#findTransportOffset(offset, frameBytes);
      if (start > 0) {
        this.flush();
        this.#beginGsoFrame(offset, frameBytes, start, mayBePartial);
        return true;
      }
    }
    this.flush();
    return this.#sink.writeSingle(buffer, offset, frameBytes, mayBePartial);
  }

  /** Writes the pending segments. */
  flush(): void {
    const count = this.#segmentCount;
    if (count === 0) return;
    this.#segmentCount = 0;
    const buffer = this.#buffer as Uint8Array;
    if (count === 1) {
      this.#sink.writeSingle(
        buffer,
        this.#firstFrameOffset,
        this.#frameBytes,
        this.#mayHavePartialChecksum,
      );
      return;
    }
    this.#finishHeader();
    const joined = this.#coalescedFrame;
    joined.headerBytes = VNET_HEADER_BYTES + this.#headerBytes;
    joined.segmentCount = count;
    this.#sink.writeCoalesced(buffer, joined);
  }

  /**
   * Returns the offset of the transport header, or 0 if the frame cannot be coalesced. The frame
   * must have a payload and must not be an IP fragment. It must not contain VLAN tags, padding,
   * IPv4 options or IPv6 extension headers. The only TCP flags allowed are ACK and PSH.
   */
  #findTransportOffset(at: number, frameBytes: number): number {
    const view = this.#view;
    if (frameBytes <= ETHERNET_BYTES + IPV4_BYTES + UDP.minHeaderBytes) return 0;
    const type = view.getUint16(at + 12);
    const ip = at + ETHERNET_BYTES;
    let start: number;
    let protocol: number;
    if (type === ETHERTYPE_IPV4) {
      if (view.getUint8(ip) !== 0x45 || (view.getUint16(ip + 6) & ~DF) !== 0) return 0;
      if (view.getUint16(ip + 2) !== frameBytes - ETHERNET_BYTES) return 0;
      start = ETHERNET_BYTES + IPV4_BYTES;
      protocol = view.getUint8(ip + 9);
    } else if (type === ETHERTYPE_IPV6) {
      start = ETHERNET_BYTES + IPV6_HEADER_BYTES;
      if (frameBytes <= start + UDP.minHeaderBytes || view.getUint8(ip) >>> 4 !== 6) return 0;
      if (view.getUint16(ip + 4) !== frameBytes - start) return 0;
      protocol = view.getUint8(ip + 6);
    } else {
      return 0;
    }
    if (protocol === UDP.protocol) {
      return this.#coalescesUdp && view.getUint16(at + start + 4) === frameBytes - start
        ? start
        : 0;
    }
    if (protocol !== TCP.protocol || frameBytes <= start + TCP.minHeaderBytes) return 0;
    const flags = view.getUint8(at + start + 13);
    if ((flags & ~TCP_PSH) !== TCP_ACK) return 0;
    const headerBytes = (view.getUint8(at + start + 12) >>> 4) * 4;
    return headerBytes >= TCP.minHeaderBytes && start + headerBytes < frameBytes ? start : 0;
  }

  #beginGsoFrame(at: number, frameBytes: number, start: number, mayBePartial: boolean): void {
    const view = this.#view;
    this.#transportHeaderOffset = start;
    this.#isIpv6 = start !== ETHERNET_BYTES + IPV4_BYTES;
    this.#transport = findTransportProtocol(
      view.getUint8(at + (this.#isIpv6 ? 20 : 23)),
    ) as TransportProtocol;
    const isTcp = this.#transport === TCP;
    const transportBytes = isTcp ? (view.getUint8(at + start + 12) >>> 4) * 4 : UDP.minHeaderBytes;
    this.#headerBytes = start + transportBytes;
    this.#segmentCount = 1;
    this.#firstFrameOffset = at;
    this.#frameBytes = frameBytes;
    this.#segmentBytes = frameBytes - this.#headerBytes;
    if (isTcp) this.#nextSequence = (view.getInt32(at + start + 4) + this.#segmentBytes) | 0;
    this.#tcpFlags = isTcp ? view.getUint8(at + start + 13) : 0;
    this.#isFirstChecksumVerified = false;
    this.#mayHavePartialChecksum = mayBePartial;
    this.#payloadOffsets[0] = at + this.#headerBytes;
    this.#payloadBytes[0] = this.#segmentBytes;
  }

  /**
   * Appends a segment to the pending GSO frame. Returns false if the segment does not directly
   * follow the previous segment of the same flow.
   */
  #append(at: number, frameBytes: number, mayBePartial: boolean): boolean {
    const payload = frameBytes - this.#headerBytes;
    const last = this.#payloadBytes[this.#segmentCount - 1] as number;
    if (
      payload <= 0 ||
      payload > this.#segmentBytes ||
      last !== this.#segmentBytes ||
      this.#segmentCount === MAX_COALESCED_SEGMENTS ||
      // Stop coalescing after PSH, because the sender wants the data delivered immediately.
      (this.#tcpFlags & TCP_PSH) !== 0 ||
      this.#frameBytes + payload - ETHERNET_BYTES > MAX_PACKET_BYTES ||
      !this.#hasSameHeader(at, frameBytes)
    ) {
      return false;
    }
    if (!this.#isFirstChecksumVerified) {
      this.#computeBaseSums();
      const firstBytes = this.#headerBytes + this.#segmentBytes;
      if (!this.#isChecksumValid(this.#firstFrameOffset, firstBytes, this.#mayHavePartialChecksum))
        return false;
      this.#isFirstChecksumVerified = true;
    }
    if (!this.#isChecksumValid(at, frameBytes, mayBePartial)) return false;
    this.#payloadOffsets[this.#segmentCount] = at + this.#headerBytes;
    this.#payloadBytes[this.#segmentCount] = payload;
    this.#segmentCount++;
    this.#frameBytes += payload;
    if (this.#transport === TCP) {
      this.#nextSequence = (this.#nextSequence + payload) | 0;
      this.#tcpFlags |= this.#view.getUint8(at + this.#transportHeaderOffset + 13);
    }
    return true;
  }

  /**
   * Returns true if the frame's headers match those of the first segment, ignoring PSH and
   * checksums. The length fields must match the frame, and the sequence number must be consecutive.
   * Without the DF bit, the IPv4 ID must also be consecutive.
   */
  #hasSameHeader(at: number, frameBytes: number): boolean {
    const view = this.#view;
    const first = this.#firstFrameOffset;
    const start = this.#transportHeaderOffset;
    // Compare the MAC addresses, the EtherType and the first two bytes of the IP header.
    if (!this.#hasSameWords(at, first, 0, 16)) return false;
    if (this.#isIpv6) {
      if (view.getUint16(at + 16) !== view.getUint16(first + 16)) return false;
      if (view.getUint16(at + 18) !== frameBytes - start) return false;
      if (view.getUint16(at + 20) !== view.getUint16(first + 20)) return false;
      if (!this.#hasSameWords(at, first, 22, 54)) return false;
    } else {
      if (view.getUint16(at + 16) !== frameBytes - ETHERNET_BYTES) return false;
      if (view.getInt32(at + 20) !== view.getInt32(first + 20)) return false;
      if (!this.#hasSameWords(at, first, 26, 34)) return false;
      const passed = view.getUint16(at + 18) - view.getUint16(first + 18);
      if (view.getUint16(at + 20) !== DF && (passed & 0xffff) !== this.#segmentCount) return false;
    }
    if (view.getInt32(at + start) !== view.getInt32(first + start)) return false;
    if (this.#transport === UDP) return view.getUint16(at + start + 4) === frameBytes - start;
    const flags = view.getInt32(at + start + 12) ^ view.getInt32(first + start + 12);
    return (
      view.getInt32(at + start + 4) === this.#nextSequence &&
      view.getInt32(at + start + 8) === view.getInt32(first + start + 8) &&
      (flags & ~(TCP_PSH << 16)) === 0 &&
      view.getUint16(at + start + 18) === view.getUint16(first + start + 18) &&
      this.#hasSameWords(at, first, start + 20, this.#headerBytes)
    );
  }

  /**
   * Returns true if two frames have identical bytes from offset `from` up to, but excluding, offset
   * `to`. The length of the range must be a multiple of four.
   */
  #hasSameWords(at: number, first: number, from: number, to: number): boolean {
    const view = this.#view;
    for (let i = from; i < to; i += 4) {
      if (view.getInt32(at + i) !== view.getInt32(first + i)) return false;
    }
    return true;
  }

  /** Verifies a segment's IP and transport checksums. A partial checksum counts as valid. */
  #isChecksumValid(at: number, frameBytes: number, mayBePartial: boolean): boolean {
    const view = this.#view;
    if (!this.#isIpv6) {
      // Verify the IPv4 header checksum here, because coalescing recomputes the checksum and would
      // hide any corruption.
      const perSegmentSum =
        view.getUint16(at + 16) + view.getUint16(at + 18) + view.getUint16(at + 24);
      if (foldChecksum(this.#ipHeaderBaseSum + perSegmentSum) !== 0xffff) return false;
    }
    const start = at + this.#transportHeaderOffset;
    const bytes = frameBytes - this.#transportHeaderOffset;
    const pseudo = this.#pseudoHeaderBaseSum + bytes;
    const checksum = view.getUint16(start + this.#transport.checksumFieldOffset);
    if (mayBePartial && checksum === foldChecksum(pseudo)) return true;
    // Do not coalesce UDP datagrams that have no checksum, because coalescing would add a checksum.
    if (checksum === 0 && this.#transport === UDP) return false;
    return foldChecksum(pseudo + onesComplementSum(view, start, bytes)) === 0xffff;
  }

  /** Precomputes the checksum terms that all segments of the flow share. */
  #computeBaseSums(): void {
    const view = this.#view;
    const at = this.#firstFrameOffset;
    this.#pseudoHeaderBaseSum = this.#pseudoHeaderSum(view, at);
    if (this.#isIpv6) return;
    this.#ipHeaderBaseSum =
      view.getUint16(at + 14) +
      onesComplementSum(view, at + 20, 4) +
      onesComplementSum(view, at + 26, 8);
  }

  /** Returns the pseudo-header sum of the addresses and protocol, excluding the length. */
  #pseudoHeaderSum(view: DataView, at: number): number {
    const ip = at + ETHERNET_BYTES;
    const addresses = this.#isIpv6
      ? onesComplementSum(view, ip + 8, 32)
      : onesComplementSum(view, ip + 12, 8);
    return this.#transport.protocol + addresses;
  }

  #finishHeader(): void {
    const header = this.#header;
    const view = this.#headerView;
    const source = this.#buffer as Uint8Array;
    const at = VNET_HEADER_BYTES;
    for (let i = 0; i < this.#headerBytes; i++) {
      header[at + i] = source[this.#firstFrameOffset + i] as number;
    }
    const start = at + this.#transportHeaderOffset;
    const ip = at + ETHERNET_BYTES;
    const bytes = this.#frameBytes - this.#transportHeaderOffset;
    if (this.#isIpv6) {
      view.setUint16(ip + 4, bytes);
    } else {
      view.setUint16(ip + 2, this.#frameBytes - ETHERNET_BYTES);
      view.setUint16(ip + 10, 0);
      view.setUint16(ip + 10, ~onesComplementSum(view, ip, IPV4_BYTES) & 0xffff);
    }
    if (this.#transport === TCP) view.setUint8(start + 13, this.#tcpFlags);
    else view.setUint16(start + 4, bytes);
    const { checksumFieldOffset } = this.#transport;
    view.setUint16(
      start + checksumFieldOffset,
      foldChecksum(this.#pseudoHeaderSum(view, at) + bytes),
    );
    writeGsoHeader(
      view,
      this.#transport,
      this.#isIpv6,
      this.#transportHeaderOffset,
      this.#headerBytes,
      this.#segmentBytes,
    );
  }
}
