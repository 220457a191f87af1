/**
 * Third outbound stage: decides how to send a frame given the next hop's MTU, and fragments
 * oversized IPv4 packets.
 * Source: spec/weave-net-2/wire-protocol.md 10.8, 10.10, notes C22 to C24.
 *
 * Weave Net 2 relies on underlay fragmentation for everything except untagged IPv4. This stage
 * avoids that where it can, because fragments are slow and often filtered. It returns an ICMP error
 * for an oversized unicast packet if the packet is IPv6, or is VLAN-tagged IPv4 with the DF bit.
 * IPv6 packets of up to 1,280 bytes are always carried, since that is the minimum IPv6 MTU.
 *
 * ICMP errors cannot be sent for broadcasts, and Linux sets DF on multicast packets. Weave Net 2
 * drops such packets if they are too large, whereas this stage lets the underlay fragment the
 * datagram.
 */
import { ETHERNET_HEADER_BYTES, IPV6_MIN_MTU } from '../../lib/core/limits.ts';
import type { LinkLifecycle } from '../link/link-lifecycle.ts';
import { checksumAdd, checksumFinish } from '../packet/checksum.ts';
import { copyBytes, readU16, writeU16 } from '../packet/datagram-layout.ts';
import { isDeliveryProbe } from '../packet/delivery-probe.ts';
import { type Frame, type FrameBytes, FrameKind } from '../packet/frame.ts';

const MIN_FRAME_BYTES = 60;
const MORE_FRAGMENTS = 0x2000;
const OFFSET_MASK = 0x1fff;

export const MtuAction = {
  /** Send the frame in a datagram with the DF bit set. */
  df: 0,
  /** Send the frame in a datagram that the underlay may fragment. */
  nonDf: 1,
  /** Split the packet into IPv4 fragments, and send each in a datagram with the DF bit set. */
  fragment: 2,
  /** Drop the frame and return an ICMP error to its sender. */
  answer: 3,
  /** Drop the frame, because it is an oversized broadcast and the path drops fragments. */
  drop: 4,
} as const;
export type MtuAction = (typeof MtuAction)[keyof typeof MtuAction];

/** Decides how to send a frame over `path`, whose overlay MTU is `mtu`. */
export function chooseMtuAction(
  frame: Frame,
  mtu: number,
  path: Pick<LinkLifecycle, 'isKernelFragmentationTrusted' | 'kernelFragmentsBelowMtu'>,
  isBroadcast: boolean,
): MtuAction {
  const trusted = path.isKernelFragmentationTrusted;
  const tooBig = frame.bytes > mtu + ETHERNET_HEADER_BYTES;
  if (!tooBig && path.kernelFragmentsBelowMtu) return MtuAction.df;
  if (frame.kind === FrameKind.ipv4 && frame.vlanTagBytes === 0) {
    if (frame.dontFragment) {
      if (!tooBig) return MtuAction.df;
      if (!isBroadcast) return MtuAction.answer;
      return trusted ? MtuAction.nonDf : MtuAction.drop;
    }
    if (trusted) return MtuAction.nonDf;
    return tooBig ? MtuAction.fragment : MtuAction.df;
  }
  if (!tooBig || isBroadcast) return MtuAction.nonDf;
  if (frame.kind === FrameKind.ipv4) return frame.dontFragment ? MtuAction.answer : MtuAction.nonDf;
  if (frame.kind === FrameKind.ipv6) {
    return frame.bytes - frame.ipOffset > IPV6_MIN_MTU ? MtuAction.answer : MtuAction.nonDf;
  }
  return MtuAction.nonDf;
}

/** Returns whether the action drops a workload's frame, or relies on fragments that may be lost. */
export const isLostToMtu = (
  action: MtuAction,
  frame: Frame,
  mtu: number,
  path: Pick<LinkLifecycle, 'isKernelFragmentationTrusted'>,
): boolean =>
  frame.bytes > mtu + ETHERNET_HEADER_BYTES &&
  !isDeliveryProbe(frame) &&
  (action === MtuAction.nonDf ? !path.isKernelFragmentationTrusted : action !== MtuAction.fragment);

export interface FragmentSink {
  /**
   * Receives one fragment as a complete frame, valid only during the call. Returns false to stop
   * fragmenting.
   */
  handleFragment(fragment: FrameBytes): boolean;
}

/**
 * Splits an untagged IPv4 frame into fragments with an IP length of at most `mtu`. As in Weave Net
 * 2, all IP options are copied to every fragment. Returns false without emitting anything if the
 * packet is truncated or the MTU leaves no room for payload.
 * @param fragment Scratch space for building fragments, of at least max(`mtu` + 14, 60) bytes.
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
  // The 13-bit fragment offset counts 8-byte units, so reject a packet that would overflow it.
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
