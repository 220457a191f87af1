/**
 * Manages interfaces, addresses and routes by netlink, without starting a process for each step.
 * Source: rtnetlink(7), linux/if_link.h, linux/if_addr.h, linux/rtnetlink.h, linux/veth.h.
 */
import {
  type Cidr,
  type Family,
  familyOf,
  formatCidr,
  type Ip,
  ipBytes,
  ipFromBytes,
} from '../../core/ip.js';
import { NETLINK_ROUTE, Netlink } from './netlink.js';
import {
  type NetlinkMessage,
  NetlinkWriter,
  NLM_F_ACK,
  NLM_F_CREATE,
  NLM_F_DUMP,
  NLM_F_EXCL,
  NLM_F_REQUEST,
  parseAttributes,
  textOf,
} from './netlink-message.js';
import {
  AF_OF,
  deviceOf,
  isOf,
  parseRoutes,
  parseRule,
  type Route,
  type RoutingRule,
  RT_SCOPE_UNIVERSE,
  RT_TABLE_MAIN,
  routeQuestion,
  routeWriter,
  ruleWriter,
} from './route-messages.js';

const RTM_NEWLINK = 16;
const RTM_DELLINK = 17;
const RTM_GETLINK = 18;
const RTM_SETLINK = 19;
const RTM_NEWADDR = 20;
const RTM_DELADDR = 21;
const RTM_GETADDR = 22;
const RTM_NEWROUTE = 24;
const RTM_DELROUTE = 25;
const RTM_GETROUTE = 26;
const RTM_NEWRULE = 32;
const RTM_DELRULE = 33;
const RTM_GETRULE = 34;
const AF_UNSPEC = 0;
const AF_BRIDGE = 7;
const IFF_UP = 1;
const IFF_RUNNING = 0x40;
const IFF_LOWER_UP = 0x10000;
const IFLA = {
  address: 1,
  name: 3,
  mtu: 4,
  link: 5,
  master: 10,
  protocolInfo: 12,
  linkInfo: 18,
  alias: 20,
  statistics: 23,
  group: 27,
  netnsFd: 28,
  extendedMask: 29,
  linkNetnsId: 37,
} as const;
/** Leave out counters, half of what the kernel says about an interface. */
const RTEXT_FILTER_SKIP_STATS = 8;
const IFLA_INFO_KIND = 1;
const IFLA_INFO_DATA = 2;
const IFLA_INFO_SLAVE_DATA = 5;
const VETH_INFO_PEER = 1;
const IFLA_BRIDGE_PORT = { mode: 4, multicastRouter: 25 } as const;
/** Of a port: it gets all groups, whatever it reports. */
const PERMANENT_ROUTER = 2;
const IFLA_BRIDGE = {
  spanningTree: 5,
  multicastSnooping: 23,
  multicastQuerier: 25,
  filterIpv4: 36,
  filterIpv6: 37,
  maxLearned: 49,
} as const;
const IFLA_VXLAN = { learning: 7, port: 15, collectMetadata: 25 } as const;
/** By the kind of tunnel. Source: linux/if_link.h, linux/if_tunnel.h. */
const REMOTE_ATTRIBUTES: Readonly<Record<string, readonly number[]>> = {
  vxlan: [2, 16],
  geneve: [2, 7],
  ipip: [3],
  sit: [3],
  ip6tnl: [3],
  gre: [7],
  gretap: [7],
  ip6gre: [7],
  ip6gretap: [7],
};
const IFA_ADDRESS = 1;
const IFA_LOCAL = 2;
const IFA_BROADCAST = 4;
/** Of an IPv6 address: usable at once, without a search for others that have it. */
const IFA_F_NODAD = 2;
const LINK_BODY_BYTES = 16;
const ADDRESS_BODY_BYTES = 8;
const CHANGE = NLM_F_REQUEST | NLM_F_ACK;
const CREATE = CHANGE | NLM_F_CREATE | NLM_F_EXCL;
const DUMP = NLM_F_REQUEST | NLM_F_DUMP;

