/**
 * MSS clamping: lowers the maximum segment size in a TCP SYN or SYN-ACK if it is too large for the
 * path. This keeps connections working even if workloads filter ICMP. A SYN without the MSS option
 * is left unchanged, because the default MSS is small (536 bytes for IPv4 and 1,220 for IPv6).
 * Source: RFC 9293 section 3.7.1, RFC 6691, RFC 1624.
 */

import { IPV6_MIN_MTU } from '../../lib/core/limits.ts';
import { readU16, writeU16 } from '../packet/datagram-layout.ts';
import {
  ETHERTYPE_IPV4,
  ETHERTYPE_IPV6,
  type Frame,
  type FrameBytes,
  FrameKind,
} from '../packet/frame.ts';
import { TCP } from '../packet/transport-protocol.ts';

const TCP_SYN = 0x02;
const OPTION_END = 0;
const OPTION_NOP = 1;
const OPTION_MSS = 2;
const MSS_OPTION_BYTES = 4;
/** The lowest MSS to clamp to. A path with a smaller MTU is not usable for TCP anyway. */
const MIN_MSS = 64;

/** Detects whether a frame has a partial transport checksum. */
export interface PartialChecksumDetector {
  detect(buffer: Uint8Array, offset: number, frameBytes: number): boolean;
}

/**
 * Returns whether an untagged frame looks like a TCP SYN. It needs no parsed frame, and validates
 * nothing, so that it is cheap enough for every frame.
 */
export function mayBeTcpSyn({ buffer, offset }: FrameBytes): boolean {
  const type = readU16(buffer, offset + 12);
  const ip = offset + 14;
  if (type === ETHERTYPE_IPV6)
    return buffer[ip + 6] === TCP.protocol && ((buffer[ip + 53] as number) & TCP_SYN) !== 0;
  if (type !== ETHERTYPE_IPV4 || buffer[ip + 9] !== TCP.protocol) return false;
  return ((buffer[ip + 4 * ((buffer[ip] as number) & 0xf) + 13] as number) & TCP_SYN) !== 0;
}

/**
 * Clamps the MSS option of a TCP SYN in place and updates the checksum. Returns true if the MSS was
 * lowered.
 * @param mtu The overlay MTU of the path. This function subtracts the size of any VLAN tags.
 * @param checksum A partial checksum detector, or null if the checksum is known to be complete.
 */
export function clampMss(
  frame: Frame,
  mtu: number,
  checksum: PartialChecksumDetector | null,
): boolean {
  const { buffer, offset, bytes: frameBytes } = frame;
  const ip = offset + frame.ipOffset;
  let packetMtu = mtu - frame.vlanTagBytes;
  if (frame.kind === FrameKind.ipv4) {
    if (buffer[ip + 9] !== TCP.protocol) return false;
    // Only the first fragment has a TCP header.
    if ((readU16(buffer, ip + 6) & 0x1fff) !== 0) return false;
  } else if (frame.kind === FrameKind.ipv6) {
    // SYNs with extension headers are rare, so leave them to ICMP-based path MTU discovery.
    if (buffer[ip + 6] !== TCP.protocol) return false;
    packetMtu = Math.max(packetMtu, IPV6_MIN_MTU);
  } else {
    return false;
  }
  const tcp = ip + frame.ipHeaderBytes;
  const end = offset + frameBytes;
  if (tcp + TCP.minHeaderBytes > end || ((buffer[tcp + 13] as number) & TCP_SYN) === 0)
    return false;
  const limit = packetMtu - (frame.kind === FrameKind.ipv4 ? 20 : 40) - TCP.minHeaderBytes;
  const optionsEnd = Math.min(end, tcp + ((buffer[tcp + 12] as number) >>> 4) * 4);
  const at = findMss(buffer, tcp + TCP.minHeaderBytes, optionsEnd);
  if (at === -1 || limit < MIN_MSS || readU16(buffer, at) <= limit) return false;
  lower(buffer, tcp, at, limit, checksum?.detect(buffer, offset, frameBytes) === true);
  return true;
}

/** Returns the offset of the MSS option's value, or −1 if the option is missing. */
function findMss(buffer: Uint8Array, start: number, end: number): number {
  let at = start;
  while (at < end) {
    const kind = buffer[at] as number;
    if (kind === OPTION_END) return -1;
    if (kind === OPTION_NOP) {
      at += 1;
      continue;
    }
    const bytes = at + 1 < end ? (buffer[at + 1] as number) : 0;
    if (bytes < 2 || at + bytes > end) return -1;
    if (kind === OPTION_MSS) return bytes === MSS_OPTION_BYTES ? at + 2 : -1;
    at += bytes;
  }
  return -1;
}

/**
 * Writes the new MSS and updates the checksum. A partial checksum needs no update, because it does
 * not cover the TCP header.
 */
function lower(buffer: Uint8Array, tcp: number, at: number, mss: number, isPartial: boolean): void {
  const before = readU16(buffer, at);
  writeU16(buffer, at, mss);
  if (isPartial) return;
  // The checksum adds up aligned 16-bit words. If the MSS value is at an odd offset, it spans two
  // words, so its bytes must be swapped for the update.
  const isOdd = ((at - tcp) & 1) === 1;
  const removed = isOdd ? swapBytes(before) : before;
  const added = isOdd ? swapBytes(mss) : mss;
  let sum = (~readU16(buffer, tcp + 16) & 0xffff) + (~removed & 0xffff) + added;
  while (sum > 0xffff) sum = (sum & 0xffff) + (sum >>> 16);
  writeU16(buffer, tcp + 16, ~sum & 0xffff);
}

function swapBytes(word: number): number {
  return ((word & 0xff) << 8) | (word >>> 8);
}
