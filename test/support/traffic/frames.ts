/**
 * Builds raw frames such as a pod with CAP_NET_RAW could send. Frames carry a mark, so that a
 * receiver can identify them regardless of encapsulation.
 *
 *   mark: "WvMk" 4 | number 4, big-endian
 *
 * Source: IEEE 802.3, 802.1Q; RFC 791, 768, 826, 4443, 4861, 8200.
 */
import { ipBytes as bytesOfIp, parseIp } from '../../../lib/core/ip.ts';

const MAGIC = Buffer.from('WvMk');
const MARK_BYTES = 8;

export const EtherType = { ipv4: 0x0800, arp: 0x0806, vlan: 0x8100, ipv6: 0x86dd } as const;
export const Protocol = { hopByHop: 0, icmp: 1, igmp: 2, tcp: 6, udp: 17, icmpv6: 58 } as const;
export const BROADCAST = 'ff:ff:ff:ff:ff:ff';

export function marked(mark: number): Buffer {
  const bytes = Buffer.alloc(MARK_BYTES);
  MAGIC.copy(bytes);
  bytes.writeUInt32BE(mark, MAGIC.length);
  return bytes;
}

/** Returns the frame's mark, or null if it has none. */
export function markOf(frame: Uint8Array): number | null {
  const bytes = Buffer.from(frame.buffer, frame.byteOffset, frame.length);
  const at = bytes.indexOf(MAGIC);
  return at < 0 || at + MARK_BYTES > bytes.length ? null : bytes.readUInt32BE(at + MAGIC.length);
}

const u16 = (value: number): Buffer => Buffer.from([(value >> 8) & 255, value & 255]);
const u32 = (value: number): Buffer => Buffer.concat([u16(value >>> 16), u16(value)]);
export const macBytes = (mac: string): Buffer => Buffer.from(mac.replaceAll(':', ''), 'hex');

export const ipBytes = (address: string): Buffer => Buffer.from(bytesOfIp(parseIp(address)));

export interface AddressPair {
  readonly from: string;
  readonly to: string;
}

/** Builds an Ethernet frame. `tags` are 802.1Q tags, outermost first. */
export function ethernet(
  macs: AddressPair,
  type: number,
  payload: Uint8Array,
  tags: readonly number[] = [],
): Buffer {
  const tagged = tags.map((tag) => Buffer.concat([u16(EtherType.vlan), u16(tag)]));
  return Buffer.concat([macBytes(macs.to), macBytes(macs.from), ...tagged, u16(type), payload]);
}

/** Computes the Internet checksum (RFC 1071). */
export function checksum(...parts: readonly Uint8Array[]): number {
  const bytes = Buffer.concat(parts);
  let sum = 0;
  for (let at = 0; at < bytes.length; at += 2) {
    sum += ((bytes[at] ?? 0) << 8) | (bytes[at + 1] ?? 0);
  }
  while (sum > 0xffff) sum = (sum & 0xffff) + (sum >>> 16);
  return ~sum & 0xffff;
}

export interface Ipv4Options {
  readonly id?: number;
  /** Fragment offset in bytes. Must be a multiple of 8. */
  readonly fragmentOffset?: number;
  readonly moreFragments?: boolean;
  /** IP header options. The length must be a multiple of 4 bytes. */
  readonly options?: Uint8Array;
  readonly ttl?: number;
}

export function ipv4(
  { from, to }: AddressPair,
  protocol: number,
  payload: Uint8Array,
  options: Ipv4Options = {},
): Buffer {
  const { id = 1, fragmentOffset = 0, moreFragments = false, ttl = 64 } = options;
  const more = options.options ?? new Uint8Array(0);
  const header = Buffer.concat([
    Buffer.from([0x45 + more.length / 4, 0]),
    u16(20 + more.length + payload.length),
    u16(id),
    u16((moreFragments ? 0x2000 : 0) | (fragmentOffset >> 3)),
    Buffer.from([ttl, protocol, 0, 0]),
    ipBytes(from),
    ipBytes(to),
    more,
  ]);
  header.writeUInt16BE(checksum(header), 10);
  return Buffer.concat([header, payload]);
}

