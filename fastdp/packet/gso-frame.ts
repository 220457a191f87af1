/**
 * A GSO frame, as delivered by a device with segmentation offload: one set of headers followed by
 * the payload of many TCP segments or UDP datagrams. Each segment gets the headers that the
 * sender's NIC would have generated, with a partial checksum.
 * Source: RFC 9293 section 3.1, RFC 768, RFC 8200 section 8.1, and
 * Documentation/networking/segmentation-offloads.rst in the Linux kernel.
 */
import { completeChecksum, foldChecksum, onesComplementSum } from './checksum.ts';
import { TCP, TransportHeader, type TransportProtocol } from './transport-protocol.ts';

const TCP_FIN = 0x01;
const TCP_PSH = 0x08;
const TCP_CWR = 0x80;
/**
 * Maximum header size. Ethernet with two VLAN tags, IPv6 and the longest TCP header need 122 bytes,
 * which leaves room for extension headers.
 */
const MAX_HEADER_BYTES = 256;
/** Offset of the IP header after two VLAN tags. */
const MAX_IP_OFFSET = 22;
const EMPTY = new Uint8Array(0);

/** A parsed GSO frame, filled in by `parse`. The payload is not copied. */
export class GsoFrame {
  buffer: Uint8Array = EMPTY;
  /** Offset of the frame in the buffer. */
  offset = 0;
  /** Size of each segment's headers, including the Ethernet header. */
  headerBytes = 0;
  /** Payload size of every segment except the last. */
  segmentBytes = 0;
  payloadBytes = 0;
  segmentCount = 0;
  transport: TransportProtocol = TCP;
  /** Offset of the transport header within the frame. */
  transportOffset = 0;
  isIpv6 = false;
  /**
   * Whether the segments may keep partial checksums. They may not if `PartialChecksum` would fail
   * to recognise them later, because of IPv6 extension headers or more than two VLAN tags.
   */
  allowsPartialChecksum = true;
  readonly #transportHeader = new TransportHeader();
  readonly #header = new Uint8Array(MAX_HEADER_BYTES);
  readonly #headerView = new DataView(this.#header.buffer);
  /** A 32-bit view of the header in host byte order (little-endian), for fast copying. */
  readonly #headerWords = new Int32Array(this.#header.buffer);
  #ipOffset = 0;
  #tcpSequence = 0;
  #ipId = 0;
  #tcpFlags = 0;
  /**
   * The parts of the IPv4 header checksum and of the pseudo-header checksum that are the same for
   * every segment.
   */
  #ipHeaderBaseSum = 0;
  #pseudoHeaderBaseSum = 0;

  /**
   * Parses and copies the frame's headers without modifying the buffer. Returns false if the
   * arguments are inconsistent with the frame.
   * @param start Offset of the transport header within the frame.
   */
  parse(
    buffer: Uint8Array,
    view: DataView,
    offset: number,
    frameBytes: number,
    transport: TransportProtocol,
    start: number,
    segmentBytes: number,
  ): boolean {
    const least = start + transport.minHeaderBytes;
    if (least > frameBytes || segmentBytes === 0) return false;
    const found = this.#transportHeader;
    if (!found.locate(view, offset, frameBytes)) return false;
    if (found.offset !== start || found.protocol !== transport.protocol) return false;
    const { ipOffset: ip, isIpv6 } = found;
    // nftables sees no ports in a packet with an invalid length, which segmentation would repair.
    const ipBytes = isIpv6 ? 40 + view.getUint16(offset + ip + 4) : view.getUint16(offset + ip + 2);
    if (ip + ipBytes !== frameBytes) return false;
    const headerBytes =
      transport === TCP ? start + (view.getUint8(offset + start + 12) >>> 4) * 4 : least;
    if (headerBytes < least || headerBytes > Math.min(frameBytes, MAX_HEADER_BYTES)) return false;
    this.buffer = buffer;
    this.offset = offset;
    this.headerBytes = headerBytes;
    this.segmentBytes = segmentBytes;
    this.payloadBytes = frameBytes - headerBytes;
    this.segmentCount = Math.max(1, Math.ceil(this.payloadBytes / segmentBytes));
    this.transport = transport;
    this.allowsPartialChecksum = ip <= MAX_IP_OFFSET && (!isIpv6 || start === ip + 40);
    this.#ipOffset = ip;
    this.transportOffset = start;
    this.isIpv6 = isIpv6;
    const header = this.#header;
    for (let i = 0; i < headerBytes; i++) header[i] = buffer[offset + i] as number;
    this.#precomputeSharedFields();
    return true;
  }

