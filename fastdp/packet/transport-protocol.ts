/**
 * Locates a frame's transport header for segmentation, coalescing and checksums.
 * Source: RFC 9293 section 3.1, RFC 768, RFC 8200 section 4.
 */
import {
  IPV4_FRAGMENT_MASK,
  IPV6_OPTION_HEADERS,
  PROTOCOLS_WITHOUT_OFFLOADS,
} from '../../lib/core/ip.ts';
import { ETHERNET_HEADER_BYTES } from '../../lib/core/limits.ts';
import { ETHERTYPE_IPV4, ETHERTYPE_IPV6, ETHERTYPE_QINQ, ETHERTYPE_VLAN } from './frame.ts';

const ETHERTYPE_ARP = 0x0806;
const NOT_IP = -1;
const PORTS_BYTES = 4;

export interface TransportProtocol {
  /** The IP protocol number. */
  readonly protocol: number;
  /** Minimum header size. */
  readonly minHeaderBytes: number;
  /** Offset of the checksum field within the header. */
  readonly checksumFieldOffset: number;
}

export const TCP: TransportProtocol = { protocol: 6, minHeaderBytes: 20, checksumFieldOffset: 16 };
export const UDP: TransportProtocol = { protocol: 17, minHeaderBytes: 8, checksumFieldOffset: 6 };

/** Returns the transport for an IP protocol number, or null if it is neither TCP nor UDP. */
export function findTransportProtocol(protocol: number): TransportProtocol | null {
  if (protocol === TCP.protocol) return TCP;
  return protocol === UDP.protocol ? UDP : null;
}

/**
 * The position of a frame's transport header according to the frame itself, which is where the
 * firewall has read it. Offloads are applied after the firewall, and the sender chooses their
 * offsets, so they must be checked against this position. host/linux/offload-guard.ts applies
 * the same rules in the kernel.
 */
export class TransportHeader {
  /** Offset of the header after the VLAN tags. */
  ipOffset = 0;
  isIpv6 = false;
  /** Offset of the transport header, or `ipOffset` if the frame is not IP. */
  offset = 0;
  protocol = NOT_IP;

  /**
   * Parses the frame at `at`. Returns false if it may not use offloads, because it is malformed, is
   * a fragment, or has a payload that the firewall reads.
   */
  locate(view: DataView, at: number, frameBytes: number): boolean {
    for (let ip = ETHERNET_HEADER_BYTES; ip + 20 <= frameBytes; ip += 4) {
      const type = view.getUint16(at + ip - 2);
      if (type === ETHERTYPE_VLAN || type === ETHERTYPE_QINQ) continue;
      this.ipOffset = ip;
      this.offset = ip;
      this.protocol = NOT_IP;
      this.isIpv6 = type === ETHERTYPE_IPV6;
      if (!this.isIpv6 && type !== ETHERTYPE_IPV4) return type !== ETHERTYPE_ARP;
      const isValid = this.isIpv6 ? this.#skipIpv6(view, at, frameBytes) : this.#skipIpv4(view, at);
      return isValid && !PROTOCOLS_WITHOUT_OFFLOADS.includes(this.protocol);
    }
    return false;
  }

  /**
   * Returns whether a checksum that covers the frame from `start`, and is stored `field` bytes
   * later, is either the transport header's own or that of a packet inside a tunnel.
   */
  allowsChecksumAt(start: number, field: number): boolean {
    const transport = findTransportProtocol(this.protocol);
    if (start !== this.offset)
      return transport !== TCP && start >= this.offset + UDP.minHeaderBytes;
    return transport === null ? field >= PORTS_BYTES : field === transport.checksumFieldOffset;
  }

  #skipIpv4(view: DataView, at: number): boolean {
    const ip = at + this.ipOffset;
    const headerBytes = (view.getUint8(ip) & 0x0f) * 4;
    this.offset += headerBytes;
    this.protocol = view.getUint8(ip + 9);
    const isFragment = (view.getUint16(ip + 6) & IPV4_FRAGMENT_MASK) !== 0;
    return view.getUint8(ip) >>> 4 === 4 && headerBytes >= 20 && !isFragment;
  }

  #skipIpv6(view: DataView, at: number, frameBytes: number): boolean {
    const ip = at + this.ipOffset;
    this.offset += 40;
    this.protocol = view.getUint8(ip + 6);
    while (IPV6_OPTION_HEADERS.includes(this.protocol)) {
      if (this.offset + 8 > frameBytes) return false;
      this.protocol = view.getUint8(at + this.offset);
      this.offset += (view.getUint8(at + this.offset + 1) + 1) * 8;
    }
    return view.getUint8(ip) >>> 4 === 6;
  }
}