export interface Link {
  readonly index: number;
  readonly name: string;
  readonly isUp: boolean;
  /** The lower layer is up. Of a TAP device: some process has it open. */
  readonly hasCarrier: boolean;
  /** The kernel has acted on the carrier, which it does later: only then a bridge forwards. */
  readonly isRunning: boolean;
  readonly mtu: number;
  /** `aa:bb:…`, empty for interfaces without one. */
  readonly mac: string;
  /** Index of the bridge, 0 for none. */
  readonly master: number;
  readonly alias: string;
  /** Number of its group. */
  readonly group: number;
  /** `veth`, `bridge`, …; empty for physical ones. */
  readonly kind: string;
  /** Index of the other end, in its namespace, or of the interface below; 0 for none. */
  readonly peerIndex: number;
  /** By which this namespace refers to that of the other end; null: the same namespace. */
  readonly peerNetnsId: number | null;
  /** Of the port of a bridge: frames may leave where they came from. */
  readonly hairpin: boolean;
  /** The same: multicast snooping leaves nothing out. */
  readonly getsAllGroups: boolean;
  /** UDP port of a VXLAN device, 0 for others. */
  readonly vxlanPort: number;
  /** Address of the far end of a tunnel; null for others, and where there are several. */
  readonly remote: Ip | null;
  /** Options of a bridge, null for others. */
  readonly bridge: BridgeOptions | null;
}

export interface BridgeOptions {
  readonly spanningTree: boolean;
  readonly multicastSnooping: boolean;
  /** It asks for groups by itself. */
  readonly multicastQuerier: boolean;
  /** Packets between its ports pass the packet filter, whatever sysctls say. */
  readonly filtersPackets: boolean;
}

/** An address of an interface. */
export interface InterfaceAddress extends Cidr {
  /** Index of the interface. */
  readonly device: number;
  /** Valid everywhere, as opposed to on this link or host only. */
  readonly isGlobal: boolean;
}

export interface VethPlan {
  readonly name: string;
  readonly peerName: string;
  /** Where the other end is to be. */
  readonly peerNetnsFd: number;
  /** Of the other end; null: the kernel's choice. */
  readonly peerMac: number | null;
  readonly mtu: number;
  /** Index of the bridge that gets the near end. */
  readonly master: number;
}

export interface BridgePlan {
  readonly name: string;
  /** `aa:bb:…` */
  readonly mac: string;
  readonly mtu: number;
}

export interface VxlanPlan {
  readonly name: string;
  /** UDP, its own and that of all it sends to. */
  readonly port: number;
  readonly mtu: number;
}

/** The interfaces of one network namespace. All methods throw `SysError`. */
export class RouteNetlink {
  readonly #socket = new Netlink(NETLINK_ROUTE);

  close(): void {
    this.#socket.close();
  }

  /** @param which name or index. @throws {SysError} `ENODEV` */
  link(which: string | number): Link {
    const writer = linkWriter(RTM_GETLINK, CHANGE, typeof which === 'number' ? which : 0);
    if (typeof which === 'string') writer.attributeText(IFLA.name, which);
    const [answer] = this.#socket.request(writer, `interface ${which}`);
    return parseLink(answer as NetlinkMessage);
  }

  links(): Link[] {
    return this.#dumpLinks(RTEXT_FILTER_SKIP_STATS).map(parseLink);
  }

