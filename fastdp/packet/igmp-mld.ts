/**
 * Classifies multicast frames, parses IGMP and MLD reports, and builds queries.
 * Source: RFC 1112, 2236, 3376 (IGMPv1 to 3), 2710, 3810 (MLDv1 and 2), 7761 (PIM).
 */

import type { Family } from '../../lib/core/ip.ts';
import { ETHERNET_HEADER_BYTES } from '../../lib/core/limits.ts';
import { BROADCAST_MAC, type Mac } from '../../lib/core/mac.ts';
import {
  isSnoopedGroup,
  type MulticastMembershipQuery,
  type MulticastMembershipReport,
  multicastGroupToBytes,
  readMulticastGroup,
} from '../../lib/core/multicast-group.ts';
import { checksumAdd, checksumFinish } from './checksum.ts';
import { readU16, writeU16, writeU32, writeU48 } from './datagram-layout.ts';
import { ETHERTYPE_IPV4, ETHERTYPE_IPV6, type Frame, FrameKind } from './frame.ts';

export const MulticastFrameKind = {
  /**
   * A frame that is flooded to all hosts, because it is not IP multicast or its group is never
   * filtered.
   */
  everybody: 0,
  /** Multicast data, which is sent only to hosts with listeners. */
  stream: 1,
  /** An IGMP or MLD membership report or leave message. */
  report: 2,
  /**
   * An IGMP query, MLD query or PIM message. Any of these indicates that the sender is a multicast
   * router.
   */
  router: 3,
} as const;
export type MulticastFrameKind = (typeof MulticastFrameKind)[keyof typeof MulticastFrameKind];

const IGMP = 2;
const UDP = 17;
const PIM = 103;
const HOP_BY_HOP = 0;
const FRAGMENT = 44;
/**
 * IPv6 extension headers that the parser skips: hop-by-hop, routing, fragment and destination
 * options.
 */
const EXTENSION_HEADERS = [HOP_BY_HOP, 43, FRAGMENT, 60];
const ICMPV6 = 58;
const IPV6_BYTES = 40;
const IGMP_BYTES = 8;
const MLD_BYTES = 24;
/** Size of the fixed header of an MLDv2 report, which precedes the multicast address records. */
const MLD_REPORT_2_BYTES = 8;

const IGMP_QUERY = 0x11;
const IGMP_REPORT_1 = 0x12;
const IGMP_REPORT_2 = 0x16;
const IGMP_LEAVE = 0x17;
const IGMP_REPORT_3 = 0x22;
const MLD_QUERY = 130;
const MLD_DONE = 132;
const MLD_REPORT_2 = 143;

/**
 * The IGMPv3 and MLDv2 record types MODE_IS_INCLUDE and CHANGE_TO_INCLUDE_MODE. A record of either
 * type with an empty source list means that the listener is leaving the group.
 */
const INCLUDE = [1, 3];
/**
 * The IGMPv3 and MLDv2 record type that a listener sends to stop receiving a group from certain
 * sources. The listener may still want the group from other sources.
 */
const BLOCK_OLD_SOURCES = 6;

/** Returns the address family of a frame, which must have an IP header. */
export const getFrameIpFamily = ({ kind }: Frame): Family => (kind === FrameKind.ipv4 ? 4 : 6);

/** Returns the buffer offset of the frame's destination IP address. */
export const getMulticastDestinationOffset = ({ kind, offset, ipOffset }: Frame): number =>
  offset + ipOffset + (kind === FrameKind.ipv4 ? 16 : 24);

/**
 * Classifies a frame that has a multicast or broadcast destination. Does not perform lookups or
 * allocate.
 */
export function classifyMulticastFrame(frame: Frame): MulticastFrameKind {
  if (frame.vlanTagBytes !== 0) return MulticastFrameKind.everybody;
  const { buffer } = frame;
  const ip = frame.offset + frame.ipOffset;
  if (frame.kind === FrameKind.ipv4) {
    const protocol = buffer[ip + 9];
    if (protocol === IGMP) return igmpKind(frame);
    if (protocol === PIM) return MulticastFrameKind.router;
    return isSnoopedGroup(buffer, ip + 16, 4) && buffer[frame.offset] === 0x01
      ? MulticastFrameKind.stream
      : MulticastFrameKind.everybody;
  }
  if (frame.kind !== FrameKind.ipv6) return MulticastFrameKind.everybody;
  const next = buffer[ip + 6];
  if (next === PIM) return MulticastFrameKind.router;
  if (next !== UDP && findMld(frame) !== 0) return mldKind(frame);
  return isSnoopedGroup(buffer, ip + 24, 6) && buffer[frame.offset] === 0x33
    ? MulticastFrameKind.stream
    : MulticastFrameKind.everybody;
}

