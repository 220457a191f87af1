/**
 * Parses the parts of an Ethernet frame that the data plane needs: the MAC addresses, the VLAN tags
 * and the position of the IP header. The caller reuses the result object, so parsing allocates only
 * when a MAC address differs from the previous frame's.
 * Source: spec/weave-net-2/wire-protocol.md 10.8; IEEE 802.1Q; RFC 791; RFC 8200.
 */
import { ETHERNET_HEADER_BYTES } from '../../lib/core/limits.ts';
import { readU16, readU32, readU48 } from './datagram-layout.ts';

export const ETHERTYPE_IPV4 = 0x0800;
export const ETHERTYPE_ARP = 0x0806;
export const ETHERTYPE_IPV6 = 0x86dd;
export const ETHERTYPE_VLAN = 0x8100;
export const ETHERTYPE_QINQ = 0x88a8;
const VLAN_TAG_BYTES = 4;
/** Maximum number of VLAN tags to parse, which covers QinQ. Further tags are treated as payload. */
const MAX_TAGS = 2;

export const FrameKind = {
  tooShort: 0,
  other: 1,
  ipv4: 2,
  ipv6: 3,
} as const;
export type FrameKind = (typeof FrameKind)[keyof typeof FrameKind];

const EMPTY = new Uint8Array(0);

/**
 * A frame's location in its buffer and the results of `parseFrame`. Header offsets are relative to
 * the start of the frame. The IP fields are valid only if `kind` is `ipv4` or `ipv6`.
 */
export class Frame {
  buffer: Uint8Array = EMPTY;
  offset = 0;
  bytes = 0;
  kind: FrameKind = FrameKind.tooShort;
  destinationMac: number;
  sourceMac: number;
  /**
   * Whether this is a control frame between routers, identified by all-zero MAC addresses and
   * EtherType.
   */
  isControlFrame = false;
  /** Total size of the VLAN tags: 0, 4 or 8 bytes. */
  vlanTagBytes = 0;
  ipOffset = 0;
  ipHeaderBytes = 0;
  /**
   * Total length of the IP packet, taken from its header. If the header's length field is 0, the
   * packet is assumed to extend to the end of the frame.
   */
  ipTotalBytes = 0;
  /** Whether the IPv4 DF bit is set. */
  dontFragment = false;
  /**
   * Whether the TCP or UDP checksum may still be incomplete because of checksum offload.
   * `parseFrame` does not set this field. The caller sets it according to where the frame came
   * from.
   */
  mayHavePartialChecksum = false;

  constructor() {
    // These fields start as undefined, so V8 keeps their numbers boxed. With an initialiser, it
    // would box them again for every call that is not inlined.
    this.destinationMac = 0;
    this.sourceMac = 0;
  }
}

/** The location of a frame in a buffer. */
export type FrameBytes = Pick<Frame, 'buffer' | 'offset' | 'bytes'>;

/**
 * Parses a frame into `into` and returns it. A frame with a truncated or inconsistent IP header
 * gets the kind `other`, and is forwarded like any unknown protocol.
 */
export function parseFrame(
  into: Frame,
  buffer: Uint8Array,
  offset: number,
  frameBytes: number,
): Frame {
  into.buffer = buffer;
  into.offset = offset;
  into.bytes = frameBytes;
  into.kind = FrameKind.tooShort;
  into.isControlFrame = false;
  into.dontFragment = false;
  into.vlanTagBytes = 0;
  if (frameBytes < ETHERNET_HEADER_BYTES) return into;
  into.kind = FrameKind.other;
  // Storing an address allocates a heap number, so keep the previous frame's if it is the same.
  if (!isMacAt(buffer, offset, into.destinationMac)) into.destinationMac = readU48(buffer, offset);
  if (!isMacAt(buffer, offset + 6, into.sourceMac)) into.sourceMac = readU48(buffer, offset + 6);
  let type = readU16(buffer, offset + 12);
  into.isControlFrame = type === 0 && into.destinationMac === 0 && into.sourceMac === 0;
  let ipOffset = ETHERNET_HEADER_BYTES;
  for (let tags = 0; tags < MAX_TAGS; tags++) {
    if (type !== ETHERTYPE_VLAN && type !== ETHERTYPE_QINQ) break;
    if (frameBytes < ipOffset + VLAN_TAG_BYTES) return into;
    ipOffset += VLAN_TAG_BYTES;
    type = readU16(buffer, offset + ipOffset - 2);
  }
  into.vlanTagBytes = ipOffset - ETHERNET_HEADER_BYTES;
  into.ipOffset = ipOffset;
  if (type === ETHERTYPE_IPV4) parseIpv4(into, buffer, offset + ipOffset, frameBytes - ipOffset);
  else if (type === ETHERTYPE_IPV6) {
    parseIpv6(into, buffer, offset + ipOffset, frameBytes - ipOffset);
  }
  return into;
}