  #dumpLinks(filter: number): NetlinkMessage[] {
    return this.#socket.dump(
      () => linkWriter(RTM_GETLINK, DUMP, 0).attributeU32(IFLA.extendedMask, filter),
      'list of interfaces',
    );
  }

  /** What each interface has received, by its name. */
  received(): ReadonlyMap<string, { readonly frames: number; readonly bytes: number }> {
    const all = this.#dumpLinks(0).flatMap(({ body }) => {
      const attributes = parseAttributes(body.subarray(LINK_BODY_BYTES));
      const counts = attributes.get(IFLA.statistics);
      if (counts === undefined) return [];
      // Frames received, frames sent, bytes received.
      const frames = Number(counts.readBigUInt64LE(0));
      const bytes = Number(counts.readBigUInt64LE(16));
      return [[textOf(attributes.get(IFLA.name)), { frames, bytes }] as const];
    });
    return new Map(all);
  }

  /** Without spanning tree and multicast snooping. @throws {SysError} `EEXIST` */
  addBridge({ name, mac, mtu }: BridgePlan): void {
    const writer = linkWriter(RTM_NEWLINK, CREATE, 0)
      .attributeText(IFLA.name, name)
      .attribute(IFLA.address, bytesOf(mac))
      .attributeU32(IFLA.mtu, mtu)
      .nest(IFLA.linkInfo, (info) =>
        info
          .attributeText(IFLA_INFO_KIND, 'bridge')
          .nest(IFLA_INFO_DATA, (data) =>
            data
              .attributeU32(IFLA_BRIDGE.spanningTree, 0)
              .attributeU8(IFLA_BRIDGE.multicastSnooping, 0),
          ),
      );
    this.#socket.request(writer, `add bridge ${name}`);
  }

  /** Both ends at once, the far one in its namespace. @throws {SysError} `EEXIST` */
  addVeth(plan: VethPlan): void {
    const writer = linkWriter(RTM_NEWLINK, CREATE, 0)
      .attributeText(IFLA.name, plan.name)
      .attributeU32(IFLA.mtu, plan.mtu)
      .attributeU32(IFLA.master, plan.master)
      .nest(IFLA.linkInfo, (info) =>
        info.attributeText(IFLA_INFO_KIND, 'veth').nest(IFLA_INFO_DATA, (data) =>
          data.nest(VETH_INFO_PEER, (peer) => {
            peer
              .bytes(new Uint8Array(LINK_BODY_BYTES))
              .attributeText(IFLA.name, plan.peerName)
              .attributeU32(IFLA.mtu, plan.mtu)
              .attributeU32(IFLA.netnsFd, plan.peerNetnsFd);
            if (plan.peerMac !== null) peer.attribute(IFLA.address, macBytes(plan.peerMac));
          }),
        ),
      );
    this.#socket.request(writer, `add ${plan.name} with ${plan.peerName}`);
  }

  /**
   * A VXLAN device whose peers and network ids come from eBPF programs, packet by packet
   * (`external` in ip-link(8)). There is one for each UDP port of a namespace.
   * @throws {SysError} `EEXIST`; `EOPNOTSUPP` where the kernel has no VXLAN
   */
  addVxlan({ name, port, mtu }: VxlanPlan): void {
    const networkOrder = Uint8Array.of(port >> 8, port & 0xff);
    const writer = linkWriter(RTM_NEWLINK, CREATE, 0)
      .attributeText(IFLA.name, name)
      .attributeU32(IFLA.mtu, mtu)
      .nest(IFLA.linkInfo, (info) =>
        info
          .attributeText(IFLA_INFO_KIND, 'vxlan')
          .nest(IFLA_INFO_DATA, (data) =>
            data
              .attribute(IFLA_VXLAN.port, networkOrder)
              .attributeU8(IFLA_VXLAN.learning, 0)
              .attributeU8(IFLA_VXLAN.collectMetadata, 1),
          ),
      );
    this.#socket.request(writer, `add VXLAN device ${name} on UDP port ${port}`);
  }

  deleteLink(index: number): void {
    this.#socket.request(linkWriter(RTM_DELLINK, CHANGE, index), 'delete interface');
  }

  setAlias(index: number, alias: string): void {
    const writer = linkWriter(RTM_SETLINK, CHANGE, index).attributeText(IFLA.alias, alias);
    this.#socket.request(writer, 'set alias');
  }

  /** @throws {SysError} `EINVAL` for one that the device can't have */
  setMtu(index: number, mtu: number): void {
    const writer = linkWriter(RTM_SETLINK, CHANGE, index).attributeU32(IFLA.mtu, mtu);
    this.#socket.request(writer, 'set MTU');
  }

  setUp(index: number): void {
    this.#socket.request(linkWriter(RTM_SETLINK, CHANGE, index, IFF_UP, IFF_UP), 'set up');
  }

  /** @param bridge index; 0: none. */
  setMaster(index: number, bridge: number): void {
    const writer = linkWriter(RTM_SETLINK, CHANGE, index).attributeU32(IFLA.master, bridge);
    this.#socket.request(writer, 'set bridge of port');
  }

  /** Whether a bridge sends frames back through the port they came from. */
  setHairpin(port: number, isOn: boolean): void {
    this.#setPort(port, (info) => info.attributeU8(IFLA_BRIDGE_PORT.mode, isOn ? 1 : 0));
  }

  /** Multicast snooping leaves nothing out for this port of a bridge. */
  giveAllGroups(port: number): void {
    this.#setPort(port, (info) =>
      info.attributeU8(IFLA_BRIDGE_PORT.multicastRouter, PERMANENT_ROUTER),
    );
  }

  #setPort(port: number, write: (info: NetlinkWriter) => void): void {
    const writer = new NetlinkWriter(RTM_SETLINK, CHANGE)
      .u8(AF_BRIDGE, 0)
      .u16(0)
      .u32(port)
      .u32(0)
      .u32(0)
      .nest(IFLA.protocolInfo, write);
    this.#socket.request(writer, 'set options of port');
  }

  /**
   * Makes packets between the ports of a bridge pass the packet filter, whatever the sysctls
   * `net.bridge.bridge-nf-call-…` say. It has no effect without the kernel module br_netfilter.
   */
  filterBridge(index: number, isOn = true): void {
    const { filterIpv4, filterIpv6 } = IFLA_BRIDGE;
    const on = Number(isOn);
    this.#setBridge(index, (data) => data.attributeU8(filterIpv4, on).attributeU8(filterIpv6, on));
  }

  /** Turns off what can cut ports off: spanning tree, and queries for groups by the bridge. */
  openBridge(index: number): void {
    const { spanningTree, multicastQuerier } = IFLA_BRIDGE;
    this.#setBridge(index, (data) =>
      data.attributeU32(spanningTree, 0).attributeU8(multicastQuerier, 0),
    );
  }

  /** Has a bridge send groups only to ports that have reported them, while it hears queries. */
  snoopMulticast(index: number): void {
    this.#setBridge(index, (data) => data.attributeU8(IFLA_BRIDGE.multicastSnooping, 1));
  }

  /** How many MAC addresses a bridge remembers. Kernels before 6.7 ignore it. */
  limitLearnedAddresses(index: number, limit: number): void {
    this.#setBridge(index, (data) => data.attributeU32(IFLA_BRIDGE.maxLearned, limit));
  }

  #setBridge(index: number, write: (data: NetlinkWriter) => NetlinkWriter): void {
    const writer = linkWriter(RTM_NEWLINK, CHANGE, index).nest(IFLA.linkInfo, (info) =>
      info.attributeText(IFLA_INFO_KIND, 'bridge').nest(IFLA_INFO_DATA, (data) => {
        write(data);
      }),
    );
    this.#socket.request(writer, 'set bridge options');
  }

  /**
   * Makes the kernel tell the neighbours of an interface all of its IPv4 addresses, by gratuitous
   * ARP: it does so when the hardware address is set, be it the same, if the setting `arp_notify`
   * of the interface is on. A packet socket would take milliseconds to close.
   * @throws {SysError} `ENODEV`
   */
  announce({ index, mac }: Link): void {
    this.setMac(index, mac);
  }

  /** @param mac `aa:bb:…` @throws {SysError} `EADDRNOTAVAIL` for one that no interface can have */
  setMac(index: number, mac: string): void {
    const writer = linkWriter(RTM_SETLINK, CHANGE, index).attribute(IFLA.address, bytesOf(mac));
    this.#socket.request(writer, 'set hardware address');
  }

  /** A number of the user's own for some interfaces. @throws {SysError} `ENODEV` */
  setGroup(index: number, group: number): void {
    const writer = linkWriter(RTM_SETLINK, CHANGE, index).attributeU32(IFLA.group, group);
    this.#socket.request(writer, 'set group');
  }

  /**
   * Deletes all interfaces of a group. This takes little longer than deleting one, as the kernel
   * waits only once until no processor uses them. This object must not be used meanwhile.
   * @throws {SysError} `ENODEV`: nothing is in the group
   */
  async deleteGroup(group: number): Promise<void> {
    const writer = linkWriter(RTM_DELLINK, CHANGE, 0).attributeU32(IFLA.group, group);
    await this.#socket.requestAside(writer, 'delete interfaces');
  }

  /**
   * An IPv6 address is valid at once: the caller knows that no other host has it.
   * @throws {SysError} `EEXIST`
   */
  addAddress(device: number, cidr: Cidr): void {
    const writer = addressWriter(RTM_NEWADDR, CREATE, device, cidr);
    const broadcast = broadcastOf(cidr);
    if (broadcast !== null) writer.attribute(IFA_BROADCAST, broadcast);
    this.#socket.request(writer, `add address ${formatCidr(cidr)}`);
  }

  /** @throws {SysError} `EADDRNOTAVAIL` if the interface does not have it with this prefix. */
  deleteAddress(device: number, cidr: Cidr): void {
    const writer = addressWriter(RTM_DELADDR, CHANGE, device, cidr);
    this.#socket.request(writer, `delete address ${formatCidr(cidr)}`);
  }

  /**
   * Of all interfaces, whether up or down, in the kernel's order.
   * @param family both unless given.
   */
  addresses(family?: Family): InterfaceAddress[] {
    const number = family === undefined ? AF_UNSPEC : AF_OF[family];
    const request = (): NetlinkWriter =>
      new NetlinkWriter(RTM_GETADDR, DUMP).u8(number, 0, 0, 0).u32(0);
    return this.#socket.dump(request, 'list of addresses').flatMap(({ body }) => {
      if (!isOf(body, family)) return [];
      const attributes = parseAttributes(body.subarray(ADDRESS_BODY_BYTES));
      // At an end of a tunnel, the other one is that of the far end.
      const bytes = attributes.get(IFA_LOCAL) ?? attributes.get(IFA_ADDRESS);
      if (bytes === undefined) return [];
      return [
        {
          device: body.readUInt32LE(4),
          address: ipFromBytes(bytes),
          prefixLength: body.readUInt8(1),
          isGlobal: body.readUInt8(3) === RT_SCOPE_UNIVERSE,
        },
      ];
    });
  }

  /** Routes of one table. */
  routes(family: Family, table = RT_TABLE_MAIN): Route[] {
    const request = (): NetlinkWriter =>
      new NetlinkWriter(RTM_GETROUTE, DUMP).u8(AF_OF[family], 0, 0, 0, 0, 0, 0, 0).u32(0);
    const messages = this.#socket.dump(request, 'list of routes');
    return messages.flatMap(({ body }) => parseRoutes(body, family, table));
  }

  /**
   * @returns index of the interface over which this host sends to the address, by all its tables
   *   and rules. @throws {SysError} `ENETUNREACH` and the like
   */
  deviceTo(address: Ip): number {
    const question = routeQuestion(RTM_GETROUTE, CHANGE, address);
    const [answer] = this.#socket.request(question, `find route to ${address}`);
    return deviceOf((answer as NetlinkMessage).body);
  }

  /** @throws {SysError} `EEXIST`; `ENETUNREACH` for a gateway that no route leads to. */
  addRoute(route: Route, table = RT_TABLE_MAIN): void {
    this.#socket.request(routeWriter(RTM_NEWROUTE, CREATE, route, table), 'add route');
  }

  /** @throws {SysError} `ESRCH` */
  deleteRoute(route: Route, table = RT_TABLE_MAIN): void {
    this.#socket.request(routeWriter(RTM_DELROUTE, CHANGE, route, table), 'delete route');
  }

  /** Those that lead to a table. */
  rules(family: Family): RoutingRule[] {
    const request = (): NetlinkWriter =>
      new NetlinkWriter(RTM_GETRULE, DUMP).u8(AF_OF[family], 0, 0, 0, 0, 0, 0, 0).u32(0);
    const messages = this.#socket.dump(request, 'list of rules');
    return messages.flatMap(({ body }) => parseRule(body, family) ?? []);
  }

  /** @throws {SysError} `EEXIST` */
  addRule(rule: RoutingRule): void {
    this.#socket.request(ruleWriter(RTM_NEWRULE, CREATE, rule), 'add rule');
  }

  /** @throws {SysError} `ENOENT` */
  deleteRule(rule: RoutingRule): void {
    this.#socket.request(ruleWriter(RTM_DELRULE, CHANGE, rule), 'delete rule');
  }
}