function igmpKind(frame: Frame): MulticastFrameKind {
  const at = frame.ipOffset + frame.ipHeaderBytes;
  if (frame.bytes < at + IGMP_BYTES) return MulticastFrameKind.everybody;
  switch (frame.buffer[frame.offset + at]) {
    case IGMP_QUERY:
      return MulticastFrameKind.router;
    case IGMP_REPORT_1:
    case IGMP_REPORT_2:
    case IGMP_REPORT_3:
    case IGMP_LEAVE:
      return MulticastFrameKind.report;
    default:
      return MulticastFrameKind.everybody;
  }
}

function mldKind(frame: Frame): MulticastFrameKind {
  return frame.buffer[frame.offset + findMld(frame)] === MLD_QUERY
    ? MulticastFrameKind.router
    : MulticastFrameKind.report;
}

/**
 * Returns the offset of the MLD message in the frame, or 0 if the frame is not MLD. Any IPv6
 * extension headers before the message are skipped.
 *
 * The parser must recognise every MLD report that a workload would accept. An unrecognised report
 * would be delivered to workloads, which could then suppress their own reports.
 */
function findMld({ buffer, offset, bytes, ipOffset }: Frame): number {
  let next = buffer[offset + ipOffset + 6] as number;
  let at = ipOffset + IPV6_BYTES;
  while (EXTENSION_HEADERS.includes(next) && at + 8 <= bytes) {
    const isFragment = next === FRAGMENT;
    next = buffer[offset + at] as number;
    at += isFragment ? 8 : 8 + (buffer[offset + at + 1] as number) * 8;
  }
  if (next !== ICMPV6 || bytes < at + MLD_REPORT_2_BYTES) return 0;
  const type = buffer[offset + at] as number;
  if (type === MLD_REPORT_2) return at;
  return type >= MLD_QUERY && type <= MLD_DONE && bytes >= at + MLD_BYTES ? at : 0;
}

/**
 * Parses an IGMP or MLD report and returns its groups, except for groups that are always flooded. A
 * truncated report is parsed as far as possible.
 */
export function parseMembershipReports(frame: Frame): MulticastMembershipReport[] {
  const { buffer, offset, bytes } = frame;
  const family = getFrameIpFamily(frame);
  const start = family === 4 ? frame.ipOffset + frame.ipHeaderBytes : findMld(frame);
  const end = offset + Math.min(bytes, frame.ipOffset + frame.ipTotalBytes);
  const at = offset + start;
  const type = buffer[at] as number;
  const reports: MulticastMembershipReport[] = [];
  const add = (group: number, isLeaving: boolean): void => {
    if (group + (family === 4 ? 4 : 16) > end || !isSnoopedGroup(buffer, group, family)) return;
    reports.push({ group: readMulticastGroup(buffer, group, family), isLeaving });
  };
  if (type !== IGMP_REPORT_3 && type !== MLD_REPORT_2) {
    add(at + (family === 4 ? 4 : 8), type === IGMP_LEAVE || type === MLD_DONE);
    return reports;
  }
  const addressBytes = family === 4 ? 4 : 16;
  let record = at + 8;
  for (let left = readU16(buffer, at + 6); left > 0 && record + 4 < end; left--) {
    const type = buffer[record] as number;
    const sources = readU16(buffer, record + 2);
    const isEnd = INCLUDE.includes(type) && sources === 0;
    add(record + 4, isEnd || type === BLOCK_OLD_SOURCES);
    record += 4 + (1 + sources) * addressBytes + (buffer[record + 1] as number) * 4;
  }
  return reports;
}

/** The Router Alert option, which IGMP and MLD queries must carry. */
const IPV4_ROUTER_ALERT = 0x9404_0000;
const IPV6_ROUTER_ALERT = [ICMPV6, 0, 5, 2, 0, 0, 1, 0];
const IPV4_HEADER_BYTES = 24;
const IGMP_QUERY_BYTES = 12;
const MLD_QUERY_BYTES = 28;
const ALL_IPV4 = [224, 0, 0, 1];
const ALL_IPV6 = [0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1];
const ALL_IPV4_MAC = 0x0100_5e00_0001 as Mac;
/**
 * The Robustness Variable advertised in queries, which controls how often listeners repeat their
 * reports.
 */
