/** Hashes the fields that identify the flow of an Ethernet frame. */
import { ETHERNET_HEADER_BYTES } from '../../lib/core/limits.ts';
import { readU16 } from './datagram-layout.ts';
import { findIpHeader, isIpv4At } from './frame.ts';
import { TCP, UDP } from './transport-protocol.ts';

/** The "more fragments" flag and the fragment offset of an IPv4 header. */
const FRAGMENT_BITS = 0x3fff;
const PORTS_BYTES = 4;

/**
 * Returns a 32-bit hash of the IP addresses, the protocol and the TCP or UDP ports. Fragments are
 * hashed without ports, so that they stay together. Other frames are hashed by their Ethernet
 * header.
 */
export function hashFlow(
  buffer: Uint8Array,
  offset: number,
  frameBytes: number,
  seed: number,
): number {
  const ip = findIpHeader(buffer, offset, frameBytes);
  if (ip < 0) return mix(seed, buffer, offset, Math.min(frameBytes, ETHERNET_HEADER_BYTES));
  const isIpv4 = isIpv4At(buffer, ip);
  const protocol = buffer[ip + (isIpv4 ? 9 : 6)] as number;
  const hash = mix(seed ^ protocol, buffer, ip + (isIpv4 ? 12 : 8), isIpv4 ? 8 : 32);
  const portsAt = ip + (isIpv4 ? ((buffer[ip] as number) & 0x0f) * 4 : 40);
  const hasPorts =
    (protocol === TCP.protocol || protocol === UDP.protocol) &&
    !(isIpv4 && (readU16(buffer, ip + 6) & FRAGMENT_BITS) !== 0) &&
    portsAt + PORTS_BYTES <= offset + frameBytes;
  return hasPorts ? mix(hash, buffer, portsAt, PORTS_BYTES) : hash;
}

function mix(start: number, buffer: Uint8Array, offset: number, bytes: number): number {
  let hash = start;
  for (let at = offset; at + 2 <= offset + bytes; at += 2) {
    hash = Math.imul(hash ^ readU16(buffer, at), 0x9e37_79b1);
    hash ^= hash >>> 15;
  }
  return hash;
}
