/**
 * Frames made by hand, as a pod with CAP_NET_RAW can send them. Each carries a mark, so that a
 * witness knows it again whatever is around it.
 *
 *   mark: "WvMk" 4 | number 4, big-endian
 *
 * Source: IEEE 802.3, 802.1Q; RFC 791, 768, 826, 4443, 4861, 8200.
 */
import { ipBytes as bytesOfIp, parseIp } from '../../../core/ip.js';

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

/** @returns null for a frame without a mark. */
export function markOf(frame: Uint8Array): number | null {
  const bytes = Buffer.from(frame.buffer, frame.byteOffset, frame.length);
  const at = bytes.indexOf(MAGIC);
  return at < 0 || at + MARK_BYTES > bytes.length ? null : bytes.readUInt32BE(at + MAGIC.length);
}

const u16 = (value: number): Buffer => Buffer.from([(value >> 8) & 255, value & 255]);
const u32 = (value: number): Buffer => Buffer.concat([u16(value >>> 16), u16(value)]);
const macBytes = (mac: string): Buffer => Buffer.from(mac.replaceAll(':', ''), 'hex');

export const ipBytes = (address: string): Buffer => Buffer.from(bytesOfIp(parseIp(address)));

export interface Ends {
  readonly from: string;
  readonly to: string;
}

/** @param tags of 802.1Q, outermost first. */
export function ethernet(
  macs: Ends,
  type: number,
  payload: Uint8Array,
  tags: readonly number[] = [],
): Buffer {
  const tagged = tags.map((tag) => Buffer.concat([u16(EtherType.vlan), u16(tag)]));
  return Buffer.concat([macBytes(macs.to), macBytes(macs.from), ...tagged, u16(type), payload]);
}

function checksum(...parts: readonly Uint8Array[]): number {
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
  /** In bytes, a multiple of 8. */
  readonly fragmentOffset?: number;
  readonly moreFragments?: boolean;
  /** Of the header, a multiple of 4 bytes. */
  readonly options?: Uint8Array;
  readonly ttl?: number;
}

export function ipv4(
  { from, to }: Ends,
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

/** @param next number of the first header in `payload`, an extension or a transport. */
export function ipv6({ from, to }: Ends, next: number, payload: Uint8Array, hopLimit = 64): Buffer {
  const start = Buffer.from([0x60, 0, 0, 0]);
  const rest = Buffer.from([next, hopLimit]);
  return Buffer.concat([start, u16(payload.length), rest, ipBytes(from), ipBytes(to), payload]);
}

function pseudoHeader({ from, to }: Ends, protocol: number, length: number): Buffer {
  return Buffer.concat([ipBytes(from), ipBytes(to), u32(length), u32(protocol)]);
}

/** @param ips for the checksum; one family. */
export function udp(ips: Ends, ports: readonly [number, number], payload: Uint8Array): Buffer {
  const length = 8 + payload.length;
  const bytes = Buffer.concat([u16(ports[0]), u16(ports[1]), u16(length), u16(0), payload]);
  bytes.writeUInt16BE(checksum(pseudoHeader(ips, Protocol.udp, length), bytes) || 0xffff, 6);
  return bytes;
}

/** A segment with data; `flags` as in the header, 2 is SYN. */
export function tcp(
  ips: Ends,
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

/** An echo request of either family. */
export function echo(ips: Ends, payload: Uint8Array): Buffer {
  const isIpv6 = ips.to.includes(':');
  const type = isIpv6 ? 128 : 8;
  const bytes = Buffer.concat([Buffer.from([type, 0, 0, 0]), u16(7), u16(1), payload]);
  const before = isIpv6 ? [pseudoHeader(ips, Protocol.icmpv6, bytes.length)] : [];
  bytes.writeUInt16BE(checksum(...before, bytes), 2);
  return bytes;
}

/** Version 3. @param group 0.0.0.0: all. @param tenths of a second in which answers come. */
export function igmpQuery(group: string, tenths = 100): Buffer {
  const bytes = Buffer.concat([Buffer.from([0x11, tenths, 0, 0]), ipBytes(group), u32(0)]);
  bytes.writeUInt16BE(checksum(bytes), 2);
  return bytes;
}

/** In a packet of its own, with the option that marks it. Answers come within 0.1 s. */
export function mldQuery(from: string): Buffer {
  const ips = { from, to: 'ff02::1' };
  const bytes = Buffer.concat([Buffer.from([130, 0, 0, 0, 0, 100, 0, 0]), Buffer.alloc(20)]);
  bytes.writeUInt16BE(checksum(pseudoHeader(ips, Protocol.icmpv6, bytes.length), bytes), 2);
  return ipv6(ips, Protocol.hopByHop, Buffer.concat([ROUTER_ALERT, bytes]), 1);
}

/** A hop-by-hop header before ICMPv6. Source: RFC 2711. */
export const ROUTER_ALERT = Buffer.from([Protocol.icmpv6, 0, 5, 2, 0, 0, 1, 0]);

/** An MLD report, version 2. @param address of the group; more may follow it. */
export function mldReport(ips: Ends, address: string, more: Uint8Array): Buffer {
  const record = Buffer.concat([Buffer.from([4, 0, 0, 0]), ipBytes(address)]);
  const bytes = Buffer.concat([Buffer.from([143, 0, 0, 0, 0, 0, 0, 1]), record, more]);
  bytes.writeUInt16BE(checksum(pseudoHeader(ips, Protocol.icmpv6, bytes.length), bytes), 2);
  return bytes;
}

export interface ArpFields {
  /** 1 request, 2 reply. */
  readonly operation: number;
  readonly macs: Ends;
  readonly ips: Ends;
}

/** @param padding behind the packet, as Ethernet needs it. */
export function arp({ operation, macs, ips }: ArpFields, padding: Uint8Array): Buffer {
  return Buffer.concat([
    Buffer.from([0, 1, 8, 0, 6, 4, 0, operation]),
    ...[macBytes(macs.from), ipBytes(ips.from), macBytes(macs.to), ipBytes(ips.to), padding],
  ]);
}

/** An advertisement of RFC 4861 that claims an address. */
export function advertisement(ips: Ends, target: string, mac: string): Buffer {
  const option = Buffer.concat([Buffer.from([2, 1]), macBytes(mac)]);
  const bytes = Buffer.concat([
    Buffer.from([136, 0, 0, 0, 0x20, 0, 0, 0]),
    ...[ipBytes(target), option],
  ]);
  bytes.writeUInt16BE(checksum(pseudoHeader(ips, Protocol.icmpv6, bytes.length), bytes), 2);
  return bytes;
}

/**
 * An error about a packet, from whoever says to have received it.
 * @param type of ICMP. @param mtu of the path, for types that carry one.
 */
export function icmpError(
  ips: Ends,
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

/** Number of the fragment header of IPv6. */
export const FRAGMENT_HEADER = 44;

/**
 * A packet of IPv6 in two fragments.
 * @param next header in `payload`, which is cut after `cutBytes`, a multiple of 8.
 */
export function ipv6Fragments(
  ips: Ends,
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

/** The address that a Linux host gives an interface by itself. Source: RFC 4291 appendix A. */
export function linkLocal(mac: string): string {
  const [a = 0, b = 0, c = 0, d = 0, e = 0, f = 0] = macBytes(mac);
  const groups = [((a ^ 2) << 8) | b, (c << 8) | 0xff, 0xfe00 | d, (e << 8) | f];
  return `fe80::${groups.map((group) => group.toString(16)).join(':')}`;
}
