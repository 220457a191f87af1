/**
 * Routes, and the rules by which packets find their table, as netlink messages.
 * Source: rtnetlink(7), linux/rtnetlink.h, linux/fib_rules.h.
 */
import {
  bitsOf,
  type Cidr,
  type Family,
  familyOf,
  type Ip,
  ipBytes,
  ipFromBytes,
} from '../../core/ip.js';
import { NetlinkWriter, parseAttributes, textOf } from './netlink-message.js';

/** Numbers of the families. */
export const AF_OF = { 4: 2, 6: 10 } as const;
const RTA_DST = 1;
const RTA_OIF = 4;
const RTA_GATEWAY = 5;
const RTA_MULTIPATH = 9;
const RTA_TABLE = 15;
export const RT_TABLE_MAIN = 254;
/** All that a host has without any setting: default, main, local. */
export const KERNEL_TABLES: readonly number[] = [253, RT_TABLE_MAIN, 255];
/** Stands for tables whose number has more than eight bits. */
const RT_TABLE_COMPAT = 252;
/** The gateway is on the link, whatever routes say. */
const RTNH_F_ONLINK = 4;
const FRA = {
  destination: 1,
  source: 2,
  inputName: 3,
  priority: 6,
  maxIgnoredPrefix: 14,
  table: 15,
  protocol: 21,
  sourcePorts: 23,
  destinationPorts: 24,
} as const;
const FR_ACT_TO_TBL = 1;
const RTPROT_BOOT = 3;
export const RT_SCOPE_UNIVERSE = 0;
const RT_SCOPE_LINK = 253;
const RTN_UNICAST = 1;
const RTN_UNREACHABLE = 7;
/** `struct rtmsg`, `struct fib_rule_hdr` */
const ROUTE_BODY_BYTES = 12;
/** `struct rtnexthop` */
const NEXT_HOP_BYTES = 8;

export interface Route {
  readonly destination: Cidr;
  /** Index of the interface; 0 for routes that lead nowhere. */
  readonly device: number;
  /** Next hop of the same family; null: directly on the interface. */
  readonly gateway: Ip | null;
}

/** Both included. */
export interface PortRange {
  readonly first: number;
  readonly last: number;
}

/** Which packets follow which table of routes. The lowest priority comes first. */
export interface RoutingRule {
  readonly priority: number;
  /** 0.0.0.0/0 and ::/0: any. 0.0.0.0/32: none yet, as of a new connection. */
  readonly source: Cidr;
  /** Of the same family. */
  readonly destination: Cidr;
  /** Only what this host sends itself. */
  readonly isOwn: boolean;
  readonly table: number;
  /** Only routes with longer prefixes count; null: all. */
  readonly longerThan: number | null;
  /** Of TCP, UDP and the like; absent: any. */
  readonly sourcePorts?: PortRange;
  readonly destinationPorts?: PortRange;
  /** Who has made it: 0 unknown, 3 `ip rule`, from 5 on one program each. */
  readonly protocol: number;
}

/** A host without IPv6 answers a question for its addresses, routes or rules with all it has. */
export const isOf = (body: Buffer, family: Family | undefined): boolean =>
  family === undefined
    ? Object.values<number>(AF_OF).includes(body.readUInt8(0))
    : body.readUInt8(0) === AF_OF[family];

/** @param bytes undefined for networks that contain everything. */
const cidrOf = (family: Family, bytes: Buffer | undefined, prefixLength: number): Cidr => ({
  address: ipFromBytes(bytes ?? new Uint8Array(family === 4 ? 4 : 16)),
  prefixLength,
});

/** @returns one for each of its ways; none if it is of another family or table. */
export function parseRoutes(body: Buffer, family: Family, table: number): Route[] {
  if (!isOf(body, family)) return [];
  // Most hosts have one large table, that of their own addresses and broadcasts.
  if (body.readUInt8(4) !== (table > 255 ? RT_TABLE_COMPAT : table)) return [];
  const attributes = parseAttributes(body.subarray(ROUTE_BODY_BYTES));
  if (attributes.get(RTA_TABLE)?.readUInt32LE(0) !== table) return [];
  const destination = cidrOf(family, attributes.get(RTA_DST), body.readUInt8(1));
  const by = (device: number, gateway?: Buffer): Route => ({
    destination,
    device,
    gateway: gateway === undefined ? null : ipFromBytes(gateway),
  });
  let ways = attributes.get(RTA_MULTIPATH);
  if (ways === undefined) {
    return [by(attributes.get(RTA_OIF)?.readUInt32LE(0) ?? 0, attributes.get(RTA_GATEWAY))];
  }
  const routes: Route[] = [];
  // Each is a `struct rtnexthop`, with its length in front, and attributes.
  while (ways.length >= NEXT_HOP_BYTES) {
    const length = Math.max(ways.readUInt16LE(0), NEXT_HOP_BYTES);
    const gateway = parseAttributes(ways.subarray(NEXT_HOP_BYTES, length)).get(RTA_GATEWAY);
    routes.push(by(ways.readInt32LE(4), gateway));
    ways = ways.subarray(length);
  }
  return routes;
}

