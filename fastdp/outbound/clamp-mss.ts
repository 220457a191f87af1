/**
 * MSS clamping: lowers the maximum segment size in a TCP SYN or SYN-ACK if the workload's MTU is
 * too large for the path. Neither end then sends segments that would have to be dropped, so
 * connections work even where workloads filter ICMP. Source: RFC 9293 section 3.7.1, RFC 6691, RFC
 * 1624. A SYN without the option means 536 or 1220 bytes and is not changed.
 */

import { IPV6_MIN_MTU } from '../../core/limits.js';
import { readU16, writeU16 } from '../packet/datagram-layout.js';
import { type Frame, FrameKind } from '../packet/frame.js';
import { TCP } from '../packet/transport.js';

const TCP_SYN = 0x02;
const OPTION_END = 0;
const OPTION_NOTHING = 1;
const OPTION_MSS = 2;
const MSS_OPTION_BYTES = 4;
/** A path with less than this carries only the path MTU search itself. */
const LEAST_MSS = 64;

/** Knows whether the transport checksum of a frame is still to be completed. */
export interface ChecksumState {
  find(buffer: Uint8Array, offset: number, frameBytes: number): boolean;
}

/**
 * @param frame changed in place, its checksum included.
 * @param mtu largest IP packet of untagged frames that passes.
 * @param checksum null: it is complete.
 * @returns true if the option was lowered.
 */
export function clampMss(frame: Frame, mtu: number, checksum: ChecksumState | null): boolean {
  const { buffer, offset, bytes: frameBytes } = frame;
  const ip = offset + frame.ipOffset;
  let packetMtu = mtu - frame.tagBytes;
  if (frame.kind === FrameKind.ipv4) {
    if (buffer[ip + 9] !== TCP.protocol) return false;
    // Later fragments have no TCP header.
    if ((readU16(buffer, ip + 6) & 0x1fff) !== 0) return false;
  } else if (frame.kind === FrameKind.ipv6) {
    // A SYN behind extension headers is so rare that ICMP may serve it.
    if (buffer[ip + 6] !== TCP.protocol) return false;
    packetMtu = Math.max(packetMtu, IPV6_MIN_MTU);
  } else {
    return false;
  }
  const tcp = ip + frame.ipHeaderBytes;
  const end = offset + frameBytes;
  if (tcp + TCP.headerBytes > end || ((buffer[tcp + 13] as number) & TCP_SYN) === 0) return false;
  const limit = packetMtu - (frame.kind === FrameKind.ipv4 ? 20 : 40) - TCP.headerBytes;
  const optionsEnd = Math.min(end, tcp + ((buffer[tcp + 12] as number) >>> 4) * 4);
  const at = findMss(buffer, tcp + TCP.headerBytes, optionsEnd);
  if (at === -1 || limit < LEAST_MSS || readU16(buffer, at) <= limit) return false;
  lower(buffer, tcp, at, limit, checksum?.find(buffer, offset, frameBytes) === true);
  return true;
}

/** @returns where the option's value lies, or −1. */
function findMss(buffer: Uint8Array, start: number, end: number): number {
  let at = start;
  while (at < end) {
    const kind = buffer[at] as number;
    if (kind === OPTION_END) return -1;
    if (kind === OPTION_NOTHING) {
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

/** @param isOpen the checksum covers nothing of the TCP header yet. */
function lower(buffer: Uint8Array, tcp: number, at: number, mss: number, isOpen: boolean): void {
  const before = readU16(buffer, at);
  writeU16(buffer, at, mss);
  if (isOpen) return;
  // At an odd offset the value's bytes belong to two words, so they are swapped in the sum.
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
