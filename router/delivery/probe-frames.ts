/**
 * Builds and parses the frames of the delivery check. No network stack accepts them: ARP ignores
 * the operation, and TCP ignores a multicast destination. The source address 0.0.0.0 passes reverse
 * path filters, even on a host without an overlay address.
 * Source: spec/protocol.md 6.4.
 */
import { checksumAdd, checksumFinish } from '../../fastdp/packet/checksum.ts';
import { PROBE_ADDRESS, PROBE_ARP_OPERATION } from '../../fastdp/packet/delivery-probe.ts';
import { ETHERTYPE_ARP, ETHERTYPE_IPV4 } from '../../fastdp/packet/frame.ts';
import { ByteWriter } from '../../lib/core/bytes.ts';
import { ETHERNET_HEADER_BYTES } from '../../lib/core/limits.ts';
import { type ClassicBpfInstruction, ClassicBpfOpcode } from '../../lib/sys/udp/socket-filter.ts';

const ICMP = 1;
const TCP = 6;
const PROTOCOL_AT = 23;
const TCP_AT = 34;
/** The offset of a probe's ID, which is ARP's target address and TCP's sequence number. */
const ID_AT = 38;
/** The offset of the ID in an ICMP error that quotes a probe. */
const QUOTED_ID_AT = 66;

export interface Probe {
  /** The MAC address of the receiving bridge. */
  readonly destination: number;
  readonly id: number;
  /** 0 for the ARP probe, or 1 to 7 for one of the TCP flows. */
  readonly index: number;
}

/** A probe, or the router's report that a probe was larger than `mtu`. */
export type CapturedProbe = Probe & { readonly source: number; readonly mtu?: number };

/** @param packetBytes The size of a TCP probe's IP packet. */
export function buildProbe(
  { destination, id, index }: Probe,
  source: number,
  packetBytes: number,
): Uint8Array {
  const writer = new ByteWriter().u48be(destination).u48be(source);
  if (index === 0) {
    writer.u16be(ETHERTYPE_ARP).u32be(0x0001_0800).u16be(0x0604).u16be(PROBE_ARP_OPERATION);
    return writer.bytes(new Uint8Array(16)).u32be(id).finish();
  }
  // IPv4 with the DF bit and a TTL of 1, like a workload's segment except for its addresses.
  writer.u16be(ETHERTYPE_IPV4).u16be(0x4500).u16be(packetBytes).u32be(0x4000).u8(1).u8(TCP);
  writer.u16be(0).u32be(0).u32be(PROBE_ADDRESS);
  // A SYN with an MSS option, because hardened firewalls let nothing else start a connection. The
  // source port differs in each check, and with it the flow's hash.
  writer
    .u16be(0x8000 | (id & 0x7fff))
    .u16be(index)
    .u32be(id)
    .u32be(0)
    .u32be(0x6002_ffff)
    .u32be(0)
    .u32be(0x0204_0400);
  const frame = Buffer.alloc(ETHERNET_HEADER_BYTES + packetBytes);
  frame.set(writer.finish());
  frame.writeUInt16BE(checksumFinish(checksumAdd(0, frame, ETHERNET_HEADER_BYTES, 20)), 24);
  frame.writeUInt16BE(computeTcpChecksum(frame), TCP_AT + 16);
  return frame;
}

/** Parses a frame that `buildProbeFilter` has accepted. Returns null if it is damaged. */
export function parseProbe(bytes: Uint8Array): CapturedProbe | null {
  const frame = Buffer.from(bytes);
  const macs = { destination: frame.readUIntBE(0, 6), source: frame.readUIntBE(6, 6) };
  if (frame[PROTOCOL_AT] === ICMP) {
    const mtu = frame.readUInt16BE(TCP_AT + 6);
    return { ...macs, id: frame.readUInt32BE(QUOTED_ID_AT), index: 1, mtu };
  }
  const id = frame.readUInt32BE(ID_AT);
  if (frame.readUInt16BE(12) === ETHERTYPE_ARP) return { ...macs, id, index: 0 };
  const index = frame.readUInt16BE(TCP_AT + 2);
  return index > 0 && computeTcpChecksum(frame) === 0 ? { ...macs, id, index } : null;
}

/** Returns 0 if the frame already has a correct checksum. The sum starts at the IP addresses. */
const computeTcpChecksum = (frame: Uint8Array): number =>
  checksumFinish(checksumAdd(TCP + frame.length - TCP_AT, frame, 26, frame.length - 26));

/**
 * Returns a socket filter that accepts only the frames with these IDs. A workload can therefore not
 * fill the socket with imitations, and the host's own traffic is never copied.
 */
export const buildProbeFilter = (ids: readonly number[]): ClassicBpfInstruction[] => [
  [ClassicBpfOpcode.loadByte, 0, 0, PROTOCOL_AT],
  [ClassicBpfOpcode.jumpIfEqual, 0, 2, ICMP],
  [ClassicBpfOpcode.loadWord, 0, 0, QUOTED_ID_AT],
  // Both outcomes skip the next load.
  [ClassicBpfOpcode.jumpIfEqual, 1, 1, 0],
  [ClassicBpfOpcode.loadWord, 0, 0, ID_AT],
  ...ids.map((id, i) => [ClassicBpfOpcode.jumpIfEqual, ids.length - i, 0, id | 0] as const),
  [ClassicBpfOpcode.returnConstant, 0, 0, 0],
  [ClassicBpfOpcode.returnConstant, 0, 0, -1],
];
