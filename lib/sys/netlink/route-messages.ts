/**
 * Encodes and decodes netlink messages for routes and policy routing rules.
 * Source: rtnetlink(7), linux/rtnetlink.h, linux/fib_rules.h.
 */
import {
  type Cidr,
  type Family,
  getAddressBitLength,
  type Ip,
  ipBytes,
  ipFamily,
  ipFromBytes,
} from '../../core/ip.ts';
import { NetlinkWriter, parseNetlinkAttributes, parseStringAttribute } from './netlink-message.ts';

/** The AF_INET and AF_INET6 constants, by IP version. */
export const ADDRESS_FAMILIES = { 4: 2, 6: 10 } as const;
const RTA_DST = 1;
const RTA_OIF = 4;
const RTA_GATEWAY = 5;
const RTA_PREFSRC = 7;
const RTA_MULTIPATH = 9;
const RTA_TABLE = 15;
const RTA_MARK = 16;
const RTA_IP_PROTO = 27;
const RTA_SPORT = 28;
const RTA_DPORT = 29;
export const RT_TABLE_MAIN = 254;
/** The kernel's built-in routing tables: default, main and local. */
export const BUILTIN_ROUTING_TABLE_IDS: readonly number[] = [253, RT_TABLE_MAIN, 255];
/**
 * The value in the header's 8-bit table field when the real routing table ID is above 255. The real
 * ID is then in the RTA_TABLE attribute.
 */
const RT_TABLE_COMPAT = 252;
/** Treats the gateway as directly reachable, even if no route covers it. */
const RTNH_F_ONLINK = 4;
const RTM_F_CLONED = 0x200;
const FRA = {
  destination: 1,
  source: 2,
  inputName: 3,
  goto: 4,
  priority: 6,
  maxIgnoredPrefix: 14,
  mark: 10,
  table: 15,
  markMask: 16,
  protocol: 21,
  sourcePorts: 23,
  destinationPorts: 24,
} as const;
/** FRA_TUN_ID, FRA_OIFNAME, FRA_L3MDEV, FRA_UID_RANGE, FRA_IP_PROTO, FRA_DSCP and FRA_FLOWLABEL. */
const OTHER_SELECTORS = [12, 17, 19, 20, 22, 25, 26];
const FR_ACT = { lookup: 1, goto: 2, nop: 3, unreachable: 7 } as const;
const FIB_RULE_INVERT = 2;
const RTPROT_BOOT = 3;
export const RT_SCOPE_UNIVERSE = 0;
const RT_SCOPE_LINK = 253;
const RTN_UNICAST = 1;
const RTN_UNREACHABLE = 7;
const RTN_THROW = 9;
/** Size of `struct rtmsg` and of `struct fib_rule_hdr`. */
const ROUTE_BODY_BYTES = 12;
/** Size of `struct rtnexthop`. */
const NEXT_HOP_BYTES = 8;

export interface KernelRouteEntry {
  readonly destination: Cidr;
  /** The output interface index, or 0 for an unreachable route. */
  readonly interfaceIndex: number;
  /** The next hop, or null for a directly connected route. */
  readonly gateway: Ip | null;
  /** The source address for new connections, as in `ip route add … src ADDRESS`. */
  readonly source?: Ip | undefined;
  /** Whether a matching lookup continues with the next rule. `interfaceIndex` is then 0. */
  readonly isThrow?: boolean;
}

/** An inclusive range of port numbers. */
export interface PortRange {
  readonly first: number;
  readonly last: number;
}