const ROBUSTNESS = 2;

/**
 * Builds an IGMPv3 or MLDv2 query frame. IGMP queries use the source address 0.0.0.0, so they do
 * not take part in querier election.
 *
 * The Linux bridge snoops a query only if it has a multicast destination MAC address. General IGMP
 * queries use such an address, because the bridge filters multicast only after it has seen a
 * querier.
 *
 * All other queries are sent to the broadcast address or to one workload, so that the bridge
 * ignores them. A snooped group-specific query could make the bridge drop a listener whose reply
 * was lost. A snooped MLD query would make the bridge filter neighbour discovery.
 * @param from The source MAC address, which no other device may use.
 */
export function buildMembershipQuery(query: MulticastMembershipQuery, from: Mac): Uint8Array {
  const { family, group, destinationMac } = query;
  const isForBridge = family === 4 && group === null;
  const destination = destinationMac ?? (isForBridge ? ALL_IPV4_MAC : BROADCAST_MAC);
  const packet = family === 4 ? igmpQuery(query) : mldQuery(query, from);
  const frame = new Uint8Array(ETHERNET_HEADER_BYTES + packet.length);
  writeU48(frame, 0, destination);
  writeU48(frame, 6, from);
  writeU16(frame, 12, family === 4 ? ETHERTYPE_IPV4 : ETHERTYPE_IPV6);
  frame.set(packet, ETHERNET_HEADER_BYTES);
  return frame;
}

function igmpQuery({ group, maxResponseMs }: MulticastMembershipQuery): Uint8Array {
  const packet = new Uint8Array(IPV4_HEADER_BYTES + IGMP_QUERY_BYTES);
  // Set the IP precedence to Internetwork Control, as RFC 3376 requires.
  packet.set([0x46, 0xc0, 0, packet.length, 0, 0, 0, 0, 1, IGMP]);
  packet.set(group === null ? ALL_IPV4 : multicastGroupToBytes(group), 16);
  writeU32(packet, 20, IPV4_ROUTER_ALERT);
  writeU16(packet, 10, checksumFinish(checksumAdd(0, packet, 0, IPV4_HEADER_BYTES)));
  const at = IPV4_HEADER_BYTES;
  packet.set([IGMP_QUERY, Math.min(Math.round(maxResponseMs / 100), 127)], at);
  if (group !== null) packet.set(multicastGroupToBytes(group), at + 4);
  packet[at + 8] = ROBUSTNESS;
  writeU16(packet, at + 2, checksumFinish(checksumAdd(0, packet, at, IGMP_QUERY_BYTES)));
  return packet;
}

function mldQuery({ group, maxResponseMs }: MulticastMembershipQuery, from: Mac): Uint8Array {
  const payloadBytes = IPV6_ROUTER_ALERT.length + MLD_QUERY_BYTES;
  const packet = new Uint8Array(IPV6_BYTES + payloadBytes);
  packet.set([0x60, 0, 0, 0, 0, payloadBytes, HOP_BY_HOP, 1, 0xfe, 0x80]);
  // Derive the link-local interface ID from the MAC address (modified EUI-64, RFC 4291 appendix A).
  writeU48(packet, 18, from);
  packet.copyWithin(16, 18, 21);
  packet.set([(packet[16] as number) ^ 2], 16);
  packet.set([0xff, 0xfe], 19);
  packet.set(group === null ? ALL_IPV6 : multicastGroupToBytes(group), 24);
  packet.set(IPV6_ROUTER_ALERT, IPV6_BYTES);
  const at = IPV6_BYTES + IPV6_ROUTER_ALERT.length;
  packet[at] = MLD_QUERY;
  writeU16(packet, at + 4, Math.min(Math.round(maxResponseMs), 32_767));
  if (group !== null) packet.set(multicastGroupToBytes(group), at + 8);
  packet[at + 24] = ROBUSTNESS;
  const pseudo = checksumAdd(MLD_QUERY_BYTES + ICMPV6, packet, 8, 32);
  writeU16(packet, at + 2, checksumFinish(checksumAdd(pseudo, packet, at, MLD_QUERY_BYTES)));
  return packet;
}
