/**
 * Third outbound stage: decides how a frame fits the path to the next hop, and fragments IPv4
 * packets that are too large. Source: docs/reference/wire-protocol.md 10.8, 10.10, notes C22 to
 * C24.
 *
 * Where the original leaves all frames that are not plain IPv4 to UDP fragmentation, this stage
 * answers oversized unicast IPv6 packets, and VLAN-tagged IPv4 packets with the don't-fragment
 * bit, like DF IPv4: their senders can adapt, and fragments are slow and often filtered. IPv6
 * packets up to 1280 bytes are always carried, as no sender goes below that.
 *
 * Nobody can answer a broadcast, and Linux sends multicasts with the don't-fragment bit, too. So
 * where the original drops those that are too large, the datagram around them is fragmented.
 */
import { ETHERNET_HEADER_BYTES, IPV6_MIN_MTU } from '../../core/limits.js';
import type { LinkLifecycle } from '../link/link-lifecycle.js';
import { checksumAdd, checksumFinish } from '../packet/checksum.js';
import { copyBytes, readU16, writeU16 } from '../packet/datagram-layout.js';
import { type Frame, type FrameBytes, FrameKind } from '../packet/frame.js';

const MIN_FRAME_BYTES = 60;
const MORE_FRAGMENTS = 0x2000;
const OFFSET_MASK = 0x1fff;

export const Fit = {
  /** Whole, in a datagram with DF set. */
  df: 0,
  /** Whole; the underlay's IP stack may fragment the datagram. */
  nonDf: 1,
  /** As several IPv4 fragments, each in a datagram with DF set. */
  fragment: 2,
  /** Not at all; its sender gets an ICMP message. */
  answer: 3,
  /** Not at all: a broadcast that would need fragments where none arrive. */
  drop: 4,
} as const;
export type Fit = (typeof Fit)[keyof typeof Fit];

/**
 * @param mtu overlay MTU of the next hop.
 * @param path the way there.
 */
export function fitFrame(
  frame: Frame,
  mtu: number,
  path: Pick<LinkLifecycle, 'stackFragmentationTrusted' | 'fragmentsEarly'>,
  isBroadcast: boolean,
): Fit {
  const trusted = path.stackFragmentationTrusted;
  const tooBig = frame.bytes > mtu + ETHERNET_HEADER_BYTES;
  if (!tooBig && path.fragmentsEarly) return Fit.df;
  if (frame.kind === FrameKind.ipv4 && frame.tagBytes === 0) {
    if (frame.df) {
      if (!tooBig) return Fit.df;
      if (!isBroadcast) return Fit.answer;
      return trusted ? Fit.nonDf : Fit.drop;
    }
    if (trusted) return Fit.nonDf;
    return tooBig ? Fit.fragment : Fit.df;
  }
  if (!tooBig || isBroadcast) return Fit.nonDf;
  if (frame.kind === FrameKind.ipv4) return frame.df ? Fit.answer : Fit.nonDf;
  if (frame.kind === FrameKind.ipv6) {
    return frame.bytes - frame.ipOffset > IPV6_MIN_MTU ? Fit.answer : Fit.nonDf;
  }
  return Fit.nonDf;
}

export interface FragmentSink {
  /**
   * @param fragment a whole frame, valid during the call.
   * @returns false to stop: the rest is not made.
   */
  handleFragment(fragment: FrameBytes): boolean;
}

/**
 * Cuts an untagged IPv4 frame into fragments of at most `mtu` bytes of IP packet. All options are
 * copied to every fragment, as the original does.
 * @param fragment its buffer, of at least `mtu + 14` and 60 bytes, is where fragments are built.
 * @returns false, with nothing emitted, if the frame holds less than its header promises or the
 *   MTU leaves no room for payload.
 */
export function fragmentFrame(
  frame: Frame,
  mtu: number,
  fragment: FrameBytes,
  sink: FragmentSink,
): boolean {
  const { buffer, offset } = frame;
  const scratch = fragment.buffer;
  const headerBytes = frame.ipHeaderBytes;
  const payloadBytes = frame.ipTotalBytes - headerBytes;
  const pieceBytes = (mtu - headerBytes) & ~7;
  if (frame.ipTotalBytes > frame.bytes - frame.ipOffset || pieceBytes < 8) return false;
  const ip = frame.ipOffset;
  const fragmentField = readU16(buffer, offset + ip + 6);
  const firstOffset = fragmentField & OFFSET_MASK;
  // The offset counts 8-byte units in 13 bits; a piece beyond it cannot be expressed.
  if (firstOffset + ((payloadBytes - 1) >>> 3) > OFFSET_MASK) return false;
  copyBytes(buffer, offset, scratch, 0, ip + headerBytes);
  for (let done = 0; done < payloadBytes; done += pieceBytes) {
    const bytes = Math.min(pieceBytes, payloadBytes - done);
    const isLast = done + bytes >= payloadBytes;
    const flags = (fragmentField & ~OFFSET_MASK) | (isLast ? 0 : MORE_FRAGMENTS);
    writeU16(scratch, ip + 2, headerBytes + bytes);
    writeU16(scratch, ip + 6, flags | (firstOffset + (done >>> 3)));
    writeU16(scratch, ip + 10, 0);
    writeU16(scratch, ip + 10, checksumFinish(checksumAdd(0, scratch, ip, headerBytes)));
    copyBytes(buffer, offset + ip + headerBytes + done, scratch, ip + headerBytes, bytes);
    let total = ip + headerBytes + bytes;
    if (total < MIN_FRAME_BYTES) {
      scratch.fill(0, total, MIN_FRAME_BYTES);
      total = MIN_FRAME_BYTES;
    }
    fragment.bytes = total;
    if (!sink.handleFragment(fragment)) return true;
  }
  return true;
}