/** A policy routing rule, as in `ip rule`. Rules with lower priority values are evaluated first. */
export interface RoutingRule {
  readonly priority: number;
  /**
   * The source prefix. 0.0.0.0/0 and ::/0 match any source, and 0.0.0.0/32 matches new connections
   * that have no source address yet.
   */
  readonly source: Cidr;
  /** The destination prefix, in the same family as `source`. */
  readonly destination: Cidr;
  /** Whether the rule matches only locally generated packets (`iif lo`). */
  readonly isLocalOrigin: boolean;
  readonly table: number;
  /**
   * The rule's `suppress_prefixlength` option. The rule ignores routes whose prefix length is less
   * than or equal to this value. If the value is null, no routes are ignored.
   */
  readonly suppressPrefixLength: number | null;
  /** The source ports to match. If omitted, any port matches. */
  readonly sourcePorts?: PortRange;
  readonly destinationPorts?: PortRange;
  /** The value that the packet mark must have in the bits of `mask` (`fwmark VALUE/MASK`). */
  readonly mark?: { readonly value: number; readonly mask: number };
  /** The name of the interface on which the packets arrive (`iif NAME`), unless that is `lo`. */
  readonly inputInterface?: string;
  /** Whether a listed rule has a selector without a field here, such as `uidrange` or `oif`. */
  readonly hasOtherSelector?: true;
  /** Whether the rule applies to the packets that its selectors do not match (`not`). */
  readonly isInverted?: boolean;
  /**
   * What the rule does instead of looking up its table: continue at a priority, do nothing, or
   * refuse the packet as `unreachable`, `prohibit` and `blackhole` do.
   */
  readonly action?: { readonly goto: number } | 'nop' | 'refuse';
  /**
   * A number that identifies who created the rule, as in `ip rule add … protocol N`. It is 0 if
   * unspecified. Values of 5 and above can be chosen freely by programs.
   */
  readonly protocol: number;
}

/**
 * Returns whether a netlink message has the given address family. If `family` is undefined, both
 * IPv4 and IPv6 match. The check is needed because a kernel without IPv6 answers an IPv6 dump
 * request with the entries of all families.
 */
export const hasAddressFamily = (body: Buffer, family: Family | undefined): boolean =>
  family === undefined
    ? Object.values<number>(ADDRESS_FAMILIES).includes(body.readUInt8(0))
    : body.readUInt8(0) === ADDRESS_FAMILIES[family];

/** Builds a CIDR from an address attribute. The attribute is absent for a default route. */
const cidrOf = (family: Family, bytes: Buffer | undefined, prefixLength: number): Cidr => ({
  address: ipFromBytes(bytes ?? new Uint8Array(family === 4 ? 4 : 16)),
  prefixLength,
});

/**
 * Parses a route message into one route per next hop. Returns an empty list if it belongs to
 * another family or table, or is only a cached path MTU or redirect, which cannot be deleted.
 */
export function parseRoutes(body: Buffer, family: Family, table: number): KernelRouteEntry[] {
  if (!hasAddressFamily(body, family)) return [];
  if ((body.readUInt32LE(8) & RTM_F_CLONED) !== 0) return [];
  // Check the table ID in the header before parsing any attributes. This is a cheap way to skip the
  // routes of the `local` table, which is often large.
  if (body.readUInt8(4) !== (table > 255 ? RT_TABLE_COMPAT : table)) return [];
  const attributes = parseNetlinkAttributes(body.subarray(ROUTE_BODY_BYTES));
  if (attributes.get(RTA_TABLE)?.readUInt32LE(0) !== table) return [];
  const destination = cidrOf(family, attributes.get(RTA_DST), body.readUInt8(1));
  const source = attributes.get(RTA_PREFSRC);
  const by = (interfaceIndex: number, gateway?: Buffer): KernelRouteEntry => ({
    destination,
    interfaceIndex,
    gateway: gateway === undefined ? null : ipFromBytes(gateway),
    ...(source && { source: ipFromBytes(source) }),
  });
  // For IPv6, the kernel reports the loopback interface as the device of these two route types.
  if (body.readUInt8(7) === RTN_UNREACHABLE) return [by(0)];
  if (body.readUInt8(7) === RTN_THROW) return [{ ...by(0), isThrow: true }];
  let nextHops = attributes.get(RTA_MULTIPATH);
  if (nextHops === undefined) {
    return [by(attributes.get(RTA_OIF)?.readUInt32LE(0) ?? 0, attributes.get(RTA_GATEWAY))];
  }
  const routes: KernelRouteEntry[] = [];
  // Each next hop is a length-prefixed `struct rtnexthop` followed by its attributes.
  while (nextHops.length >= NEXT_HOP_BYTES) {
    const length = Math.max(nextHops.readUInt16LE(0), NEXT_HOP_BYTES);
    const gateway = parseNetlinkAttributes(nextHops.subarray(NEXT_HOP_BYTES, length)).get(
      RTA_GATEWAY,
    );
    routes.push(by(nextHops.readInt32LE(4), gateway));
    nextHops = nextHops.subarray(length);
  }
  return routes;
}