/** @returns null: of another family, or it leads to no table. */
export function parseRule(body: Buffer, family: Family): RoutingRule | null {
  if (!isOf(body, family) || body.readUInt8(7) !== FR_ACT_TO_TBL) return null;
  const attributes = parseAttributes(body.subarray(ROUTE_BODY_BYTES));
  const longerThan = attributes.get(FRA.maxIgnoredPrefix)?.readInt32LE(0) ?? -1;
  return {
    priority: attributes.get(FRA.priority)?.readUInt32LE(0) ?? 0,
    source: cidrOf(family, attributes.get(FRA.source), body.readUInt8(2)),
    destination: cidrOf(family, attributes.get(FRA.destination), body.readUInt8(1)),
    isOwn: textOf(attributes.get(FRA.inputName)) === 'lo',
    table: attributes.get(FRA.table)?.readUInt32LE(0) ?? body.readUInt8(4),
    longerThan: longerThan < 0 ? null : longerThan,
    protocol: attributes.get(FRA.protocol)?.readUInt8(0) ?? 0,
    ...portsOf('sourcePorts', attributes.get(FRA.sourcePorts)),
    ...portsOf('destinationPorts', attributes.get(FRA.destinationPorts)),
  };
}

/** `struct fib_rule_port_range` */
const portsOf = <Name extends string>(
  name: Name,
  bytes?: Buffer,
): { [name in Name]?: PortRange } =>
  bytes === undefined
    ? {}
    : ({ [name]: { first: bytes.readUInt16LE(0), last: bytes.readUInt16LE(2) } } as {
        [name in Name]: PortRange;
      });

/** Asks for the route that packets to the address take. */
export const routeQuestion = (type: number, flags: number, address: Ip): NetlinkWriter =>
  new NetlinkWriter(type, flags)
    .u8(AF_OF[familyOf(address)], bitsOf(address), 0, 0, 0, 0, 0, 0)
    .u32(0)
    .attribute(RTA_DST, ipBytes(address));

/** @returns index of the interface over which a route leads; 0: none. */
export const deviceOf = (body: Buffer): number =>
  parseAttributes(body.subarray(ROUTE_BODY_BYTES)).get(RTA_OIF)?.readUInt32LE(0) ?? 0;

export function routeWriter(
  type: number,
  flags: number,
  route: Route,
  table: number,
): NetlinkWriter {
  const { destination, gateway, device } = route;
  const { address, prefixLength } = destination;
  const scope = gateway === null && device !== 0 ? RT_SCOPE_LINK : RT_SCOPE_UNIVERSE;
  const kind = device === 0 ? RTN_UNREACHABLE : RTN_UNICAST;
  const writer = new NetlinkWriter(type, flags)
    .u8(AF_OF[familyOf(address)], prefixLength, 0, 0, 0, RTPROT_BOOT, scope, kind)
    // Other tables lack the routes by which the kernel would know that.
    .u32(gateway !== null && table !== RT_TABLE_MAIN ? RTNH_F_ONLINK : 0)
    .attributeU32(RTA_TABLE, table);
  if (prefixLength > 0) writer.attribute(RTA_DST, ipBytes(address));
  if (gateway !== null) writer.attribute(RTA_GATEWAY, ipBytes(gateway));
  return device === 0 ? writer : writer.attributeU32(RTA_OIF, device);
}

/** `struct fib_rule_hdr` */
export function ruleWriter(type: number, flags: number, rule: RoutingRule): NetlinkWriter {
  const { source, destination } = rule;
  const writer = new NetlinkWriter(type, flags)
    .u8(AF_OF[familyOf(source.address)], destination.prefixLength, source.prefixLength, 0)
    .u8(0, 0, 0, FR_ACT_TO_TBL)
    .u32(0);
  if (destination.prefixLength > 0) writer.attribute(FRA.destination, ipBytes(destination.address));
  if (source.prefixLength > 0) writer.attribute(FRA.source, ipBytes(source.address));
  if (rule.isOwn) writer.attributeText(FRA.inputName, 'lo');
  if (rule.longerThan !== null) writer.attributeU32(FRA.maxIgnoredPrefix, rule.longerThan);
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
