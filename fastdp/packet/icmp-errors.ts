/**
 * Builds the ICMP errors for packets that exceed the path MTU, and for those that are refused. Each
 * error is a complete Ethernet frame that appears to come from the packet's destination. VLAN tags
 * are copied, so that the error is delivered on the same VLAN.
 * Source: spec/weave-net-2/wire-protocol.md 10.9; RFC 792, 1122 section 3.2.2, 1191, 4443.
 *
 *   IPv4   Ethernet, tags | IP header (20) | type code sum 0000 mtu16 | original IP header, 8 bytes
 *   IPv6   Ethernet, tags | IP header (40) | type code sum mtu32      | packet; 1280 in total
 */
import { ETHERNET_HEADER_BYTES, IPV6_MIN_MTU } from '../../lib/core/limits.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { checksumAdd, checksumFinish } from './checksum.ts';
import { copyBytes, readU16, readU32, writeU16, writeU32 } from './datagram-layout.ts';
import { isDeliveryProbe } from './delivery-probe.ts';
import { type Frame, FrameKind } from './frame.ts';

/** Maximum size of an ICMP error frame, including two VLAN tags. */
export const MAX_ICMP_ERROR_FRAME_BYTES = ETHERNET_HEADER_BYTES + 8 + IPV6_MIN_MTU;

const PROTOCOL_ICMP = 1;
const NEXT_HEADER_ICMPV6 = 58;
const TTL = 64;
/** The type and code of each error, for both families. */
const TOO_BIG = { ipv4: 0x0304, ipv6: 0x0200 };
const PORT_UNREACHABLE = { ipv4: 0x0303, ipv6: 0x0104 };

/**
 * Receives a locally generated ICMP error frame, which starts at `buffer[0]` and is valid only
 * during the call. `source` and `destination` are swapped relative to the frame that caused the
 * error.
 */
export type IcmpErrorSink = (
  buffer: Uint8Array,
  frameBytes: number,
  source: PeerName,
  destination: PeerName,
) => void;

/**
 * Writes the ICMP error for an oversized frame to `out`, and returns the error frame's length.
 * `out` must hold at least MAX_ICMP_ERROR_FRAME_BYTES.
 *
 * Returns 0 if no error may be sent. That applies to non-IP frames, ICMP errors, non-initial
 * fragments, and packets whose source or destination is not a unicast address.
 * @param mtu The overlay MTU of the path. This function subtracts the size of any VLAN tags.
 */
export function buildIcmpTooBig(out: Uint8Array, frame: Frame, mtu: number): number {
  // VLAN tags reduce the space available for the IP packet.
  const lowest = frame.kind === FrameKind.ipv6 ? IPV6_MIN_MTU : 0;
  return buildError(out, frame, TOO_BIG, Math.max(lowest, mtu - frame.vlanTagBytes));
}

/** Like `buildIcmpTooBig`, for the error that Linux reports as "Connection refused". */
export const buildIcmpRefusal = (out: Uint8Array, frame: Frame): number =>
  buildError(out, frame, PORT_UNREACHABLE, 0);

function buildError(out: Uint8Array, frame: Frame, error: typeof TOO_BIG, mtu: number): number {
  const { buffer, offset } = frame;
  const ip = offset + frame.ipOffset;
  const present = frame.bytes - frame.ipOffset;
  if (frame.kind === FrameKind.ipv4) {
    if (!mayAnswerIpv4(frame, buffer, ip, present)) return 0;
    writeEthernetHeader(out, frame, buffer, offset);
    return frame.ipOffset + writeIpv4Error(out, frame, error.ipv4, mtu);
  }
  if (frame.kind === FrameKind.ipv6) {
    if (!mayAnswerIpv6(buffer, ip, present)) return 0;
    writeEthernetHeader(out, frame, buffer, offset);
    return frame.ipOffset + writeIpv6Error(out, frame, error.ipv6, mtu);
  }
  return 0;
}

/** Copies the Ethernet header and VLAN tags, swapping the source and destination addresses. */
function writeEthernetHeader(
  out: Uint8Array,
  info: Frame,
  buffer: Uint8Array,
  offset: number,
): void {
  copyBytes(buffer, offset + 6, out, 0, 6);
  copyBytes(buffer, offset, out, 6, 6);
  copyBytes(buffer, offset + 12, out, 12, info.ipOffset - 12);
}