/** Returns the ID of the table of a route message. */
export const parseRouteTable = (body: Buffer): number =>
  parseNetlinkAttributes(body.subarray(ROUTE_BODY_BYTES)).get(RTA_TABLE)?.readUInt32LE(0) ??
  body.readUInt8(4);

/**
 * Builds a request for the routes of one table. The kernel filters only a strict dump.
 * @param interfaceIndex The output interface of the routes, or 0 for all of them.
 */
export function buildRouteDumpRequest(
  type: number,
  flags: number,
  family: Family,
  table: number,
  interfaceIndex: number,
): NetlinkWriter {
  const request = new NetlinkWriter(type, flags)
    .u8(ADDRESS_FAMILIES[family], 0, 0, 0, 0, 0, 0, 0)
    .u32(0)
    .attributeU32(RTA_TABLE, table);
  return interfaceIndex === 0 ? request : request.attributeU32(RTA_OIF, interfaceIndex);
}

/** Parses a routing rule. Returns null if it belongs to another family. */
export function parseRoutingRule(body: Buffer, family: Family): RoutingRule | null {
  if (!hasAddressFamily(body, family)) return null;
  const attributes = parseNetlinkAttributes(body.subarray(ROUTE_BODY_BYTES));
  const suppressPrefixLength = attributes.get(FRA.maxIgnoredPrefix)?.readInt32LE(0) ?? -1;
  const number = (type: number): number => attributes.get(type)?.readUInt32LE(0) ?? 0;
  const inputName = parseStringAttribute(attributes.get(FRA.inputName));
  const mark = { value: number(FRA.mark), mask: number(FRA.markMask) };
  const hasTos = body.readUInt8(3) !== 0;
  const hasOtherSelector = hasTos || OTHER_SELECTORS.some((type) => attributes.has(type));
  return {
    priority: number(FRA.priority),
    source: cidrOf(family, attributes.get(FRA.source), body.readUInt8(2)),
    destination: cidrOf(family, attributes.get(FRA.destination), body.readUInt8(1)),
    isLocalOrigin: inputName === 'lo',
    table: attributes.get(FRA.table)?.readUInt32LE(0) ?? body.readUInt8(4),
    suppressPrefixLength: suppressPrefixLength < 0 ? null : suppressPrefixLength,
    protocol: attributes.get(FRA.protocol)?.readUInt8(0) ?? 0,
    ...portsOf('sourcePorts', attributes.get(FRA.sourcePorts)),
    ...portsOf('destinationPorts', attributes.get(FRA.destinationPorts)),
    ...(mark.mask !== 0 && { mark }),
    ...(inputName !== '' && inputName !== 'lo' && { inputInterface: inputName }),
    ...(hasOtherSelector && { hasOtherSelector }),
    ...((body.readUInt32LE(8) & FIB_RULE_INVERT) !== 0 && { isInverted: true }),
    ...parseAction(body.readUInt8(7), number(FRA.goto)),
  };
}

function parseAction(code: number, target: number): Pick<RoutingRule, 'action'> {
  if (code === FR_ACT.lookup) return {};
  if (code === FR_ACT.goto) return { action: { goto: target } };
  return { action: code === FR_ACT.nop ? 'nop' : 'refuse' };
}

function encodeAction({ action }: RoutingRule): number {
  if (action === undefined) return FR_ACT.lookup;
  if (typeof action === 'object') return FR_ACT.goto;
  return action === 'nop' ? FR_ACT.nop : FR_ACT.unreachable;
}

/** Parses a `struct fib_rule_port_range`. */
const portsOf = (name: 'sourcePorts' | 'destinationPorts', bytes?: Buffer) =>
  bytes && { [name]: { first: bytes.readUInt16LE(0), last: bytes.readUInt16LE(2) } };

/** The transport header and mark of an outgoing packet, which policy routing rules can match. */
export interface RouteLookupPorts {
  readonly protocol: 'tcp' | 'udp';
  readonly fromPort: number;
  readonly toPort: number;
  readonly mark?: number;
}

