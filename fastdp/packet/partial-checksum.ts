/**
 * Detects and completes partial checksums, in which the TCP or UDP checksum field holds only the
 * pseudo-header sum, as with checksum offload. Weave Net 3 peers leave these checksums incomplete
 * in transit, because the outer datagram has its own integrity check. Neither router then has to
 * checksum the payload.
 *
 * The wire format has no flag for partial checksums. Instead, a checksum is treated as partial if
 * it equals the pseudo-header sum. One in 65,536 complete checksums matches by chance and is
 * recomputed. If that checksum was correct, it stays the same. If the packet was corrupt, the error
 * is hidden, but any 16-bit checksum misses errors at the same rate.
 * Source: RFC 768, RFC 9293 3.1, RFC 8200 8.1; VIRTIO 1.2 section 5.1.6.2.
 */
import { IPV4_FRAGMENT_MASK } from '../../lib/core/ip.ts';
import { ETHERNET_HEADER_BYTES } from '../../lib/core/limits.ts';
import { completeChecksum, DataViewCache } from './checksum.ts';
import { readU16 } from './datagram-layout.ts';
import { ETHERTYPE_IPV4, ETHERTYPE_IPV6, ETHERTYPE_QINQ, ETHERTYPE_VLAN } from './frame.ts';
import { findTransportProtocol } from './transport-protocol.ts';

const IPV4_BYTES = 20;
const IPV6_BYTES = 40;

/**
 * Detects and completes TCP and UDP checksums that checksum offload has left incomplete. After
 * `detect` returns true, the `transportOffset` and `checksumFieldOffset` properties give the
 * position of the checksum.
 */
export class PartialChecksum {
  /** Offset of the transport header within the frame. */
  transportOffset = 0;
  /** Offset of the checksum field within the transport header. */
  checksumFieldOffset = 0;
  readonly #views = new DataViewCache();

  /**
   * Returns true if the frame has a partial checksum. Only TCP and UDP packets are checked. Returns
   * false for IP fragments, and for frames with padding, IPv6 extension headers or more than two
   * VLAN tags.
   */
  detect(buffer: Uint8Array, offset: number, frameBytes: number): boolean {
    let ip = ETHERNET_HEADER_BYTES;
    if (frameBytes < ip + IPV4_BYTES + 8) return false;
    let type = readU16(buffer, offset + ip - 2);
    while (type === ETHERTYPE_VLAN || type === ETHERTYPE_QINQ) {
      ip += 4;
      if (ip > ETHERNET_HEADER_BYTES + 8 || frameBytes < ip + IPV4_BYTES + 8) return false;
      type = readU16(buffer, offset + ip - 2);
    }
    if (type === ETHERTYPE_IPV4) return this.#detectIpv4(buffer, offset, ip, frameBytes);
    if (type === ETHERTYPE_IPV6) return this.#detectIpv6(buffer, offset, ip, frameBytes);
    return false;
  }

  /** Completes the frame's checksum in place if it is partial. */
  complete(buffer: Uint8Array, offset: number, frameBytes: number): void {
    if (!this.detect(buffer, offset, frameBytes)) return;
    const { transportOffset, checksumFieldOffset } = this;
    const view = this.#views.viewOf(buffer);
    completeChecksum(
      view,
      offset + transportOffset,
      frameBytes - transportOffset,
      checksumFieldOffset,
    );
  }

  #detectIpv4(buffer: Uint8Array, offset: number, ip: number, frameBytes: number): boolean {
    const at = offset + ip;
    const version = buffer[at] as number;
    const headerBytes = (version & 0x0f) * 4;
    if (version >>> 4 !== 4 || headerBytes < IPV4_BYTES) return false;
    if ((readU16(buffer, at + 6) & IPV4_FRAGMENT_MASK) !== 0) return false;
    if (readU16(buffer, at + 2) !== frameBytes - ip) return false;
    return this.#holdsPseudoHeaderSum(
      buffer,
      offset,
      ip + headerBytes,
      frameBytes,
      buffer[at + 9] as number,
      12,
      ip,
    );
  }

  #detectIpv6(buffer: Uint8Array, offset: number, ip: number, frameBytes: number): boolean {
    const at = offset + ip;
    if (frameBytes < ip + IPV6_BYTES + 8 || (buffer[at] as number) >>> 4 !== 6) return false;
    if (readU16(buffer, at + 4) !== frameBytes - ip - IPV6_BYTES) return false;
    const transportOffset = ip + IPV6_BYTES;
    return this.#holdsPseudoHeaderSum(
      buffer,
      offset,
      transportOffset,
      frameBytes,
      buffer[at + 6] as number,
      8,
      ip,
    );
  }

  /** Returns true if the checksum field equals the pseudo-header sum. */
  #holdsPseudoHeaderSum(
    buffer: Uint8Array,
    offset: number,
    transportOffset: number,
    frameBytes: number,
    protocol: number,
    addresses: number,
    ip: number,
  ): boolean {
    const checksumFieldOffset = findTransportProtocol(protocol)?.checksumFieldOffset;
    if (checksumFieldOffset === undefined) return false;
    const bytes = frameBytes - transportOffset;
    if (bytes < checksumFieldOffset + 2) return false;
    let sum = protocol + bytes;
    const end = offset + ip + (addresses === 12 ? IPV4_BYTES : IPV6_BYTES);
    for (let at = offset + ip + addresses; at < end; at += 2) sum += readU16(buffer, at);
    while (sum > 0xffff) sum = (sum & 0xffff) + (sum >>> 16);
    if (readU16(buffer, offset + transportOffset + checksumFieldOffset) !== sum) return false;
    this.transportOffset = transportOffset;
    this.checksumFieldOffset = checksumFieldOffset;
    return true;
  }
}
