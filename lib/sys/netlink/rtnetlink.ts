/**
 * Manages interfaces, addresses and routes over rtnetlink, without running `ip`.
 * Source: rtnetlink(7), linux/if_link.h, linux/if_addr.h, linux/rtnetlink.h, linux/veth.h.
 */
import {
  type Cidr,
  type Family,
  formatCidr,
  type Ip,
  ipBytes,
  ipFamily,
  ipFromBytes,
} from '../../core/ip.ts';
import { formatMac, type Mac } from '../../core/mac.ts';
import { Errno } from '../libc.ts';
import { hasErrno, NETLINK_ROUTE, Netlink } from './netlink.ts';
import {
  type NetlinkMessage,
  NetlinkWriter,
  NLM_F_ACK,
  NLM_F_CREATE,
  NLM_F_DUMP,
  NLM_F_EXCL,
  NLM_F_REPLACE,
  NLM_F_REQUEST,
  parseNetlinkAttributes,
  parseStringAttribute,
} from './netlink-message.ts';
import {
  ADDRESS_FAMILIES,
  buildRouteDumpRequest,
  buildRouteLookupRequest,
  buildRouteRequest,
  buildRoutingRuleRequest,
  hasAddressFamily,
  type KernelRouteEntry,
  parseOutputInterface,
  parseRoutes,
  parseRoutingRule,
  type RouteLookupPorts,
  type RoutingRule,
  RT_SCOPE_UNIVERSE,
  RT_TABLE_MAIN,
} from './route-messages.ts';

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
const RTM_GETNSID = 90;
/** Source: linux/net_namespace.h. */
const NETNSA = { id: 1, fd: 3 } as const;
const AF_UNSPEC = 0;
const AF_BRIDGE = 7;
const IFF_UP = 1;
const IFF_RUNNING = 0x40;
const IFF_NOARP = 0x80;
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
  carrierChanges: 35,
  linkNetnsId: 37,
} as const;
/** Omits statistics from a link dump, which halves its size. */
const RTEXT_FILTER_SKIP_STATS = 8;
const IFLA_INFO_KIND = 1;
const IFLA_INFO_DATA = 2;
const IFLA_INFO_SLAVE_DATA = 5;
const VETH_INFO_PEER = 1;
const IFLA_BRIDGE_PORT = {
  mode: 4,
  flood: 9,
  multicastRouter: 25,
  broadcastFlood: 30,
  isolated: 33,
} as const;
/**
 * The value of the bridge port option `multicast_router` that makes a port receive the traffic of
 * all multicast groups permanently.
 */
const PERMANENT_ROUTER = 2;
const IFLA_BRIDGE = {
  spanningTree: 5,
  multicastSnooping: 23,
  multicastQuerier: 25,
  filterIpv4: 36,
  filterIpv6: 37,
  booleanOptions: 46,
  maxLearned: 49,
} as const;
/** The bit of `no_linklocal_learn` in a `struct br_boolopt_multi`. Source: linux/if_bridge.h. */
const NO_LINK_LOCAL_LEARNING = 1;
const IFLA_VXLAN = { learning: 7, port: 15, collectMetadata: 25 } as const;
/**
 * The attributes that hold a tunnel's remote address, by tunnel kind. Source: linux/if_link.h,
 * linux/if_tunnel.h.
 */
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
/** Skips duplicate address detection, so that an IPv6 address is usable immediately. */
const IFA_F_NODAD = 2;
const LINK_BODY_BYTES = 16;
const ADDRESS_BODY_BYTES = 8;
const CHANGE = NLM_F_REQUEST | NLM_F_ACK;
const CREATE = CHANGE | NLM_F_CREATE | NLM_F_EXCL;
const DUMP = NLM_F_REQUEST | NLM_F_DUMP;