/** Builds a request that looks up the route to an address, like `ip route get`. */
export function buildRouteLookupRequest(
  type: number,
  flags: number,
  address: Ip,
  ports?: RouteLookupPorts,
): NetlinkWriter {
  const request = new NetlinkWriter(type, flags)
    .u8(ADDRESS_FAMILIES[ipFamily(address)], getAddressBitLength(address), 0, 0, 0, 0, 0, 0)
    .u32(0)
    .attribute(RTA_DST, ipBytes(address));
  if (ports === undefined) return request;
  if (ports.mark !== undefined) request.attributeU32(RTA_MARK, ports.mark);
  const bigEndian = (port: number): Uint8Array => Uint8Array.of(port >> 8, port & 0xff);
  return request
    .attributeU8(RTA_IP_PROTO, ports.protocol === 'tcp' ? 6 : 17)
    .attribute(RTA_SPORT, bigEndian(ports.fromPort))
    .attribute(RTA_DPORT, bigEndian(ports.toPort));
}

/** Returns the output interface index of a route message, or 0 if it has none. */
export const parseOutputInterface = (body: Buffer): number =>
  parseNetlinkAttributes(body.subarray(ROUTE_BODY_BYTES)).get(RTA_OIF)?.readUInt32LE(0) ?? 0;

export function buildRouteRequest(
  type: number,
  flags: number,
  route: KernelRouteEntry,
  table: number,
): NetlinkWriter {
  const { destination, gateway, interfaceIndex } = route;
  const { address, prefixLength } = destination;
  const scope = gateway === null && interfaceIndex !== 0 ? RT_SCOPE_LINK : RT_SCOPE_UNIVERSE;
  const kindWithoutDevice = route.isThrow === true ? RTN_THROW : RTN_UNREACHABLE;
  const kind = interfaceIndex === 0 ? kindWithoutDevice : RTN_UNICAST;
  const writer = new NetlinkWriter(type, flags)
    .u8(ADDRESS_FAMILIES[ipFamily(address)], prefixLength, 0, 0, 0, RTPROT_BOOT, scope, kind)
    // Set the `onlink` flag for a gateway route in any table other than `main`. Such tables have no
    // connected route that covers the gateway, so the kernel could otherwise reject the route.
    .u32(gateway !== null && table !== RT_TABLE_MAIN ? RTNH_F_ONLINK : 0)
    .attributeU32(RTA_TABLE, table);
  if (prefixLength > 0) writer.attribute(RTA_DST, ipBytes(address));
  if (gateway !== null) writer.attribute(RTA_GATEWAY, ipBytes(gateway));
  if (route.source !== undefined) writer.attribute(RTA_PREFSRC, ipBytes(route.source));
  return interfaceIndex === 0 ? writer : writer.attributeU32(RTA_OIF, interfaceIndex);
}

/** Builds a routing rule request, which starts with a `struct fib_rule_hdr`. */
export function buildRoutingRuleRequest(
  type: number,
  flags: number,
  rule: RoutingRule,
): NetlinkWriter {
  const { source, destination } = rule;
  const writer = new NetlinkWriter(type, flags)
    .u8(
      ADDRESS_FAMILIES[ipFamily(source.address)],
      destination.prefixLength,
      source.prefixLength,
      0,
    )
    .u8(0, 0, 0, encodeAction(rule))
    .u32(rule.isInverted ? FIB_RULE_INVERT : 0);
  if (destination.prefixLength > 0) writer.attribute(FRA.destination, ipBytes(destination.address));
  if (source.prefixLength > 0) writer.attribute(FRA.source, ipBytes(source.address));
  if (rule.mark !== undefined)
    writer.attributeU32(FRA.mark, rule.mark.value).attributeU32(FRA.markMask, rule.mark.mask);
  if (typeof rule.action === 'object') writer.attributeU32(FRA.goto, rule.action.goto);
  if (rule.inputInterface !== undefined) writer.attributeText(FRA.inputName, rule.inputInterface);
  if (rule.isLocalOrigin) writer.attributeText(FRA.inputName, 'lo');
  if (rule.suppressPrefixLength !== null)
    writer.attributeU32(FRA.maxIgnoredPrefix, rule.suppressPrefixLength);
  for (const name of ['sourcePorts', 'destinationPorts'] as const) {
    const ports = rule[name];
    if (ports === undefined) continue;
    const { first, last } = ports;
    const range = Uint8Array.of(first & 0xff, first >> 8, last & 0xff, last >> 8);
    writer.attribute(FRA[name], range);
  }
  writer.attributeU8(FRA.protocol, rule.protocol);
  return writer.attributeU32(FRA.priority, rule.priority).attributeU32(FRA.table, rule.table);
}