/** Compares a MAC address without calling `readU48`, which allocates unless it is inlined. */
function isMacAt(buffer: Uint8Array, at: number, mac: number): boolean {
  const low = readU16(buffer, at + 2) * 2 ** 16 + readU16(buffer, at + 4);
  return readU16(buffer, at) * 2 ** 32 + low === mac;
}

/**
 * Returns the buffer offset of a frame's IPv4 or IPv6 header, or −1 if the frame does not contain
 * the fixed part of one. Unlike `parseFrame`, it does not validate the header.
 */
export function findIpHeader(buffer: Uint8Array, offset: number, frameBytes: number): number {
  const end = offset + frameBytes;
  let ip = offset + ETHERNET_HEADER_BYTES;
  for (let tags = 0; tags <= MAX_TAGS && ip + 20 <= end; tags++) {
    const type = readU16(buffer, ip - 2);
    if (type === ETHERTYPE_IPV4 || (type === ETHERTYPE_IPV6 && ip + 40 <= end)) return ip;
    if (type !== ETHERTYPE_VLAN && type !== ETHERTYPE_QINQ) break;
    ip += VLAN_TAG_BYTES;
  }
  return -1;
}

/** Returns whether the header that `findIpHeader` found at `ip` is an IPv4 header. */
export const isIpv4At = (buffer: Uint8Array, ip: number): boolean =>
  readU16(buffer, ip - 2) === ETHERTYPE_IPV4;

/** Parses an IPv4 header. As in Weave Net 2, the version field is not checked. */
function parseIpv4(into: Frame, buffer: Uint8Array, at: number, bytes: number): void {
  if (bytes < 20) return;
  const headerBytes = ((buffer[at] as number) & 0x0f) * 4;
  // Segmentation offload may leave the length field set to 0.
  const totalBytes = readU16(buffer, at + 2) || bytes;
  if (totalBytes < 20 || headerBytes < 20 || headerBytes > totalBytes || headerBytes > bytes) {
    return;
  }
  if (!optionsWellFormed(buffer, at + 20, headerBytes - 20)) return;
  into.kind = FrameKind.ipv4;
  into.ipHeaderBytes = headerBytes;
  into.ipTotalBytes = totalBytes;
  into.dontFragment = ((buffer[at + 6] as number) & 0x40) !== 0;
}

function optionsWellFormed(buffer: Uint8Array, start: number, bytes: number): boolean {
  let at = start;
  const end = start + bytes;
  while (at < end) {
    const type = buffer[at] as number;
    if (type === 0) return true;
    if (type === 1) {
      at += 1;
      continue;
    }
    if (at + 1 >= end) return false;
    const optionBytes = buffer[at + 1] as number;
    if (optionBytes < 2 || optionBytes > end - at) return false;
    at += optionBytes;
  }
  return true;
}

function parseIpv6(into: Frame, buffer: Uint8Array, at: number, bytes: number): void {
  if (bytes < 40 || readU32(buffer, at) >>> 28 !== 6) return;
  into.kind = FrameKind.ipv6;
  into.ipHeaderBytes = 40;
  into.ipTotalBytes = Math.min(bytes, 40 + (readU16(buffer, at + 4) || bytes - 40));
}