export interface NetlinkLink {
  readonly index: number;
  readonly name: string;
  readonly isUp: boolean;
  /** Whether the link has carrier. For a TAP device, this means that a process has it open. */
  readonly hasCarrier: boolean;
  /** How often the link has gained or lost carrier. */
  readonly carrierChanges: number;
  /**
   * Whether the link is operationally up (IFF_RUNNING). This flag is set shortly after the carrier
   * comes up, and a bridge does not forward frames on the port until then.
   */
  readonly isRunning: boolean;
  readonly mtu: number;
  /** The MAC address in colon notation, or an empty string if the interface has none. */
  readonly mac: string;
  /** Index of the bridge that the interface belongs to, or 0 if it has none. */
  readonly masterIndex: number;
  readonly alias: string;
  /** The interface group number. */
  readonly group: number;
  /** The link kind, such as `veth` or `bridge`. It is empty for physical interfaces. */
  readonly kind: string;
  /**
   * For a veth device, the interface index of the other end, which may be in another namespace. For
   * a stacked device such as a VLAN, the index of the parent interface. Otherwise 0.
   */
  readonly peerIndex: number;
  /**
   * The ID (nsid) of the network namespace that contains the other end of the veth pair, or null if
   * the other end is in this namespace.
   */
  readonly peerNetnsId: number | null;
  /**
   * Whether this bridge port is in hairpin mode, which lets frames leave through the port on which
   * they arrived.
   */
  readonly isHairpin: boolean;
  /** Whether this bridge port is a permanent multicast router port, which receives all groups. */
  readonly isMulticastRouter: boolean;
  /** Whether this bridge port is isolated, so that it cannot reach other isolated ports. */
  readonly isIsolated: boolean;
  /** Whether this bridge port gets no broadcasts, or no frames for unknown addresses. */
  readonly isFloodingOff: boolean;
  /** The UDP port of a VXLAN device, or 0 for other interfaces. */
  readonly vxlanPort: number;
  /** A tunnel's remote address, or null if the interface is not a point-to-point tunnel. */
  readonly tunnelRemoteIp: Ip | null;
  /** The bridge options, or null if the interface is not a bridge. */
  readonly bridge: BridgeLinkAttributes | null;
}

interface BridgeLinkAttributes {
  /** Whether the options that `restrictBridge` sets are in force. */
  readonly isRestricted: boolean;
  readonly multicastSnooping: boolean;
  /**
   * Whether bridged packets pass through the IP firewall (br_netfilter) regardless of the global
   * sysctls.
   */
  readonly usesBridgeNetfilter: boolean;
}

/** An IP address assigned to an interface. */
export interface InterfaceAddress extends Cidr {
  /** The interface index. */
  readonly interfaceIndex: number;
  /** Whether the address has global scope, as opposed to link or host scope. */
  readonly isGlobal: boolean;
}

export interface VethSpec {
  readonly name: string;
  readonly peerName: string;
  /**
   * The file descriptor of the network namespace in which to create the other end of the veth pair,
   * or null for this socket's namespace.
   */
  readonly peerNetnsFd: number | null;
  /** The MAC address for the other end of the veth pair, or null to let the kernel choose one. */
  readonly peerMac: Mac | null;
  readonly mtu: number;
  /** Index of the bridge to which the local end is attached, or 0 for none. */
  readonly masterIndex: number;
}

export interface BridgeSpec {
  readonly name: string;
  /** The MAC address in colon notation. */
  readonly mac: string;
  readonly mtu: number;
}

export interface VxlanSpec {
  readonly name: string;
  /** The UDP port, used both for listening and as the destination port. */
  readonly port: number;
  readonly mtu: number;
}

/** An rtnetlink client for one network namespace. All methods throw `SysError` on failure. */
export class RouteNetlink {
  readonly #socket = new Netlink(NETLINK_ROUTE);

  close(): void {
    this.#socket.close();
  }

  [Symbol.dispose](): void {
    this.close();
  }

  /**
   * Returns the interface with the given name or index.
   * @throws {SysError} `ENODEV` if it does not exist.
   */
  link(nameOrIndex: string | number): NetlinkLink {
    const writer = linkWriter(
      RTM_GETLINK,
      CHANGE,
      typeof nameOrIndex === 'number' ? nameOrIndex : 0,
    );
    if (typeof nameOrIndex === 'string') writer.attributeText(IFLA.name, nameOrIndex);
    const [response] = this.#socket.request(writer, `interface ${nameOrIndex}`);
    return parseLink(response as NetlinkMessage);
  }