/** `struct ifinfomsg` */
function linkWriter(type: number, flags: number, index: number, up = 0, change = 0): NetlinkWriter {
  return new NetlinkWriter(type, flags).u8(0, 0).u16(0).u32(index).u32(up).u32(change);
}

/** `struct ifaddrmsg`, then the address, which is also that of the other end. */
function addressWriter(type: number, flags: number, device: number, cidr: Cidr): NetlinkWriter {
  const family = familyOf(cidr.address);
  const bytes = ipBytes(cidr.address);
  return new NetlinkWriter(type, flags)
    .u8(AF_OF[family], cidr.prefixLength, family === 6 ? IFA_F_NODAD : 0, 0)
    .u32(device)
    .attribute(IFA_LOCAL, bytes)
    .attribute(IFA_ADDRESS, bytes);
}

/** @returns null for IPv6, and for networks with a prefix of 31 or 32 bits, which have none. */
function broadcastOf({ address, prefixLength }: Cidr): Uint8Array | null {
  if (familyOf(address) === 6 || prefixLength > 30) return null;
  const bytes = ipBytes(address);
  for (const index of bytes.keys()) {
    bytes[index] =
      (bytes[index] ?? 0) | (0xff >> Math.min(8, Math.max(0, prefixLength - index * 8)));
  }
  return bytes;
}

