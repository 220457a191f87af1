/**
 * Multicast group addresses, and the membership messages exchanged between the data plane and
 * features/multicast/.
 * Source: RFC 1112 6.4, RFC 2464 7, RFC 4291 2.7.
 */
import { type Family, ipFromBytes } from './ip.ts';
import type { Mac } from './mac.ts';

declare const groupBrand: unique symbol;
/**
 * A multicast group address, stored as a string of 4 or 16 characters with one character per byte.
 */
export type MulticastGroup = string & { readonly [groupBrand]: true };

/** A multicast event that the data plane observed on the local bridge. */
export type MulticastSnoopingEvent =
  /** An IGMP or MLD report. A single report may join some groups and leave others. */
  | {
      readonly type: 'report';
      readonly mac: Mac;
      readonly reports: readonly MulticastMembershipReport[];
    }
  /**
   * The device with this MAC address is a multicast router. It sent an IGMP or MLD query, or a
   * multicast router advertisement.
   */
  | { readonly type: 'router'; readonly mac: Mac }
  /**
   * A new MAC address appeared on the bridge. It may belong to a workload that has migrated from
   * another host and is already a member of multicast groups.
   */
  | { readonly type: 'arrived'; readonly mac: Mac }
  /** The data plane dropped some multicast events because they arrived too quickly. */
  | { readonly type: 'missed' };

export interface MulticastMembershipReport {
  readonly group: MulticastGroup;
  /**
   * Whether the sender may have left the multicast group. This is not certain, because the same
   * kind of report is sent when a member unsubscribes from only one of the group's sources.
   */
  readonly isLeaving: boolean;
}

/** An IGMP or MLD query for workloads on this host's bridge. */
export interface MulticastMembershipQuery {
  readonly family: Family;
  /** The group to query, or null for a general query. */
  readonly group: MulticastGroup | null;
  /** The destination MAC address, or null to query all workloads on the bridge. */
  readonly destinationMac: Mac | null;
  /** The maximum response time advertised in the query. */
  readonly maxResponseMs: number;
}

/**
 * MAC prefix for IPv4 multicast: 01:00:5e followed by the low 23 bits of the group address. Each
 * MAC address is shared by 32 groups.
 */
const IPV4_GROUPS = 0x0100_5e00_0000;
/** MAC prefix for IPv6 multicast: 33:33 followed by the low 32 bits of the group address. */
const IPV6_GROUPS = 0x3333_0000_0000;

export function readMulticastGroup(buffer: Uint8Array, at: number, family: Family): MulticastGroup {
  const bytes = buffer.subarray(at, at + (family === 4 ? 4 : 16));
  return String.fromCharCode(...bytes) as MulticastGroup;
}

export const multicastGroupToBytes = (group: MulticastGroup): Uint8Array =>
  Uint8Array.from(group, (char) => char.charCodeAt(0));

export const getMulticastGroupFamily = (group: MulticastGroup): Family =>
  group.length === 4 ? 4 : 6;

/** Returns the destination MAC address for a multicast group. */
export function multicastGroupToMac(group: MulticastGroup): Mac {
  const last = [...multicastGroupToBytes(group).subarray(-4)].reduce(
    (sum, byte) => sum * 256 + byte,
    0,
  );
  return (
    getMulticastGroupFamily(group) === 4 ? IPV4_GROUPS + (last % 2 ** 23) : IPV6_GROUPS + last
  ) as Mac;
}

/**
 * Returns whether multicast snooping applies to a group, so that its traffic is delivered only to
 * members. Snooping does not apply to link-local groups, which are always flooded. Protocols such
 * as neighbour discovery, mDNS and VRRP often listen on those groups without sending a membership
 * report.
 * @param at Offset of the group address in the buffer.
 */
export function isSnoopedGroup(buffer: Uint8Array, at: number, family: Family): boolean {
  const first = buffer[at] as number;
  if (family === 6) return first === 0xff && ((buffer[at + 1] as number) & 0xf) > 2;
  const isLinkLocal = first === 224 && buffer[at + 1] === 0 && buffer[at + 2] === 0;
  return (first & 0xf0) === 224 && !isLinkLocal;
}

export function formatMulticastGroup(group: MulticastGroup): string {
  return ipFromBytes(multicastGroupToBytes(group));
}