  /** Like `link`, but returns null if the interface does not exist. No interface has index 0. */
  findLink(nameOrIndex: string | number): NetlinkLink | null {
    return nameOrIndex === 0 ? null : ignoreMissingLink(() => this.link(nameOrIndex));
  }

  /**
   * Returns the ID (nsid) by which this socket's namespace knows the namespace `fd`, or null if none
   * is assigned. The kernel uses it to report where the other end of a veth pair is.
   * @throws {SysError} `EINVAL` if `fd` is not a network namespace.
   */
  netnsId(fd: number): number | null {
    // Both messages start with `struct rtgenmsg`, which is padded to 4 bytes.
    const writer = new NetlinkWriter(RTM_GETNSID, CHANGE).u32(0).attributeU32(NETNSA.fd, fd);
    const [response] = this.#socket.request(writer, 'look up namespace ID');
    const attributes = parseNetlinkAttributes(response?.body.subarray(4));
    const id = attributes.get(NETNSA.id)?.readInt32LE() ?? -1;
    return id < 0 ? null : id;
  }

  links(): NetlinkLink[] {
    return this.#dumpLinks(RTEXT_FILTER_SKIP_STATS).map(parseLink);
  }

  #dumpLinks(filter: number): NetlinkMessage[] {
    return this.#socket.dump(
      () => linkWriter(RTM_GETLINK, DUMP, 0).attributeU32(IFLA.extendedMask, filter),
      'list interfaces',
    );
  }

  /** Returns the receive counters of each interface, keyed by name. */
  receiveCounters(): ReadonlyMap<string, { readonly frames: number; readonly bytes: number }> {
    const all = this.#dumpLinks(0).flatMap(({ body }) => {
      const attributes = parseNetlinkAttributes(body.subarray(LINK_BODY_BYTES));
      const counts = attributes.get(IFLA.statistics);
      if (counts === undefined) return [];
      // `struct rtnl_link_stats64` starts with rx_packets, tx_packets and rx_bytes.
      const frames = Number(counts.readBigUInt64LE(0));
      const bytes = Number(counts.readBigUInt64LE(16));
      return [[parseStringAttribute(attributes.get(IFLA.name)), { frames, bytes }] as const];
    });
    return new Map(all);
  }

  /**
   * Creates a bridge with STP and multicast snooping disabled.
   * @throws {SysError} `EEXIST` if the name is in use.
   */
  addBridge({ name, mac, mtu }: BridgeSpec): void {
    const writer = newLinkWriter('bridge', name, mtu, (data) =>
      data.attributeU32(IFLA_BRIDGE.spanningTree, 0).attributeU8(IFLA_BRIDGE.multicastSnooping, 0),
    ).attribute(IFLA.address, bytesOf(mac));
    this.#socket.request(writer, `add bridge ${name}`);
  }

  /**
   * Creates a veth pair, with the peer placed directly in its target namespace.
   * @throws {SysError} `EEXIST` if a name is in use.
   */
  addVeth(spec: VethSpec): void {
    const writer = newLinkWriter('veth', spec.name, spec.mtu, (data) =>
      data.nest(VETH_INFO_PEER, (peer) => {
        peer
          .bytes(new Uint8Array(LINK_BODY_BYTES))
          .attributeText(IFLA.name, spec.peerName)
          .attributeU32(IFLA.mtu, spec.mtu);
        if (spec.peerNetnsFd !== null) peer.attributeU32(IFLA.netnsFd, spec.peerNetnsFd);
        if (spec.peerMac !== null) peer.attribute(IFLA.address, bytesOf(formatMac(spec.peerMac)));
      }),
    ).attributeU32(IFLA.master, spec.masterIndex);
    this.#socket.request(writer, `add ${spec.name} with ${spec.peerName}`);
  }

  /**
   * Creates a VXLAN device in `external` mode, in which eBPF programs set the remote address and
   * VNI of each packet. A namespace can have one such device per UDP port.
   * @throws {SysError} `EEXIST`, or `EOPNOTSUPP` if the kernel lacks VXLAN.
   */
  addVxlan({ name, port, mtu }: VxlanSpec): void {
    const networkOrder = Uint8Array.of(port >> 8, port & 0xff);
    const writer = newLinkWriter('vxlan', name, mtu, (data) =>
      data
        .attribute(IFLA_VXLAN.port, networkOrder)
        .attributeU8(IFLA_VXLAN.learning, 0)
        .attributeU8(IFLA_VXLAN.collectMetadata, 1),
    );
    this.#socket.request(writer, `failed to create VXLAN device ${name} on UDP port ${port}`);
  }

  /** Creates an IFB device, which applies its qdisc to frames that are redirected to it. */
  addIfb(name: string, mtu: number): void {
    this.#socket.request(newLinkWriter('ifb', name, mtu), `create IFB device ${name}`);
  }

  deleteLink(index: number): void {
    this.#socket.request(linkWriter(RTM_DELLINK, CHANGE, index), 'delete interface');
  }

  setAlias(index: number, alias: string): void {
    const writer = linkWriter(RTM_SETLINK, CHANGE, index).attributeText(IFLA.alias, alias);
    this.#socket.request(writer, 'set alias');
  }

  /**
   * Sets an interface's MTU.
   * @throws {SysError} `EINVAL` if the device does not support the value.
   */
  setMtu(index: number, mtu: number): void {
    const writer = linkWriter(RTM_SETLINK, CHANGE, index).attributeU32(IFLA.mtu, mtu);
    this.#socket.request(writer, 'set MTU');
  }

  setUp(index: number): void {
    this.#socket.request(
      linkWriter(RTM_SETLINK, CHANGE, index, IFF_UP, IFF_UP),
      'bring interface up',
    );
  }

  /** Brings an interface up with ARP and neighbour discovery disabled. */
  setUpWithoutArp(index: number): void {
    const flags = IFF_UP | IFF_NOARP;
    this.#socket.request(
      linkWriter(RTM_SETLINK, CHANGE, index, flags, flags),
      'bring interface up',
    );
  }

  /** Attaches an interface to the bridge with the given index, or detaches it if `bridge` is 0. */
  setMaster(index: number, bridge: number): void {
    const writer = linkWriter(RTM_SETLINK, CHANGE, index).attributeU32(IFLA.master, bridge);
    this.#socket.request(writer, 'set interface master');
  }

  /** Enables or disables hairpin mode on a bridge port. */
  setHairpin(port: number, isOn: boolean): void {
    this.#setBridgePortOption(port, IFLA_BRIDGE_PORT.mode, isOn ? 1 : 0);
  }

  setIsolated(port: number): void {
    this.#setBridgePortOption(port, IFLA_BRIDGE_PORT.isolated, 1);
  }

  /**
   * Makes a bridge port a permanent multicast router port, so that it receives all groups despite
   * snooping.
   */
  setMulticastRouter(port: number): void {
    this.#setBridgePortOption(port, IFLA_BRIDGE_PORT.multicastRouter, PERMANENT_ROUTER);
  }

  #setBridgePortOption(port: number, option: number, value: number): void {
    const writer = new NetlinkWriter(RTM_SETLINK, CHANGE)
      .u8(AF_BRIDGE, 0)
      .u16(0)
      .u32(port)
      .u32(0)
      .u32(0)
      .nest(IFLA.protocolInfo, (info) => info.attributeU8(option, value));
    this.#socket.request(writer, 'set bridge port options');
  }

  /**
   * Sets whether bridged packets pass through the IP firewall even if the
   * `net.bridge.bridge-nf-call-…` sysctls are off. This has no effect unless br_netfilter is
   * loaded.
   */
  setBridgeNetfilter(index: number, isOn = true): void {
    const { filterIpv4, filterIpv6 } = IFLA_BRIDGE;
    const on = Number(isOn);
    this.#setBridgeOptions(index, (data) =>
      data.attributeU8(filterIpv4, on).attributeU8(filterIpv6, on),
    );
  }

  /**
   * Disables STP, the multicast querier, and learning from frames for the reserved addresses
   * 01:80:c2:00:00:0X. The last option requires Linux 5.0.
   */
  restrictBridge(index: number): void {
    const { spanningTree, multicastQuerier, booleanOptions } = IFLA_BRIDGE;
    const valueAndMask = Uint32Array.of(NO_LINK_LOCAL_LEARNING, NO_LINK_LOCAL_LEARNING);
    this.#setBridgeOptions(index, (data) =>
      data
        .attributeU32(spanningTree, 0)
        .attributeU8(multicastQuerier, 0)
        .attribute(booleanOptions, new Uint8Array(valueAndMask.buffer)),
    );
  }

  /**
   * Enables multicast snooping. While a querier is present, the bridge forwards each group only to
   * ports that have joined it.
   */
  enableMulticastSnooping(index: number): void {
    this.#setBridgeOptions(index, (data) => data.attributeU8(IFLA_BRIDGE.multicastSnooping, 1));
  }

  /**
   * Limits the number of MAC addresses that a bridge learns. Kernels before 6.7 ignore the limit.
   */
  limitLearnedAddresses(index: number, limit: number): void {
    this.#setBridgeOptions(index, (data) => data.attributeU32(IFLA_BRIDGE.maxLearned, limit));
  }

  #setBridgeOptions(index: number, write: (data: NetlinkWriter) => NetlinkWriter): void {
    const writer = linkWriter(RTM_NEWLINK, CHANGE, index).nest(IFLA.linkInfo, (info) =>
      info.attributeText(IFLA_INFO_KIND, 'bridge').nest(IFLA_INFO_DATA, write),
    );
    this.#socket.request(writer, 'set bridge options');
  }

  /**
   * Makes the kernel send a gratuitous ARP for each of an interface's IPv4 addresses. The
   * interface's `arp_notify` sysctl must be enabled.
   *
   * The method sets the MAC address to its current value, which triggers the announcements. This is
   * faster than sending the frames directly, because closing a packet socket takes milliseconds.
   */
  triggerGratuitousArp({ index, mac }: NetlinkLink): void {
    this.setMac(index, mac);
  }

  /**
   * Sets an interface's MAC address, given in colon notation.
   * @throws {SysError} `EADDRNOTAVAIL` if the address is not a valid unicast address.
   */
  setMac(index: number, mac: string): void {
    const writer = linkWriter(RTM_SETLINK, CHANGE, index).attribute(IFLA.address, bytesOf(mac));
    this.#socket.request(writer, 'set MAC address');
  }

  /** Moves an interface into an interface group. */
  setGroup(index: number, group: number): void {
    const writer = linkWriter(RTM_SETLINK, CHANGE, index).attributeU32(IFLA.group, group);
    this.#socket.request(writer, 'set interface group');
  }

  /**
   * Deletes all interfaces in an interface group. This is almost as fast as deleting a single
   * interface, because the kernel waits for only one RCU grace period. The caller must not use this
   * `RouteNetlink` until the promise resolves or rejects.
   * @throws {SysError} `ENODEV` if the group is empty.
   */
  async deleteGroup(group: number): Promise<void> {
    const writer = linkWriter(RTM_DELLINK, CHANGE, 0).attributeU32(IFLA.group, group);
    await this.#socket.requestAsync(writer, 'delete interfaces');
  }

  /**
   * Adds an address to an interface. IPv6 addresses skip duplicate address detection, so the caller
   * must ensure that they are unique.
   * @throws {SysError} `EEXIST` if the interface already has the address.
   */
  addAddress(device: number, cidr: Cidr): void {
    const writer = addressWriter(RTM_NEWADDR, CREATE, device, cidr);
    const broadcast = broadcastOf(cidr);
    if (broadcast !== null) writer.attribute(IFA_BROADCAST, broadcast);
    this.#socket.request(writer, `add address ${formatCidr(cidr)}`);
  }

  /**
   * Removes an address from an interface.
   * @throws {SysError} `EADDRNOTAVAIL` if the interface does not have the address with this prefix
   *   length.
   */
  deleteAddress(device: number, cidr: Cidr): void {
    const writer = addressWriter(RTM_DELADDR, CHANGE, device, cidr);
    this.#socket.request(writer, `delete address ${formatCidr(cidr)}`);
  }

  /**
   * Returns the addresses of all interfaces, including those that are down.
   * @param family The address family to list. Defaults to both.
   */
  addresses(family?: Family): InterfaceAddress[] {
    const number = family === undefined ? AF_UNSPEC : ADDRESS_FAMILIES[family];
    const request = (): NetlinkWriter =>
      new NetlinkWriter(RTM_GETADDR, DUMP).u8(number, 0, 0, 0).u32(0);
    return this.#socket.dump(request, 'list addresses').flatMap(({ body }) => {
      if (!hasAddressFamily(body, family)) return [];
      const attributes = parseNetlinkAttributes(body.subarray(ADDRESS_BODY_BYTES));
      // Prefer IFA_LOCAL, because on a point-to-point link IFA_ADDRESS is the remote address.
      const bytes = attributes.get(IFA_LOCAL) ?? attributes.get(IFA_ADDRESS);
      if (bytes === undefined) return [];
      return [
        {
          interfaceIndex: body.readUInt32LE(4),
          address: ipFromBytes(bytes),
          prefixLength: body.readUInt8(1),
          isGlobal: body.readUInt8(3) === RT_SCOPE_UNIVERSE,
        },
      ];
    });
  }

  /**
   * Returns the routes in a routing table. The cost does not depend on the other tables.
   * @param device The index of the output interface whose routes to return, or 0 for all routes.
   */
  routes(family: Family, table = RT_TABLE_MAIN, device = 0): KernelRouteEntry[] {
    const request = (): NetlinkWriter =>
      buildRouteDumpRequest(RTM_GETROUTE, DUMP, family, table, device);
    try {
      return this.#socket
        .filteredDump(request, 'list routes')
        .flatMap(({ body }) => parseRoutes(body, family, table))
        .filter(({ interfaceIndex }) => device === 0 || interfaceIndex === device);
    } catch (error) {
      // A table exists only once it has had a route, and the interface may have been deleted.
      if (hasErrno(error, Errno.ENOENT, Errno.ENODEV)) return [];
      throw error;
    }
  }

  /**
   * Returns the index of the interface through which this host routes to an address, taking policy
   * rules into account.
   * @throws {SysError} `ENETUNREACH` or a similar error if there is no route.
   */
  findOutputInterface(address: Ip, ports?: RouteLookupPorts): number {
    const lookup = buildRouteLookupRequest(RTM_GETROUTE, CHANGE, address, ports);
    const [response] = this.#socket.request(lookup, `find route to ${address}`);
    return parseOutputInterface((response as NetlinkMessage).body);
  }

  /**
   * Adds a route.
   * @throws {SysError} `EEXIST` if the route exists, or `ENETUNREACH` if the gateway is
   *   unreachable.
   */
  addRoute(route: KernelRouteEntry, table = RT_TABLE_MAIN): void {
    this.#socket.request(buildRouteRequest(RTM_NEWROUTE, CREATE, route, table), 'add route');
  }

  /** Atomically replaces the route to a destination, or adds the route if there is none. */
  replaceRoute(route: KernelRouteEntry, table: number): void {
    const flags = CHANGE | NLM_F_CREATE | NLM_F_REPLACE;
    this.#socket.request(buildRouteRequest(RTM_NEWROUTE, flags, route, table), 'replace route');
  }

  /**
   * Deletes a route.
   * @throws {SysError} `ESRCH` if the route does not exist.
   */
  deleteRoute(route: KernelRouteEntry, table = RT_TABLE_MAIN): void {
    this.#socket.request(buildRouteRequest(RTM_DELROUTE, CHANGE, route, table), 'delete route');
  }

  /** Returns the policy routing rules, in the order of their evaluation. */
  rules(family: Family): RoutingRule[] {
    const request = (): NetlinkWriter =>
      new NetlinkWriter(RTM_GETRULE, DUMP).u8(ADDRESS_FAMILIES[family], 0, 0, 0, 0, 0, 0, 0).u32(0);
    const messages = this.#socket.dump(request, 'list routing rules');
    return messages.flatMap(({ body }) => parseRoutingRule(body, family) ?? []);
  }

  /**
   * Adds a policy routing rule.
   * @throws {SysError} `EEXIST` if the rule exists.
   */
  addRule(rule: RoutingRule): void {
    this.#socket.request(buildRoutingRuleRequest(RTM_NEWRULE, CREATE, rule), 'add rule');
  }

  /**
   * Deletes a policy routing rule.
   * @throws {SysError} `ENOENT` if the rule does not exist.
   */
  deleteRule(rule: RoutingRule): void {
    this.#socket.request(buildRoutingRuleRequest(RTM_DELRULE, CHANGE, rule), 'delete rule');
  }
}