function writeIpv4Error(out: Uint8Array, info: Frame, typeAndCode: number, mtu: number): number {
  const { buffer } = info;
  const ip = info.offset + info.ipOffset;
  const present = info.bytes - info.ipOffset;
  const quoted = info.ipHeaderBytes + Math.max(0, Math.min(8, present - info.ipHeaderBytes));
  const at = info.ipOffset;
  const icmp = at + 20;
  const totalBytes = 28 + quoted;
  out[at] = 0x45;
  out[at + 1] = buffer[ip + 1] as number;
  writeU16(out, at + 2, totalBytes);
  writeU32(out, at + 4, 0);
  out[at + 8] = TTL;
  out[at + 9] = PROTOCOL_ICMP;
  writeU16(out, at + 10, 0);
  copyBytes(buffer, ip + 16, out, at + 12, 4);
  copyBytes(buffer, ip + 12, out, at + 16, 4);
  // A delivery probe's addresses pass reverse path filters only in their original order.
  if (isDeliveryProbe(info)) copyBytes(buffer, ip + 12, out, at + 12, 8);
  writeU16(out, at + 10, checksumFinish(checksumAdd(0, out, at, 20)));
  writeU16(out, icmp, typeAndCode);
  writeU32(out, icmp + 2, 0);
  writeU16(out, icmp + 6, mtu);
  copyBytes(buffer, ip, out, icmp + 8, quoted);
  writeU16(out, icmp + 2, checksumFinish(checksumAdd(0, out, icmp, 8 + quoted)));
  return totalBytes;
}

function writeIpv6Error(out: Uint8Array, info: Frame, typeAndCode: number, mtu: number): number {
  const { buffer } = info;
  const ip = info.offset + info.ipOffset;
  const quoted = Math.min(info.ipTotalBytes, IPV6_MIN_MTU - 48);
  const at = info.ipOffset;
  const icmp = at + 40;
  const icmpBytes = 8 + quoted;
  writeU32(out, at, 0x6000_0000);
  writeU16(out, at + 4, icmpBytes);
  out[at + 6] = NEXT_HEADER_ICMPV6;
  out[at + 7] = TTL;
  copyBytes(buffer, ip + 24, out, at + 8, 16);
  copyBytes(buffer, ip + 8, out, at + 24, 16);
  writeU16(out, icmp, typeAndCode);
  writeU16(out, icmp + 2, 0);
  writeU32(out, icmp + 4, mtu);
  copyBytes(buffer, ip, out, icmp + 8, quoted);
  // The pseudo-header consists of both addresses, the length and the protocol.
  const pseudo = checksumAdd(0, out, at + 8, 32) + icmpBytes + NEXT_HEADER_ICMPV6;
  writeU16(out, icmp + 2, checksumFinish(checksumAdd(pseudo, out, icmp, icmpBytes)));
  return 40 + icmpBytes;
}

function mayAnswerIpv4(info: Frame, buffer: Uint8Array, ip: number, present: number): boolean {
  if ((readU16(buffer, ip + 6) & 0x1fff) !== 0) return false;
  // A delivery probe has no unicast addresses, but must learn the path's MTU as a workload does.
  if (buffer[ip + 9] !== PROTOCOL_ICMP && isDeliveryProbe(info)) return true;
  if (readU32(buffer, ip + 12) === 0) return false;
  // Skip multicast, reserved and broadcast addresses, whose first octet is 224 or higher.
  if ((buffer[ip + 12] as number) >= 224 || (buffer[ip + 16] as number) >= 224) return false;
  if (buffer[ip + 9] !== PROTOCOL_ICMP) return true;
  if (present <= info.ipHeaderBytes) return false;
  const type = buffer[ip + info.ipHeaderBytes] as number;
  return !(type === 3 || type === 4 || type === 5 || type === 11 || type === 12);
}

function mayAnswerIpv6(buffer: Uint8Array, ip: number, present: number): boolean {
  if (buffer[ip + 8] === 0xff || buffer[ip + 24] === 0xff) return false;
  let any = 0;
  for (let i = 8; i < 24; i++) any |= buffer[ip + i] as number;
  if (any === 0) return false;
  if (buffer[ip + 6] !== NEXT_HEADER_ICMPV6) return true;
  // ICMPv6 types below 128 are errors, which must not trigger another error.
  return present > 40 && (buffer[ip + 40] as number) >= 128;
}