/** Builds an IPv6 packet. `next` is the protocol number of the first header in `payload`. */
export function ipv6(
  { from, to }: AddressPair,
  next: number,
  payload: Uint8Array,
  hopLimit = 64,
): Buffer {
  const start = Buffer.from([0x60, 0, 0, 0]);
  const rest = Buffer.from([next, hopLimit]);
  return Buffer.concat([start, u16(payload.length), rest, ipBytes(from), ipBytes(to), payload]);
}

function pseudoHeader({ from, to }: AddressPair, protocol: number, length: number): Buffer {
  return Buffer.concat([ipBytes(from), ipBytes(to), u32(length), u32(protocol)]);
}

/** Builds a UDP datagram. `ips` is used for the checksum's pseudo-header. */
export function udp(
  ips: AddressPair,
  ports: readonly [number, number],
  payload: Uint8Array,
): Buffer {
  const length = 8 + payload.length;
  const bytes = Buffer.concat([u16(ports[0]), u16(ports[1]), u16(length), u16(0), payload]);
  bytes.writeUInt16BE(checksum(pseudoHeader(ips, Protocol.udp, length), bytes) || 0xffff, 6);
  return bytes;
}

/** Builds a TCP segment. `flags` is the header's flags byte and defaults to SYN. */
export function tcp(
  ips: AddressPair,
  ports: readonly [number, number],
  payload: Uint8Array,
  flags = 2,
): Buffer {
  const bytes = Buffer.concat([
    ...[u16(ports[0]), u16(ports[1]), u32(1), u32(1)],
    Buffer.from([0x50, flags, 0xff, 0xff, 0, 0, 0, 0]),
    payload,
  ]);
  bytes.writeUInt16BE(checksum(pseudoHeader(ips, Protocol.tcp, bytes.length), bytes), 16);
  return bytes;
}

/** Builds an ICMP or ICMPv6 echo request. */
export function echo(ips: AddressPair, payload: Uint8Array): Buffer {
  const isIpv6 = ips.to.includes(':');
  const type = isIpv6 ? 128 : 8;
  const bytes = Buffer.concat([Buffer.from([type, 0, 0, 0]), u16(7), u16(1), payload]);
  const before = isIpv6 ? [pseudoHeader(ips, Protocol.icmpv6, bytes.length)] : [];
  bytes.writeUInt16BE(checksum(...before, bytes), 2);
  return bytes;
}

/**
 * Builds an IGMPv3 query. Group 0.0.0.0 makes it a general query, and `tenths` is the maximum
 * response time in tenths of a second.
 */
export function igmpQuery(group: string, tenths = 100): Buffer {
  const bytes = Buffer.concat([Buffer.from([0x11, tenths, 0, 0]), ipBytes(group), u32(0)]);
  bytes.writeUInt16BE(checksum(bytes), 2);
  return bytes;
}

/**
 * Builds an IPv6 packet containing an MLD query, with Router Alert and a maximum response time of
 * 0.1 s.
 */
export function mldQuery(from: string): Buffer {
  const ips = { from, to: 'ff02::1' };
  const bytes = Buffer.concat([Buffer.from([130, 0, 0, 0, 0, 100, 0, 0]), Buffer.alloc(20)]);
  bytes.writeUInt16BE(checksum(pseudoHeader(ips, Protocol.icmpv6, bytes.length), bytes), 2);
  return ipv6(ips, Protocol.hopByHop, Buffer.concat([ROUTER_ALERT, bytes]), 1);
}

/** A hop-by-hop header with the Router Alert option, followed by ICMPv6. Source: RFC 2711. */
export const ROUTER_ALERT = Buffer.from([Protocol.icmpv6, 0, 5, 2, 0, 0, 1, 0]);