/** Starts a link request with a `struct ifinfomsg`. */
function linkWriter(type: number, flags: number, index: number, up = 0, change = 0): NetlinkWriter {
  return new NetlinkWriter(type, flags).u8(0, 0).u16(0).u32(index).u32(up).u32(change);
}

/** Starts a request that creates an interface. `writeData` adds the options of its kind. */
function newLinkWriter(
  kind: string,
  name: string,
  mtu: number,
  writeData?: (data: NetlinkWriter) => void,
): NetlinkWriter {
  return linkWriter(RTM_NEWLINK, CREATE, 0)
    .attributeText(IFLA.name, name)
    .attributeU32(IFLA.mtu, mtu)
    .nest(IFLA.linkInfo, (info) => {
      info.attributeText(IFLA_INFO_KIND, kind);
      if (writeData) info.nest(IFLA_INFO_DATA, writeData);
    });
}

/**
 * Builds an address request: a `struct ifaddrmsg`, followed by the address as both IFA_LOCAL and
 * IFA_ADDRESS.
 */
function addressWriter(type: number, flags: number, device: number, cidr: Cidr): NetlinkWriter {
  const family = ipFamily(cidr.address);
  const bytes = ipBytes(cidr.address);
  return new NetlinkWriter(type, flags)
    .u8(ADDRESS_FAMILIES[family], cidr.prefixLength, family === 6 ? IFA_F_NODAD : 0, 0)
    .u32(device)
    .attribute(IFA_LOCAL, bytes)
    .attribute(IFA_ADDRESS, bytes);
}