  /** The total size of the segments, each with its own headers. */
  get segmentedBytes(): number {
    return this.segmentCount * this.headerBytes + this.payloadBytes;
  }

  /** Returns the payload size of the segment at `index`. */
  payloadBytesOf(index: number): number {
    return Math.min(this.segmentBytes, this.payloadBytes - index * this.segmentBytes);
  }

  /** Returns the buffer offset of a segment's payload. */
  payloadOffsetOf(index: number): number {
    return this.offset + this.headerBytes + index * this.segmentBytes;
  }

  /**
   * Writes a segment's headers (`headerBytes` long) with a partial checksum. For TCP,
   * `payloadBytes` may include the following segments, which gives the headers of a GSO frame.
   */
  writeHeader(view: DataView, at: number, index: number, payloadBytes: number): void {
    const { headerBytes } = this;
    const words = this.#headerWords;
    const count = headerBytes >>> 2;
    for (let i = 0; i < count; i++) view.setInt32(at + i * 4, words[i] as number, true);
    for (let i = headerBytes & ~3; i < headerBytes; i++) {
      view.setUint8(at + i, this.#header[i] as number);
    }
    const ip = at + this.#ipOffset;
    const start = at + this.transportOffset;
    const ipBytes = headerBytes - this.#ipOffset + payloadBytes;
    if (this.isIpv6) {
      view.setUint16(ip + 4, ipBytes - 40);
    } else {
      const id = (this.#ipId + index) & 0xffff;
      view.setUint16(ip + 2, ipBytes);
      view.setUint16(ip + 4, id);
      view.setUint16(ip + 10, ~foldChecksum(this.#ipHeaderBaseSum + ipBytes + id) & 0xffff);
    }
    const transportBytes = headerBytes - this.transportOffset + payloadBytes;
    if (this.transport === TCP) {
      view.setUint32(start + 4, (this.#tcpSequence + index * this.segmentBytes) >>> 0);
      let flags = this.#tcpFlags;
      if (index !== 0) flags &= ~TCP_CWR;
      const isLast = index * this.segmentBytes + payloadBytes === this.payloadBytes;
      if (!isLast) flags &= ~(TCP_FIN | TCP_PSH);
      view.setUint8(start + 13, flags);
    } else {
      view.setUint16(start + 4, transportBytes);
    }
    const open = foldChecksum(this.#pseudoHeaderBaseSum + transportBytes);
    view.setUint16(start + this.transport.checksumFieldOffset, open);
  }

  /** Completes the checksum of a segment whose headers and payload have been written. */
  completeChecksum(view: DataView, at: number, payloadBytes: number): void {
    const bytes = this.headerBytes - this.transportOffset + payloadBytes;
    completeChecksum(view, at + this.transportOffset, bytes, this.transport.checksumFieldOffset);
  }

  /** Precomputes the header fields and checksum terms that all segments share. */
  #precomputeSharedFields(): void {
    const view = this.#headerView;
    const ip = this.#ipOffset;
    const { protocol } = this.transport;
    if (this.transport === TCP) {
      this.#tcpSequence = view.getUint32(this.transportOffset + 4);
      this.#tcpFlags = view.getUint8(this.transportOffset + 13);
    }
    if (this.isIpv6) {
      this.#pseudoHeaderBaseSum = protocol + onesComplementSum(view, ip + 8, 32);
      return;
    }
    this.#ipId = view.getUint16(ip + 4);
    view.setUint16(ip + 2, 0);
    view.setUint16(ip + 4, 0);
    view.setUint16(ip + 10, 0);
    this.#ipHeaderBaseSum = onesComplementSum(view, ip, this.transportOffset - ip);
    this.#pseudoHeaderBaseSum = protocol + onesComplementSum(view, ip + 12, 8);
  }
}
