/** Parses ARP (RFC 826) and IPv6 neighbour discovery (RFC 4861 4.3, 4.4) requests and replies. */
import { ETHERNET_HEADER_BYTES } from '../../lib/core/limits.ts';
import { readU16, readU32, readU48 } from './datagram-layout.ts';
import { ETHERTYPE_ARP, type Frame, FrameKind } from './frame.ts';

/** An IP address as a map key: an unsigned number for IPv4, or a 16-character string for IPv6. */
export type IpAddressMapKey = number | string;

export interface AddressResolutionMessage {
  /** The address being resolved, or null for a reply or an announcement. */
  readonly targetIp: IpAddressMapKey | null;
  /**
   * The IP address that this message associates with the MAC address in `mac`. It is null if the
   * message has no such mapping, as in duplicate address detection.
   */
  readonly ip: IpAddressMapKey | null;
  readonly mac: number;
}

const ARP_BYTES = 28;
/**
 * The first six bytes of every ARP packet for IPv4 over Ethernet: hardware type 1, protocol type
 * 0x0800, and address lengths 6 and 4.
 */
const ARP_HEAD = [0x0001_0800, 0x0604] as const;
const ARP_REQUEST = 1;
const ICMPV6 = 58;
const SOLICITATION = 135;
const ADVERTISEMENT = 136;
const IPV6_BYTES = 40;
const NEIGHBOUR_BYTES = 24;
/** Size of the NDP link-layer address option: type, length and MAC address. */
const OPTION_BYTES = 8;
const UNSPECIFIED = '\0'.repeat(16);

/**
 * Parses an ARP or NDP message. Returns null for any other frame, and for a message that is
 * malformed or has a VLAN tag.
 */
export function parseArpOrNdp(frame: Frame): AddressResolutionMessage | null {
  if (frame.vlanTagBytes !== 0) return null;
  if (frame.kind === FrameKind.ipv6) return readNeighbourMessage(frame);
  const isArp =
    frame.kind === FrameKind.other &&
    frame.bytes >= ETHERNET_HEADER_BYTES + ARP_BYTES &&
    readU16(frame.buffer, frame.offset + 12) === ETHERTYPE_ARP;
  return isArp ? readArp(frame) : null;
}

function readArp({ buffer, offset, sourceMac }: Frame): AddressResolutionMessage | null {
  const at = offset + ETHERNET_HEADER_BYTES;
  if (readU32(buffer, at) !== ARP_HEAD[0] || readU16(buffer, at + 4) !== ARP_HEAD[1]) return null;
  const mac = readU48(buffer, at + 8);
  // Ignore the message if its sender MAC address differs from the Ethernet source address. Such a
  // message was sent on behalf of another device.
  if (mac !== sourceMac) return null;
  const sender = readU32(buffer, at + 14);
  const targetIp = readU32(buffer, at + 24);
  const isRequest = readU16(buffer, at + 6) === ARP_REQUEST && targetIp !== sender;
  return { targetIp: isRequest ? targetIp : null, ip: sender === 0 ? null : sender, mac };
}

function readNeighbourMessage({
  buffer,
  offset,
  bytes,
  ipOffset,
}: Frame): AddressResolutionMessage | null {
  const at = offset + ipOffset;
  const needed = ipOffset + IPV6_BYTES + NEIGHBOUR_BYTES;
  if (buffer[at + 6] !== ICMPV6 || bytes < needed) return null;
  const type = buffer[at + IPV6_BYTES];
  if (type !== SOLICITATION && type !== ADVERTISEMENT) return null;
  const targetIp = readIpv6(buffer, at + IPV6_BYTES + 8);
  const option = at + IPV6_BYTES + NEIGHBOUR_BYTES;
  const hasMac = bytes >= needed + OPTION_BYTES && buffer[option + 1] === 1;
  const mac = hasMac ? readU48(buffer, option + 2) : 0;
  if (type === ADVERTISEMENT) return mac === 0 ? null : { targetIp: null, ip: targetIp, mac };
  const source = readIpv6(buffer, at + 8);
  return { targetIp, ip: source === UNSPECIFIED || mac === 0 ? null : source, mac };
}

const readIpv6 = (buffer: Uint8Array, at: number): string =>
  String.fromCharCode(...buffer.subarray(at, at + 16));