/** Returns a network's broadcast address, or null for IPv6 and for /31 and /32 networks. */
function broadcastOf({ address, prefixLength }: Cidr): Uint8Array | null {
  if (ipFamily(address) === 6 || prefixLength > 30) return null;
  const bytes = ipBytes(address);
  for (const index of bytes.keys()) {
    bytes[index] =
      (bytes[index] ?? 0) | (0xff >> Math.min(8, Math.max(0, prefixLength - index * 8)));
  }
  return bytes;
}

const LINK_ATTRIBUTES: ReadonlySet<number> = new Set(Object.values(IFLA));
const PORT_ATTRIBUTES: ReadonlySet<number> = new Set(Object.values(IFLA_BRIDGE_PORT));

function parseLink({ body }: NetlinkMessage): NetlinkLink {
  const attributes = parseNetlinkAttributes(body.subarray(LINK_BODY_BYTES), LINK_ATTRIBUTES);
  const number = (type: number): number => attributes.get(type)?.readUInt32LE(0) ?? 0;
  const details = parseNetlinkAttributes(attributes.get(IFLA.linkInfo));
  const kind = parseStringAttribute(details.get(IFLA_INFO_KIND));
  const options = details.get(IFLA_INFO_DATA);
  const port = details.get(IFLA_INFO_SLAVE_DATA);
  const portOptions = parseNetlinkAttributes(port, PORT_ATTRIBUTES);
  const portOption = (type: number): number | undefined => portOptions.get(type)?.[0];
  const mac = attributes.get(IFLA.address);
  return {
    index: body.readInt32LE(4),
    name: parseStringAttribute(attributes.get(IFLA.name)),
    isUp: (body.readUInt32LE(8) & IFF_UP) !== 0,
    hasCarrier: (body.readUInt32LE(8) & IFF_LOWER_UP) !== 0,
    isRunning: (body.readUInt32LE(8) & IFF_RUNNING) !== 0,
    mtu: number(IFLA.mtu),
    mac: mac === undefined ? '' : (mac.toString('hex').match(/../g) ?? []).join(':'),
    masterIndex: number(IFLA.master),
    alias: parseStringAttribute(attributes.get(IFLA.alias)),
    group: number(IFLA.group),
    kind,
    peerIndex: number(IFLA.link),
    carrierChanges: attributes.get(IFLA.carrierChanges)?.readUInt32LE(0) ?? 0,
    peerNetnsId: attributes.get(IFLA.linkNetnsId)?.readInt32LE(0) ?? null,
    isHairpin: portOption(IFLA_BRIDGE_PORT.mode) === 1,
    isMulticastRouter: portOption(IFLA_BRIDGE_PORT.multicastRouter) === PERMANENT_ROUTER,
    isIsolated: portOption(IFLA_BRIDGE_PORT.isolated) === 1,
    isFloodingOff:
      portOption(IFLA_BRIDGE_PORT.flood) === 0 || portOption(IFLA_BRIDGE_PORT.broadcastFlood) === 0,
    vxlanPort: kind === 'vxlan' ? vxlanPort(options) : 0,
    tunnelRemoteIp: remoteOf(kind, options),
    bridge: kind === 'bridge' && options !== undefined ? parseBridge(options) : null,
  };
}

