/**
 * Receives the changes to interfaces, addresses, routes, routing rules and forwarding settings for
 * host-monitor.ts. Source: rtnetlink(7).
 */

import { ipFromBytes, isLinkLocal } from '../../core/ip.ts';
import { AF_INET6 } from '../socket-options.ts';
import { NETLINK_ROUTE } from './netlink.ts';
import { NetlinkEventSocket } from './netlink-event-socket.ts';
import {
  parseNetlinkAttributes,
  parseNetlinkMessages,
  parseStringAttribute,
} from './netlink-message.ts';
import { type KernelRouteEntry, parseRoutes, parseRouteTable } from './route-messages.ts';

const RTNLGRP = {
  link: 1,
  ipv4Address: 5,
  ipv4Route: 7,
  ipv4Rule: 8,
  ipv6Address: 9,
  ipv6Route: 11,
  ipv6Rule: 19,
  ipv4Netconf: 24,
  ipv6Netconf: 25,
} as const;
const RTM_NEWLINK = 16;
const RTM_DELLINK = 17;
const RTM_NEWADDR = 20;
const RTM_DELADDR = 21;
const RTM_ROUTES = [24, 25];
const RTM_RULES = [32, 33];
const RTM_NETCONFS = [80, 81];
const NETCONF_BODY_BYTES = 4;
const ADDRESS_BODY_BYTES = 8;
const IFA_CACHEINFO = 6;
const RT_SCOPE_UNIVERSE = 0;
/** Size of `struct rtmsg`. */
const ROUTE_BODY_BYTES = 12;
const RTA_DST = 1;
/** The routing table for the host's own addresses and multicast routes. */
const RT_TABLE_LOCAL = 255;
const LINK_BODY_BYTES = 16;
const IFLA_MASTER = 10;
const IFLA_LINKINFO = 18;
const IFLA_INFO_KIND = 1;
const IFLA_EVENT = 44;
const IFLA_EVENT_FEATURES = 2;
const IFF_UP = 1;
/**
 * The most datagrams that are parsed in one call. A routing daemon can cause thousands of events in
 * a burst, and the rest are then reported as lost.
 */
const MAX_DATAGRAMS = 1_000;

/** One next hop of a route that has been added or deleted. */
export interface RouteChange {
  readonly table: number;
  readonly route: KernelRouteEntry;
}

export interface RouteEvent {
  /** A routing rule counts as a route. */
  readonly subject: 'link' | 'address' | 'route' | 'sysctl';
  /** The interface of a `link` event. */
  readonly linkIndex: number;
  readonly affectsPaths: boolean;
  /** The next hops of a route. Other events have none. */
  readonly routes: readonly RouteChange[];
}

export class RouteEvents {
  /** It is opened in the calling thread's network namespace. */
  readonly socket = NetlinkEventSocket.open(Object.values(RTNLGRP), NETLINK_ROUTE);

  /** Returns the pending events without blocking, or null if any were lost. */
  read(): readonly RouteEvent[] | null {
    let events: RouteEvent[] | null = [];
    for (let count = 0; ; count++) {
      const received = this.socket.receive();
      if (received === 'nothing') return events;
      if (received === 'lost' || count >= MAX_DATAGRAMS) events = null;
      else events?.push(...parseNetlinkMessages(Buffer.from(received)).flatMap(toEvent));
    }
  }
}

function toEvent(message: { readonly type: number; readonly body: Buffer }): RouteEvent | [] {
  const { type, body } = message;
  if (RTM_NETCONFS.includes(type)) {
    // A change has the interface's index and one setting. A new interface has all of them, and a
    // deleted one none. Source: `inet_netconf_fill_devconf` in net/ipv4/devinet.c.
    const isChange = parseNetlinkAttributes(body.subarray(NETCONF_BODY_BYTES)).size === 2;
    return isChange ? { subject: 'sysctl', linkIndex: 0, affectsPaths: false, routes: [] } : [];
  }
  const affectsPaths = isRelevant(message);
  if (type === RTM_NEWLINK || type === RTM_DELLINK)
    return { subject: 'link', linkIndex: body.readUInt32LE(4), affectsPaths, routes: [] };
  const isAddress = type === RTM_NEWADDR || type === RTM_DELADDR;
  const routes = RTM_ROUTES.includes(type) ? parseRouteChanges(body) : [];
  return { subject: isAddress ? 'address' : 'route', linkIndex: 0, affectsPaths, routes };
}

function parseRouteChanges(body: Buffer): RouteChange[] {
  const table = parseRouteTable(body);
  const family = body.readUInt8(0) === AF_INET6 ? 6 : 4;
  return parseRoutes(body, family, table).map((route) => ({ table, route }));
}

/**
 * Returns whether a netlink event could affect how this host reaches its peers. Link events for
 * bridge ports are ignored, because they occur whenever a container starts or stops. Link events
 * for veth devices that are down are also ignored, because such devices usually belong to a
 * container that is being created or deleted.
 */
function isRelevant({ type, body }: { readonly type: number; readonly body: Buffer }): boolean {
  if (RTM_RULES.includes(type)) return true;
  if (body.readUInt8(0) === AF_INET6) {
    return type === RTM_NEWADDR || type === RTM_DELADDR
      ? isGlobalAddressChange(type, body)
      : isRelevantRoute(body);
  }
  if (type !== RTM_NEWLINK && type !== RTM_DELLINK) return true;
  const attributes = parseNetlinkAttributes(body.subarray(LINK_BODY_BYTES));
  if (attributes.has(IFLA_MASTER)) return false;
  // Ignore feature change events. Newer kernels send one for a bridge whenever a port is added or
  // removed.
  if (attributes.get(IFLA_EVENT)?.readUInt32LE() === IFLA_EVENT_FEATURES) return false;
  const info = attributes.get(IFLA_LINKINFO);
  const kind = parseStringAttribute(parseNetlinkAttributes(info).get(IFLA_INFO_KIND));
  return kind !== 'veth' || (body.readUInt32LE(8) & IFF_UP) !== 0;
}

/**
 * Returns whether a global IPv6 address was added or removed. Link-local addresses are ignored,
 * because every new bridge port gets such an address.
 */
function isGlobalAddressChange(type: number, body: Buffer): boolean {
  if (body.readUInt8(3) !== RT_SCOPE_UNIVERSE) return false;
  const times = parseNetlinkAttributes(body.subarray(ADDRESS_BODY_BYTES)).get(IFA_CACHEINFO);
  if (type === RTM_DELADDR || times === undefined) return true;
  // The kernel also sends RTM_NEWADDR when an IPv6 router advertisement renews an address's
  // lifetime, which can happen every few seconds. Treat the address as new only if its update time
  // is within one second of its creation time. Both times are in hundredths of a second.
  const madeAt = times.readUInt32LE(8);
  const changedAt = times.readUInt32LE(12);
  return changedAt - madeAt < 100;
}

/**
 * Returns whether an IPv6 route event is relevant. Routes in the local table and link-local routes
 * are ignored.
 */
function isRelevantRoute(body: Buffer): boolean {
  if (body.readUInt8(4) === RT_TABLE_LOCAL) return false;
  const destination = parseNetlinkAttributes(body.subarray(ROUTE_BODY_BYTES)).get(RTA_DST);
  return destination === undefined || !isLinkLocal({ address: ipFromBytes(destination) });
}
