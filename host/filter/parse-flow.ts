/**
 * Extracts the flow from the first bytes of a dropped packet: its IPv4 or IPv6 addresses, and its
 * TCP, UDP or SCTP ports.
 * Source: RFC 791, RFC 8200 section 4, RFC 9293, RFC 768, RFC 9260.
 */

import { viewOf } from '../../lib/core/bytes.ts';
import { IPV6_OPTION_HEADERS, type Ip, ipFromBytes } from '../../lib/core/ip.ts';

/**
 * The number of bytes to capture per packet. This covers an IPv4 header with options, or an IPv6
 * header with a few extension headers.
 */
export const NFLOG_CAPTURE_BYTES = 160;

type FlowProtocol = 'TCP' | 'UDP' | 'SCTP' | 'ICMP' | 'ICMPv6' | 'other';

export interface PacketFlow {
  readonly protocol: FlowProtocol;
  readonly source: Ip;
  readonly destination: Ip;
  /** The source port, or 0 for non-first fragments and for protocols without ports. */
  readonly sourcePort: number;
  readonly destinationPort: number;
  /**
   * Whether the packet could open a connection. For TCP, this means SYN without ACK; for other
   * protocols it is always true.
   */
  readonly opensConnection: boolean;
}

const PROTOCOLS: ReadonlyMap<number, FlowProtocol> = new Map([
  [1, 'ICMP'],
  [6, 'TCP'],
  [17, 'UDP'],
  [58, 'ICMPv6'],
  [132, 'SCTP'],
]);
const FRAGMENT = 44;
const MAX_EXTENSIONS = 8;

/**
 * Extracts the protocol, addresses and ports from an IPv4 or IPv6 packet. Returns null if the IP
 * header is truncated or invalid.
 */
export function parseFlow(packet: Uint8Array): PacketFlow | null {
  const version = (packet[0] ?? 0) >> 4;
  if (version === 4) return parseIpv4Flow(packet);
  if (version === 6) return parseIpv6Flow(packet);
  return null;
}

function parseIpv4Flow(packet: Uint8Array): PacketFlow | null {
  const headerBytes = ((packet[0] ?? 0) & 15) * 4;
  if (headerBytes < 20 || packet.length < headerBytes) return null;
  const view = viewOf(packet);
  const isLaterFragment = (view.getUint16(6) & 0x1fff) !== 0;
  return flow(
    view.getUint8(9),
    ipFromBytes(packet.subarray(12, 16)),
    ipFromBytes(packet.subarray(16, 20)),
    isLaterFragment ? new Uint8Array(0) : packet.subarray(headerBytes),
  );
}

function parseIpv6Flow(packet: Uint8Array): PacketFlow | null {
  if (packet.length < 40) return null;
  const view = viewOf(packet);
  let next = view.getUint8(6);
  let at = 40;
  let isLaterFragment = false;
  for (let count = 0; count < MAX_EXTENSIONS && at + 8 <= packet.length; count++) {
    if (next === FRAGMENT) {
      isLaterFragment ||= (view.getUint16(at + 2) & 0xfff8) !== 0;
      next = view.getUint8(at);
      at += 8;
    } else if (IPV6_OPTION_HEADERS.includes(next)) {
      next = view.getUint8(at);
      at += (view.getUint8(at + 1) + 1) * 8;
    } else break;
  }
  const rest = isLaterFragment || at > packet.length ? new Uint8Array(0) : packet.subarray(at);
  return flow(
    next,
    ipFromBytes(packet.subarray(8, 24)),
    ipFromBytes(packet.subarray(24, 40)),
    rest,
  );
}

function flow(number: number, source: Ip, destination: Ip, transport: Uint8Array): PacketFlow {
  const protocol = PROTOCOLS.get(number) ?? 'other';
  const hasPorts = protocol === 'TCP' || protocol === 'UDP' || protocol === 'SCTP';
  const view = viewOf(transport);
  const isWhole = hasPorts && transport.length >= 4;
  const flags = protocol === 'TCP' && transport.length >= 14 ? view.getUint8(13) : 0x02;
  return {
    protocol,
    source,
    destination,
    sourcePort: isWhole ? view.getUint16(0) : 0,
    destinationPort: isWhole ? view.getUint16(2) : 0,
    opensConnection: protocol !== 'TCP' || (flags & 0x12) === 0x02,
  };
}
