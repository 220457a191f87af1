/** Reads what the worker gate needs from a frame, the way that Linux will read it. */
import { findNetworkHeader, isToVoluntaryGroup } from '../address-guard.ts';
import { readU16, readU32 } from '../packet/datagram-layout.ts';
import { ETHERTYPE_ARP, ETHERTYPE_IPV4, ETHERTYPE_IPV6, type FrameBytes } from '../packet/frame.ts';
import { TCP, UDP } from '../packet/transport-protocol.ts';
import { FLOW_KEY } from './flow-table.ts';

export const PacketKind = {
  /** Address resolution, ping, an ICMP error, group management, or a fragment after the first. */
  control: 0,
  /** A TCP segment that cannot open a connection. */
  segment: 1,
  /** A TCP SYN. */
  opening: 2,
  /** A packet of any other IP protocol. Only a flow table can tell whether it is a reply. */
  datagram: 3,
  /** A frame that is not IP, is truncated, or is ICMP that could reconfigure the receiver. */
  other: 4,
} as const;
export type PacketKind = (typeof PacketKind)[keyof typeof PacketKind];

const PROTOCOL = { hopByHop: 0, icmp: 1, igmp: 2, fragment: 44, icmpv6: 58, options: 60 } as const;
const SCTP = 132;
/** Echo and errors, but no redirects. Source: RFC 792. */
const ICMP_TYPES = [0, 3, 8, 11, 12];
/** Errors, echo, MLD and neighbour discovery, but no router advertisements. Source: RFC 4443. */
const ICMPV6_TYPES = [1, 2, 3, 4, 128, 129, 130, 131, 132, 135, 136, 143];
const TCP_FLAG = { syn: 0x02, ack: 0x10 } as const;
/**
 * The ports of mDNS and LLMNR, by the last word of their groups. Many hosts join these groups by
 * default, and Linux delivers a joined group's datagrams to the sockets on every port.
 */
const PORT_BY_GROUP = new Map([
  [0xe000_00fb, 5353],
  [0x0000_00fb, 5353],
  [0xe000_00fc, 5355],
  [0x0001_0003, 5355],
]);

/** The fields describe the last frame that `read` found to be a segment, opening or datagram. */
export class GatedPacket {
  /** The offset of the IP header in the frame's buffer. */
  ipAt = 0;
  isIpv6 = false;
  protocol = 0;
  /** The ports are 0 if the protocol has none. */
  sourcePort = 0;
  destinationPort = 0;

  read(frame: FrameBytes): PacketKind {
    const { buffer } = frame;
    const ip = findNetworkHeader(frame);
    const type = readU16(buffer, ip - 2);
    const isIpv6 = type === ETHERTYPE_IPV6;
    if (!isIpv6 && type !== ETHERTYPE_IPV4)
      return type === ETHERTYPE_ARP ? PacketKind.control : PacketKind.other;
    // Linux ignores padding, so a first fragment must not pass for what its padding shows. The
    // length is 0 in some GSO frames.
    const length = readU16(buffer, ip + (isIpv6 ? 4 : 2)) || frame.bytes;
    const end = Math.min(frame.offset + frame.bytes, ip + length + (isIpv6 ? 40 : 0));
    let at = ip + (isIpv6 ? 40 : 4 * ((buffer[ip] as number) & 0xf));
    if (at < ip + 20 || at > end) return PacketKind.other;
    let protocol = buffer[ip + (isIpv6 ? 6 : 9)] as number;
    if (!isIpv6 && (readU16(buffer, ip + 6) & 0x1fff) !== 0) return PacketKind.control;
    while (isIpv6 && isExtensionHeader(protocol)) {
      if (at + 8 > end) return PacketKind.other;
      const isFragment = protocol === PROTOCOL.fragment;
      if (isFragment && readU16(buffer, at + 2) >>> 3 !== 0) return PacketKind.control;
      protocol = buffer[at] as number;
      at += isFragment ? 8 : 8 * ((buffer[at + 1] as number) + 1);
    }
    const hasPorts = protocol === TCP.protocol || protocol === UDP.protocol || protocol === SCTP;
    if (at + (protocol === TCP.protocol ? TCP.minHeaderBytes : 4) > end) return PacketKind.other;
    this.ipAt = ip;
    this.isIpv6 = isIpv6;
    this.protocol = protocol;
    this.sourcePort = hasPorts ? readU16(buffer, at) : 0;
    this.destinationPort = hasPorts ? readU16(buffer, at + 2) : 0;
    if (protocol === TCP.protocol) {
      const flags = (buffer[at + 13] as number) & (TCP_FLAG.syn | TCP_FLAG.ack);
      return flags === TCP_FLAG.syn ? PacketKind.opening : PacketKind.segment;
    }
    if (protocol === PROTOCOL.igmp) return PacketKind.control;
    if (protocol !== (isIpv6 ? PROTOCOL.icmpv6 : PROTOCOL.icmp)) return PacketKind.datagram;
    const isControl = (isIpv6 ? ICMPV6_TYPES : ICMP_TYPES).includes(buffer[at] as number);
    return isControl ? PacketKind.control : PacketKind.other;
  }

  get sourceAt(): number {
    return this.ipAt + (this.isIpv6 ? 8 : 12);
  }

  get destinationAt(): number {
    return this.ipAt + (this.isIpv6 ? 24 : 16);
  }

  /** Returns whether the packet is multicast that reaches only programs that have asked for it. */
  isForListeners(buffer: Uint8Array): boolean {
    if (!isToVoluntaryGroup(buffer, this.ipAt, this.isIpv6)) return false;
    const port = PORT_BY_GROUP.get(readU32(buffer, this.destinationAt + (this.isIpv6 ? 12 : 0)));
    return port === undefined || port === this.destinationPort;
  }

  /** Copies the address at `at` in the buffer into the four words of `key` that start at `word`. */
  copyAddress(buffer: Uint8Array, at: number, key: Int32Array, word: number): void {
    const { isIpv6 } = this;
    key[word] = isIpv6 ? readU32(buffer, at) : 0;
    key[word + 1] = isIpv6 ? readU32(buffer, at + 4) : 0;
    key[word + 2] = isIpv6 ? readU32(buffer, at + 8) : 0xffff;
    key[word + 3] = readU32(buffer, isIpv6 ? at + 12 : at);
  }

  /** Writes the packet's flow into `key`. */
  toFlowKey(buffer: Uint8Array, isInbound: boolean, key: Int32Array): void {
    const { sourcePort, destinationPort } = this;
    this.copyAddress(buffer, this.sourceAt, key, isInbound ? FLOW_KEY.remote : FLOW_KEY.local);
    this.copyAddress(buffer, this.destinationAt, key, isInbound ? FLOW_KEY.local : FLOW_KEY.remote);
    key[FLOW_KEY.ports] = isInbound
      ? (destinationPort << 16) | sourcePort
      : (sourcePort << 16) | destinationPort;
    key[FLOW_KEY.protocol] = this.protocol;
  }
}

const isExtensionHeader = (protocol: number): boolean =>
  protocol === PROTOCOL.hopByHop || protocol === PROTOCOL.fragment || protocol === PROTOCOL.options;

export const hasGroupMac = ({ buffer, offset }: FrameBytes): boolean =>
  ((buffer[offset] as number) & 1) === 1;
