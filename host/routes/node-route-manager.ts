/**
 * Maintains the routes that lead pods to other Kubernetes nodes through the overlay, and the node
 * veth. They apply only to the packets that ../firewall/node-traffic-rules.ts has marked:
 *
 *    mark `detour`, from the bridge   NODE_DETOUR   the node veth
 *    mark `direct` or `detour`        NODE          the bridge, via the other node's bridge address
 *
 * Both tables also have the overlay's subnets. Any other destination is left to the later rules.
 */

import {
  NODE_DETOUR_ROUTING_TABLE,
  NODE_ROUTING_TABLE,
} from '../../lib/api/host-resource-names.ts';
import {
  type Cidr,
  cidrContains,
  FAMILIES,
  getCidrBounds,
  type Ip,
  ipFamily,
  isIpv6,
  networkOf,
  parseCidr,
  toHostCidr,
} from '../../lib/core/ip.ts';
import type { KernelRouteEntry } from '../../lib/sys/netlink/route-messages.ts';
import type { NetlinkLink, RouteNetlink } from '../../lib/sys/netlink/rtnetlink.ts';
import { NODE_MARKS } from '../firewall/layout.ts';
import type { RoutedNodes } from '../firewall/node-traffic-rules.ts';
import type { HostNetworkContext } from '../linux/host-deps.ts';
import { NODE_VETH } from '../linux/interface-names.ts';
import { withNetlink } from '../linux/netns-manager.ts';
import { isVpnTunnel, readTunnelRoutes } from '../linux/other-tunnels.ts';
import { createRoutingRule, syncPolicyRouting } from '../linux/policy-routing.ts';
import { EARLY_PRIORITIES } from '../linux/rule-order.ts';

export interface NodeRoute {
  readonly address: Ip;
  /** The bridge address of the node, in the same family, or null to refuse the connections. */
  readonly via: Ip | null;
}

export interface NodeRoutingPlan {
  readonly routes: readonly NodeRoute[];
  /** The source of pods' connections, at most one in each family. The default is the bridge's. */
  readonly sources: readonly Ip[];
}

/** Without ARP, a device sends to its own MAC address, so both ends need the same one. */
const VETH_MAC = '02:57:4e:4e:4f:44';
/**
 * Even a loose reverse path filter drops all packets on an interface without an IPv4 address. This
 * one is local already, and the kernel gives it host scope. Source: `__fib_validate_source`.
 */
const VETH_ADDRESS = parseCidr('127.87.78.1/32');

export class NodeRouteManager {
  readonly #context: HostNetworkContext;
  #plan: NodeRoutingPlan | null = null;
  #addresses: RoutedNodes = { sources: [], destinations: [], tunnelled: [] };

  constructor(context: HostNetworkContext) {
    this.#context = context;
  }

  /** The addresses that are in force. The firewall must be applied after they have changed. */
  get addresses(): RoutedNodes {
    return this.#addresses;
  }

  /** Reads the addresses from the previous run's routes, which stay until there is a plan. */
  adopt(): void {
    const read = (table: number): KernelRouteEntry[] =>
      withNetlink(this.#context.netns.host, (netlink) =>
        FAMILIES.flatMap((family) => netlink.routes(family, table)),
      );
    const destinations = read(NODE_ROUTING_TABLE)
      .filter(({ gateway, interfaceIndex }) => gateway !== null || interfaceIndex === 0)
      .map(({ destination }) => destination.address);
    this.#addresses = {
      sources: [...new Set(read(NODE_DETOUR_ROUTING_TABLE).flatMap(({ source }) => source ?? []))],
      destinations,
      tunnelled: this.#findTunnelled(destinations),
    };
  }

  /** Returns the addresses to which another VPN has a route other than its default route. */
  #findTunnelled(addresses: readonly Ip[]): NonNullable<RoutedNodes['tunnelled']> {
    const { netns, monitor } = this.#context;
    const { links } = monitor.interfaces();
    const routes = withNetlink(netns.host, (netlink) => readTunnelRoutes(netlink, links));
    return addresses.flatMap((address) => {
      const covering = routes.filter(({ destination }) => cidrContains(destination, address));
      const devices = new Set(covering.map(({ device }) => device));
      return [...devices].map((device) => ({ address, device }));
    });
  }

  /**
   * Installs a plan, or restores the last one. Idempotent.
   * @param exposed This host's overlay addresses, in both families.
   * @throws {SysError} If a netlink request fails.
   */
  sync(exposed: readonly Cidr[], plan = this.#plan): void {
    if (plan === null) return;
    this.#plan = plan;
    const { config, netns, sysctl, monitor } = this.#context;
    const tunnels = monitor.interfaces().links.filter(isVpnTunnel);
    const veth = withNetlink(netns.host, (netlink) => setUpVeth(netlink, config.bridge));
    sysctl.writeAll(netns.host, buildSysctls(config.bridge, exposed));
    withNetlink(netns.host, (netlink) => {
      const bridge = netlink.link(config.bridge);
      // The kernel rejects a route over an interface that is down, or with a missing source.
      if (!bridge.isUp) return;
      const assigned = netlink.addresses();
      const local = new Set(assigned.map(({ address }) => address));
      const subnets = exposed.filter(({ address }) => local.has(address)).map(networkOf);
      // Tailscale drops a packet that has one of its addresses and arrives on another interface.
      const usableSources = assigned.filter(
        ({ interfaceIndex }) => !tunnels.some(({ index }) => index === interfaceIndex),
      );
      const sources = plan.sources.filter((ip) =>
        usableSources.some(({ address }) => address === ip),
      );
      const usable = plan.routes.flatMap((route) => makeUsable(route, subnets, local));
      const routes = buildTables({ routes: usable, sources }, subnets, bridge, veth);
      const families = FAMILIES.filter((family) =>
        subnets.some(({ address }) => ipFamily(address) === family),
      );
      const priority = EARLY_PRIORITIES.nodes;
      const rules = families.flatMap((family) => [
        createRoutingRule(family, {
          priority,
          table: NODE_DETOUR_ROUTING_TABLE,
          mark: NODE_MARKS.detour,
          inputInterface: config.bridge,
        }),
        createRoutingRule(family, {
          priority: priority + 1,
          table: NODE_ROUTING_TABLE,
          mark: NODE_MARKS.direct,
        }),
      ]);
      syncPolicyRouting(netlink, { purpose: 'nodes', families: FAMILIES, routes, rules });
      const destinations = usable.map(({ address }) => address);
      this.#addresses = { sources, destinations, tunnelled: this.#findTunnelled(destinations) };
    });
  }
}