const LINK_ATTRIBUTES: ReadonlySet<number> = new Set(Object.values(IFLA));
const PORT_ATTRIBUTES: ReadonlySet<number> = new Set(Object.values(IFLA_BRIDGE_PORT));

function parseLink({ body }: NetlinkMessage): Link {
  const attributes = parseAttributes(body.subarray(LINK_BODY_BYTES), LINK_ATTRIBUTES);
  const number = (type: number): number => attributes.get(type)?.readUInt32LE(0) ?? 0;
  const info = attributes.get(IFLA.linkInfo);
  const details = info === undefined ? null : parseAttributes(info);
  const kind = textOf(details?.get(IFLA_INFO_KIND));
  const options = details?.get(IFLA_INFO_DATA);
  const port = details?.get(IFLA_INFO_SLAVE_DATA);
  const portOptions = port === undefined ? null : parseAttributes(port, PORT_ATTRIBUTES);
  const portOption = (type: number): number | undefined => portOptions?.get(type)?.[0];
  const mac = attributes.get(IFLA.address);
  return {
    index: body.readInt32LE(4),
    name: textOf(attributes.get(IFLA.name)),
    isUp: (body.readUInt32LE(8) & IFF_UP) !== 0,
    hasCarrier: (body.readUInt32LE(8) & IFF_LOWER_UP) !== 0,
    isRunning: (body.readUInt32LE(8) & IFF_RUNNING) !== 0,
    mtu: number(IFLA.mtu),
    mac: mac === undefined ? '' : (mac.toString('hex').match(/../g) ?? []).join(':'),
    master: number(IFLA.master),
    alias: textOf(attributes.get(IFLA.alias)),
    group: number(IFLA.group),
    kind,
    peerIndex: number(IFLA.link),
    peerNetnsId: attributes.get(IFLA.linkNetnsId)?.readInt32LE(0) ?? null,
    hairpin: portOption(IFLA_BRIDGE_PORT.mode) === 1,
    getsAllGroups: portOption(IFLA_BRIDGE_PORT.multicastRouter) === PERMANENT_ROUTER,
    vxlanPort: kind === 'vxlan' ? vxlanPort(options) : 0,
    remote: remoteOf(kind, options),
    bridge: kind === 'bridge' && options !== undefined ? parseBridge(options) : null,
  };
}

