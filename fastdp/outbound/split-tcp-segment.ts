/**
 * Splits a TCP segment that exceeds the path MTU into smaller ones. MSS clamping cannot help a
 * connection whose path narrows after the handshake, or at a relay that cannot read the handshake.
 * Its sender may be on the Internet, behind a firewall that drops our ICMP errors.
 */
import { ETHERNET_HEADER_BYTES } from '../../lib/core/limits.ts';
import { DataViewCache, foldChecksum, onesComplementSum } from '../packet/checksum.ts';
import { copyBytes } from '../packet/datagram-layout.ts';
import { type Frame, type FrameBytes, FrameKind } from '../packet/frame.ts';
import { GsoFrame } from '../packet/gso-frame.ts';
import { TCP } from '../packet/transport-protocol.ts';
import type { FragmentSink } from './fragment.ts';
import { USUAL_SEGMENT_BYTES } from './gso-segment-rate-limiter.ts';

/** SYN, RST and URG, which must not be repeated in each piece. */
const UNSPLITTABLE_FLAGS = 0x26;
/** Nothing is lost, so a sender needs only an occasional ICMP error to make it more efficient. */
const SPLITS_PER_ICMP_ERROR = 16;

export class TcpSegmentSplitter {
  readonly #segment = new GsoFrame();
  readonly #views = new DataViewCache();
  #splitCount = 0;

  /** Whether the sender of the segment that was split last should get an ICMP error. */
  get isIcmpErrorDue(): boolean {
    return this.#splitCount % SPLITS_PER_ICMP_ERROR === 1;
  }

  /**
   * Emits the pieces, each with a complete checksum. Returns false without emitting anything unless
   * the frame is an intact TCP data segment.
   * @param frame A frame whose checksum is complete.
   * @param piece Scratch space of at least `mtu` + 14 bytes.
   */
  split(frame: Frame, mtu: number, piece: FrameBytes, sink: FragmentSink): boolean {
    const { buffer, offset, bytes } = frame;
    const start = frame.ipOffset + frame.ipHeaderBytes;
    const room =
      mtu + ETHERNET_HEADER_BYTES - start - ((buffer[offset + start + 12] ?? 0) >>> 4) * 4;
    const segment = this.#segment;
    const view = this.#views.viewOf(buffer);
    if (room < USUAL_SEGMENT_BYTES || !segment.parse(buffer, view, offset, bytes, TCP, start, room))
      return false;
    if ((view.getUint8(offset + start + 13) & UNSPLITTABLE_FLAGS) !== 0) return false;
    if (!hasValidChecksum(frame, view, start)) return false;
    const pieceView = this.#views.viewOf(piece.buffer);
    for (let index = 0; index < segment.segmentCount; index++) {
      const payloadBytes = segment.payloadBytesOf(index);
      segment.writeHeader(pieceView, 0, index, payloadBytes);
      const from = segment.payloadOffsetOf(index);
      copyBytes(buffer, from, piece.buffer, segment.headerBytes, payloadBytes);
      segment.completeChecksum(pieceView, 0, payloadBytes);
      piece.bytes = segment.headerBytes + payloadBytes;
      if (!sink.handleFragment(piece)) break;
    }
    this.#splitCount += 1;
    return true;
  }
}

/** The pieces get new checksums, which would hide a corrupted payload. */
function hasValidChecksum(frame: Frame, view: DataView, start: number): boolean {
  const { offset, bytes, ipOffset } = frame;
  const addresses =
    frame.kind === FrameKind.ipv6
      ? onesComplementSum(view, offset + ipOffset + 8, 32)
      : onesComplementSum(view, offset + ipOffset + 12, 8);
  const data = onesComplementSum(view, offset + start, bytes - start);
  return foldChecksum(addresses + TCP.protocol + bytes - start + data) === 0xffff;
}