/** Builds an MLDv2 report for the group `address`, with `more` appended after the record. */
export function mldReport(ips: AddressPair, address: string, more: Uint8Array): Buffer {
  const record = Buffer.concat([Buffer.from([4, 0, 0, 0]), ipBytes(address)]);
  const bytes = Buffer.concat([Buffer.from([143, 0, 0, 0, 0, 0, 0, 1]), record, more]);
  bytes.writeUInt16BE(checksum(pseudoHeader(ips, Protocol.icmpv6, bytes.length), bytes), 2);
  return bytes;
}

export interface ArpFields {
  /** ARP opcode: 1 for a request, 2 for a reply. */
  readonly operation: number;
  readonly macs: AddressPair;
  readonly ips: AddressPair;
}

/** Builds an ARP packet followed by `padding`. */
export function arp({ operation, macs, ips }: ArpFields, padding: Uint8Array): Buffer {
  return Buffer.concat([
    Buffer.from([0, 1, 8, 0, 6, 4, 0, operation]),
    ...[macBytes(macs.from), ipBytes(ips.from), macBytes(macs.to), ipBytes(ips.to), padding],
  ]);
}

/** Builds a neighbour advertisement (RFC 4861) that claims the target address. */
export function advertisement(ips: AddressPair, target: string, mac: string): Buffer {
  const option = Buffer.concat([Buffer.from([2, 1]), macBytes(mac)]);
  const bytes = Buffer.concat([
    Buffer.from([136, 0, 0, 0, 0x20, 0, 0, 0]),
    ...[ipBytes(target), option],
  ]);
  bytes.writeUInt16BE(checksum(pseudoHeader(ips, Protocol.icmpv6, bytes.length), bytes), 2);
  return bytes;
}

/**
 * Builds an ICMP or ICMPv6 error that quotes the packet `about`.
 * @param mtu Path MTU, for the error types that carry one.
 */
export function icmpError(
  ips: AddressPair,
  [type, code]: readonly [number, number],
  about: Uint8Array,
  mtu = ips.to.includes(':') ? 1280 : 552,
) {
  const isIpv6 = ips.to.includes(':');
  const head = Buffer.from([type, code, 0, 0, 0, 0, mtu >> 8, mtu & 0xff]);
  const bytes = Buffer.concat([head, about]);
  const before = isIpv6 ? [pseudoHeader(ips, Protocol.icmpv6, bytes.length)] : [];
  bytes.writeUInt16BE(checksum(...before, bytes), 2);
  return bytes;
}

/** Protocol number of the IPv6 fragment header. */
const FRAGMENT_HEADER = 44;

/**
 * Splits an IPv6 payload into two fragments at `cutBytes`, which must be a multiple of 8.
 * @param next Protocol number of the first header in `payload`.
 */
export function ipv6Fragments(
  ips: AddressPair,
  next: number,
  payload: Uint8Array,
  cutBytes: number,
): Buffer[] {
  const id = Math.floor(Math.random() * 2 ** 32);
  const fragment = (offset: number, isLast: boolean, part: Uint8Array): Buffer => {
    const header = Buffer.concat([u16(next << 8), u16(offset | (isLast ? 0 : 1)), u32(id)]);
    return ipv6(ips, FRAGMENT_HEADER, Buffer.concat([header, part]), 255);
  };
  return [
    fragment(0, false, payload.subarray(0, cutBytes)),
    fragment(cutBytes, true, payload.subarray(cutBytes)),
  ];
}

/** Returns the EUI-64 link-local address for a MAC address. Source: RFC 4291 appendix A. */
export function linkLocal(mac: string): string {
  const [a = 0, b = 0, c = 0, d = 0, e = 0, f = 0] = macBytes(mac);
  const groups = [((a ^ 2) << 8) | b, (c << 8) | 0xff, 0xfe00 | d, (e << 8) | f];
  return `fe80::${groups.map((group) => group.toString(16)).join(':')}`;
}