function parseBridge(data: Buffer): BridgeOptions {
  const attributes = parseAttributes(data);
  const isOn = (type: number): boolean => attributes.get(type)?.some((byte) => byte !== 0) === true;
  return {
    spanningTree: isOn(IFLA_BRIDGE.spanningTree),
    multicastSnooping: isOn(IFLA_BRIDGE.multicastSnooping),
    multicastQuerier: isOn(IFLA_BRIDGE.multicastQuerier),
    filtersPackets: isOn(IFLA_BRIDGE.filterIpv4) && isOn(IFLA_BRIDGE.filterIpv6),
  };
}

function remoteOf(kind: string, data: Buffer | undefined): Ip | null {
  const types = REMOTE_ATTRIBUTES[kind];
  if (types === undefined || data === undefined) return null;
  const attributes = parseAttributes(data);
  const [bytes] = types.flatMap((type) => attributes.get(type) ?? []);
  return bytes === undefined ? null : ipFromBytes(bytes);
}

function vxlanPort(data: Buffer | undefined): number {
  if (data === undefined) return 0;
  return parseAttributes(data).get(IFLA_VXLAN.port)?.readUInt16BE(0) ?? 0;
}

/** @param mac `aa:bb:…` */
const bytesOf = (mac: string): Uint8Array => Buffer.from(mac.replaceAll(':', ''), 'hex');

/** @param mac as a 48-bit number. */
function macBytes(mac: number): Uint8Array {
  const bytes = Buffer.alloc(6);
  bytes.writeUIntBE(mac, 0, 6);
  return bytes;
}

/** Addresses of this namespace, also of interfaces that are down. @throws {SysError} */
export function ownAddresses(family?: Family): Ip[] {
  const netlink = new RouteNetlink();
  try {
    return netlink.addresses(family).map(({ address }) => address);
  } finally {
    netlink.close();
  }
}
