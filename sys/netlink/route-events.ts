/**
 * Tells that addresses, routes, rules or interfaces of the calling thread's network namespace have changed.
 * Source: rtnetlink(7).
 */

import { ipFromBytes, isLinkLocal } from '../../core/ip.js';
import { NetfilterSocket } from './netfilter-socket.js';
import { NETLINK_ROUTE } from './netlink.js';
import { parseAttributes, parseMessages, textOf } from './netlink-message.js';

const RTNLGRP = {
  link: 1,
  ipv4Address: 5,
  ipv4Route: 7,
  ipv4Rule: 8,
  ipv6Address: 9,
  ipv6Route: 11,
  ipv6Rule: 19,
} as const;
const RTM_NEWLINK = 16;
const RTM_DELLINK = 17;
const RTM_NEWADDR = 20;
const RTM_DELADDR = 21;
const RTM_RULES = [32, 33];
const AF_INET6 = 10;
const ADDRESS_BODY_BYTES = 8;
const IFA_CACHEINFO = 6;
const RT_SCOPE_UNIVERSE = 0;
/** `struct rtmsg` */
const ROUTE_BODY_BYTES = 12;
const RTA_DST = 1;
/** That of the host's own addresses, and of multicast. */
const RT_TABLE_LOCAL = 255;
const LINK_BODY_BYTES = 16;
const IFLA_MASTER = 10;
const IFLA_LINKINFO = 18;
const IFLA_INFO_KIND = 1;
const IFLA_EVENT = 44;
const IFLA_EVENT_FEATURES = 2;
const IFF_UP = 1;
/** A host with a routing daemon may get thousands at once; the rest waits for the next call. */
const MAX_DATAGRAMS = 1_000;

export class RouteEvents {
  readonly #socket: NetfilterSocket;

  /** @throws {SysError} */
  constructor() {
    this.#socket = NetfilterSocket.open(Object.values(RTNLGRP), NETLINK_ROUTE);
  }

  /** @returns whether anything has changed since the last call. Never blocks. @throws {SysError} */
  take(): boolean {
    let hasChanged = false;
    for (let count = 0; count < MAX_DATAGRAMS; count++) {
      const received = this.#socket.receive();
      if (received === 'nothing') break;
      hasChanged ||= received === 'lost' || parseMessages(Buffer.from(received)).some(matters);
    }
    return hasChanged;
  }

  close(): void {
    this.#socket.close();
  }
}

/**
 * Ports of bridges come and go with containers; packets of this host do not leave by them. When
 * they are made and when they go, they are on no bridge, but down.
 */
function matters({ type, body }: { readonly type: number; readonly body: Buffer }): boolean {
  if (RTM_RULES.includes(type)) return true;
  if (body.readUInt8(0) === AF_INET6) {
    return type === RTM_NEWADDR || type === RTM_DELADDR ? isNew(type, body) : isRoute(body);
  }
  if (type !== RTM_NEWLINK && type !== RTM_DELLINK) return true;
  const attributes = parseAttributes(body.subarray(LINK_BODY_BYTES));
  if (attributes.has(IFLA_MASTER)) return false;
  // Newer kernels say so of a bridge whenever a port comes or goes.
  if (attributes.get(IFLA_EVENT)?.readUInt32LE() === IFLA_EVENT_FEATURES) return false;
  const info = attributes.get(IFLA_LINKINFO);
  const kind = info === undefined ? '' : textOf(parseAttributes(info).get(IFLA_INFO_KIND));
  return kind !== 'veth' || (body.readUInt32LE(8) & IFF_UP) !== 0;
}

/** Each interface gets a link-local address, also the ports of bridges. */
function isNew(type: number, body: Buffer): boolean {
  if (body.readUInt8(3) !== RT_SCOPE_UNIVERSE) return false;
  const times = parseAttributes(body.subarray(ADDRESS_BODY_BYTES)).get(IFA_CACHEINFO);
  if (type === RTM_DELADDR || times === undefined) return true;
  // In hundredths of a second. Routers prolong addresses all the time, some every few seconds.
  const [madeAt, changedAt] = [times.readUInt32LE(8), times.readUInt32LE(12)];
  return changedAt - madeAt < 100;
}

/** The same for their routes. */
function isRoute(body: Buffer): boolean {
  if (body.readUInt8(4) === RT_TABLE_LOCAL) return false;
  const destination = parseAttributes(body.subarray(ROUTE_BODY_BYTES)).get(RTA_DST);
  return destination === undefined || !isLinkLocal({ address: ipFromBytes(destination) });
}
