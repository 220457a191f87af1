/**
 * Reads and changes the Explicit Congestion Notification (ECN) field of the IP packet in a frame.
 * Source: RFC 3168 section 5; RFC 6040 section 4 for tunnels.
 */
import { foldChecksum } from './checksum.ts';
import { readU16, writeU16 } from './datagram-layout.ts';
import { findIpHeader, isIpv4At } from './frame.ts';

/** The ECN codepoints: not ECN-capable, the two ECN-capable values, and congestion experienced. */
export const Ecn = { notEct: 0, ect1: 1, ect0: 2, ce: 3 } as const;
const ECN_MASK = 3;
/** The position of the ECN field in the second byte of an IPv6 header. */
const IPV6_ECN_SHIFT = 4;
const IPV4_CHECKSUM_OFFSET = 10;

/** Returns the ECN codepoint of a frame, which is `notEct` if the frame is not an IP packet. */
export function readEcn(buffer: Uint8Array, offset: number, frameBytes: number): number {
  const ip = findIpHeader(buffer, offset, frameBytes);
  if (ip < 0) return Ecn.notEct;
  return ((buffer[ip + 1] as number) >> (isIpv4At(buffer, ip) ? 0 : IPV6_ECN_SHIFT)) & ECN_MASK;
}

/** Marks a frame as having met congestion. Returns false if its flow does not support ECN. */
export function markCongestion(buffer: Uint8Array, offset: number, frameBytes: number): boolean {
  if (readEcn(buffer, offset, frameBytes) === Ecn.notEct) return false;
  writeEcn(buffer, findIpHeader(buffer, offset, frameBytes), Ecn.ce);
  return true;
}

/**
 * Passes the ECN field of a received datagram on to a frame in it.
 *
 * RFC 6040 would drop a frame without ECN support if the datagram is marked. No router sends such a
 * frame in an ECN-capable datagram, so the mark can only come from a network that overwrites the
 * field. Dropping would then lose all traffic while heartbeats still arrive, so the frame is kept.
 */
export function decapsulateEcn(
  buffer: Uint8Array,
  offset: number,
  frameBytes: number,
  outer: number,
): void {
  if (outer === Ecn.ce) markCongestion(buffer, offset, frameBytes);
  else if (outer === Ecn.ect1 && readEcn(buffer, offset, frameBytes) === Ecn.ect0)
    writeEcn(buffer, findIpHeader(buffer, offset, frameBytes), Ecn.ect1);
}

function writeEcn(buffer: Uint8Array, ip: number, ecn: number): void {
  const before = readU16(buffer, ip);
  if (!isIpv4At(buffer, ip)) {
    writeU16(buffer, ip, (before & ~(ECN_MASK << IPV6_ECN_SHIFT)) | (ecn << IPV6_ECN_SHIFT));
    return;
  }
  const after = (before & ~ECN_MASK) | ecn;
  writeU16(buffer, ip, after);
  // Update the header checksum incrementally (RFC 1624, equation 3).
  const at = ip + IPV4_CHECKSUM_OFFSET;
  const sum = (~readU16(buffer, at) & 0xffff) + (~before & 0xffff) + after;
  writeU16(buffer, at, ~foldChecksum(sum) & 0xffff);
}