function parseBridge(data: Buffer): BridgeLinkAttributes {
  const attributes = parseNetlinkAttributes(data);
  const isOn = (type: number): boolean => attributes.get(type)?.some((byte) => byte !== 0) === true;
  const booleanOptions = attributes.get(IFLA_BRIDGE.booleanOptions)?.readUInt32LE(0) ?? 0;
  return {
    isRestricted:
      !isOn(IFLA_BRIDGE.spanningTree) &&
      !isOn(IFLA_BRIDGE.multicastQuerier) &&
      (booleanOptions & NO_LINK_LOCAL_LEARNING) !== 0,
    multicastSnooping: isOn(IFLA_BRIDGE.multicastSnooping),
    usesBridgeNetfilter: isOn(IFLA_BRIDGE.filterIpv4) && isOn(IFLA_BRIDGE.filterIpv6),
  };
}

function remoteOf(kind: string, data: Buffer | undefined): Ip | null {
  const types = REMOTE_ATTRIBUTES[kind];
  if (types === undefined) return null;
  const attributes = parseNetlinkAttributes(data);
  const [bytes] = types.flatMap((type) => attributes.get(type) ?? []);
  return bytes === undefined ? null : ipFromBytes(bytes);
}

function vxlanPort(data: Buffer | undefined): number {
  return parseNetlinkAttributes(data).get(IFLA_VXLAN.port)?.readUInt16BE(0) ?? 0;
}

/** Converts a MAC address in colon notation to bytes. */
const bytesOf = (mac: string): Uint8Array => Buffer.from(mac.replaceAll(':', ''), 'hex');

/**
 * Calls `work` with a netlink socket in the calling thread's network namespace, and then closes the
 * socket. `work` must be synchronous.
 */
export function withRouteNetlink<T>(work: (netlink: RouteNetlink) => T): T {
  using netlink = new RouteNetlink();
  return work(netlink);
}

/**
 * Returns all IP addresses in this network namespace, including those of interfaces that are down.
 */
export function listLocalAddresses(): Ip[] {
  return withRouteNetlink((netlink) => netlink.addresses().map(({ address }) => address));
}

/**
 * Returns the result of `work`, or null if it fails because an interface does not exist. The kernel
 * deletes a veth automatically when its peer's namespace is destroyed.
 */
export function ignoreMissingLink<T>(work: () => T): T | null {
  try {
    return work();
  } catch (error) {
    if (hasErrno(error, Errno.ENODEV)) return null;
    throw error;
  }
}