/**
 * Returns a route in a form that the kernel accepts, so that one Node with a wrong or outdated
 * bridge address cannot block the others. A node in another overlay subnet gets no route.
 */
function makeUsable(
  route: NodeRoute,
  subnets: readonly Cidr[],
  local: ReadonlySet<Ip>,
): NodeRoute[] {
  const { address, via } = route;
  const candidates = subnets.filter((subnet) => ipFamily(subnet.address) === ipFamily(address));
  if (candidates.length === 0 || candidates.some((subnet) => cidrContains(subnet, address)))
    return [];
  if (via === null) return [route];
  const subnet = candidates.find((candidate) => cidrContains(candidate, via));
  if (subnet === undefined) return [];
  const isBroadcast = getCidrBounds(subnet).includes(getCidrBounds(toHostCidr(via))[0]);
  return [local.has(via) || isBroadcast ? { address, via: null } : route];
}

function buildTables(
  { routes, sources }: NodeRoutingPlan,
  subnets: readonly Cidr[],
  bridge: NetlinkLink,
  veth: NetlinkLink,
): Record<number, KernelRouteEntry[]> {
  const direct = [
    ...subnets.map((destination) => ({ destination, interfaceIndex: bridge.index, gateway: null })),
    ...routes.map(({ address, via }) => ({
      destination: toHostCidr(address),
      interfaceIndex: via === null ? 0 : bridge.index,
      gateway: via,
    })),
  ];
  // Forwarding ignores a route's source. It is there for `adopt`.
  const detour = direct.map((route) => {
    if (route.interfaceIndex === 0) return route;
    const source = sources.find((ip) => ipFamily(ip) === ipFamily(route.destination.address));
    return { ...route, interfaceIndex: veth.index, gateway: null, source };
  });
  return { [NODE_ROUTING_TABLE]: direct, [NODE_DETOUR_ROUTING_TABLE]: detour };
}

/** Creates or repairs the node veth, and returns its entry. */
function setUpVeth(netlink: RouteNetlink, bridge: string): NetlinkLink {
  const { mtu } = netlink.link(bridge);
  const { entry, exit } = NODE_VETH;
  if (netlink.findLink(entry) === null) {
    const peer = { peerName: exit, peerNetnsFd: null, peerMac: null };
    netlink.addVeth({ name: entry, mtu, masterIndex: 0, ...peer });
  }
  for (const link of [netlink.link(exit), netlink.link(entry)]) {
    if (link.mac !== VETH_MAC) netlink.setMac(link.index, VETH_MAC);
    if (link.mtu !== mtu) netlink.setMtu(link.index, mtu);
    if (!link.isUp) netlink.setUpWithoutArp(link.index);
  }
  const { index } = netlink.link(exit);
  if (!netlink.addresses(4).some(({ interfaceIndex }) => interfaceIndex === index))
    netlink.addAddress(index, VETH_ADDRESS);
  return netlink.link(entry);
}

function buildSysctls(bridge: string, exposed: readonly Cidr[]): [key: string, value: string][] {
  const disablesIpv6 = exposed.some(({ address }) => isIpv6(address)) ? '0' : '1';
  return [
    // A strict reverse path filter then expects the nodes' addresses on the bridge.
    [`net/ipv4/conf/${bridge}/src_valid_mark`, '1'],
    // That filter would reject an ARP request from a node's address, because ARP has no mark.
    [`net/ipv4/conf/${bridge}/arp_announce`, '2'],
    // Source NAT has given the packets one of this host's addresses.
    [`net/ipv4/conf/${NODE_VETH.exit}/accept_local`, '1'],
    [`net/ipv4/conf/${NODE_VETH.exit}/rp_filter`, '2'],
    ...Object.values(NODE_VETH).map((name): [string, string] => [
      `net/ipv6/conf/${name}/disable_ipv6`,
      disablesIpv6,
    ]),
  ];
}
