/**
 * Plans the routes that lead pods to other Kubernetes nodes through the overlay, and the node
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
import { type Fact, OwnedFact } from '../../lib/core/facts.ts';
import {
  anyCidrContains,
  type Cidr,
  cidrContains,
  FAMILIES,
  getCidrBounds,
  type Ip,
  ipFamily,
  isIpv6,
  networkOf,
  parseCidr,
  selectFamily,
  toHostCidr,
} from '../../lib/core/ip.ts';
import type { KernelRouteEntry } from '../../lib/sys/netlink/route-messages.ts';
import type { RouteNetlink } from '../../lib/sys/netlink/rtnetlink.ts';
import { NODE_MARKS } from '../firewall/layout.ts';
import type { RoutedNodes } from '../firewall/node-traffic-rules.ts';
import type { HostNetworkContext } from '../linux/host-deps.ts';
import { NODE_VETH } from '../linux/interface-names.ts';
import type { LinkState } from '../linux/link-state.ts';
import { withNetlink } from '../linux/netns-manager.ts';
import { isVpnTunnel, readTunnelRoutes } from '../linux/other-tunnels.ts';
import { createRoutingRule } from '../linux/policy-routing.ts';
import { EARLY_PRIORITIES } from '../linux/rule-order.ts';
import type { KernelPlan } from '../reconciler/kernel-plan.ts';
import { type Reconciler, UNTIL_STOPPED } from '../reconciler/reconciler.ts';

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

interface NodeKernelPlan extends KernelPlan {
  /** The addresses that the firewall must know, or null if the routes stay as they are. */
  readonly nodes: RoutedNodes | null;
}

export interface NodeRouting {
  /** The addresses whose routes are in force. */
  readonly nodes: Fact<RoutedNodes>;
  /** @throws {SysError} If the kernel rejects the routes for the current facts. */
  settle(): Promise<void>;
}

/** @param readPlan Calls `planNodeRouting`, or returns null to keep the previous run's routes. */
export function addNodeRouting(
  context: HostNetworkContext,
  reconciler: Reconciler,
  readPlan: () => NodeKernelPlan | null,
): NodeRouting {
  const nodes = new OwnedFact(readRoutedNodes(context));
  const plan = reconciler.add(UNTIL_STOPPED, {
    name: 'routes/nodes',
    what: "the routes for pods' traffic to the other nodes",
    routing: 'nodes',
    plan: readPlan,
    onApplied(applied) {
      withNetlink(context.netns.host, (netlink) => setUpNodeVeth(netlink, context.config.bridge));
      if (applied.nodes !== null) nodes.value = applied.nodes;
    },
  });
  // The first plan may only create the veth.
  return { nodes, settle: () => plan.commit().then(() => plan.commit()) };
}

/** Reads the addresses from the previous run's routes, which stay until there is a plan. */
export const readRoutedNodes = (context: HostNetworkContext): RoutedNodes =>
  withNetlink(context.netns.host, (netlink) => {
    const read = (table: number) => FAMILIES.flatMap((family) => netlink.routes(family, table));
    const destinations = read(NODE_ROUTING_TABLE)
      .filter(({ gateway, interfaceIndex }) => gateway !== null || interfaceIndex === 0)
      .map(({ destination }) => destination.address);
    return {
      sources: [...new Set(read(NODE_DETOUR_ROUTING_TABLE).flatMap(({ source }) => source ?? []))],
      destinations,
      tunnelled: findTunnelled(context, destinations),
    };
  });

/** Returns the addresses to which another VPN has a route other than its default route. */
function findTunnelled({ netns, monitor }: HostNetworkContext, addresses: readonly Ip[]) {
  const { links } = monitor.interfaces('paths');
  const routes = withNetlink(netns.host, (netlink) => readTunnelRoutes(netlink, links));
  return addresses.flatMap((address) => {
    const covering = routes.filter(({ destination }) => cidrContains(destination, address));
    const devices = new Set(covering.map(({ device }) => device));
    return [...devices].map((device) => ({ address, device }));
  });
}

/**
 * A function of facts. The plan has no routes until `setUpNodeVeth` has been called.
 * @param exposed This host's overlay addresses, in both families.
 */
export function planNodeRouting(
  context: HostNetworkContext,
  links: readonly LinkState[],
  exposed: readonly Cidr[],
  plan: NodeRoutingPlan,
): NodeKernelPlan {
  const { config, monitor } = context;
  // udev applies the host's own `rp_filter` to a new veth, perhaps after this plan's.
  monitor.changeCount('sysctls');
  const sysctls = buildSysctls(config.bridge, exposed);
  const [bridge, veth] = [config.bridge, NODE_VETH.entry].map((wanted) =>
    links.find(({ name }) => name === wanted),
  );
  // The kernel rejects a route over an interface that is down, or with a missing source.
  if (!bridge?.up || !veth?.up) return { sysctls, routing: null, nodes: null };
  const assigned = monitor.interfaces('paths').addresses;
  const local = new Set(assigned.map(({ address }) => address));
  const subnets = exposed.filter(({ address }) => local.has(address)).map(networkOf);
  // Tailscale drops a packet that has one of its addresses and arrives on another interface.
  const tunnels = links.filter(isVpnTunnel);
  const usableSources = assigned.filter(
    ({ interfaceIndex }) => !tunnels.some(({ index }) => index === interfaceIndex),
  );
  const sources = plan.sources.filter((ip) => usableSources.some(({ address }) => address === ip));
  const usable = plan.routes.flatMap((route) => makeUsable(route, subnets, local));
  const routes = buildTables({ routes: usable, sources }, subnets, bridge, veth);
  const priority = EARLY_PRIORITIES.nodes;
  const rules = FAMILIES.filter((family) =>
    subnets.some(({ address }) => ipFamily(address) === family),
  ).flatMap((family) => [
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
  const destinations = usable.map(({ address }) => address);
  return {
    sysctls,
    routing: { purpose: 'nodes', families: FAMILIES, routes, rules },
    nodes: { sources, destinations, tunnelled: findTunnelled(context, destinations) },
  };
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
  const candidates = selectFamily(ipFamily(address), subnets);
  if (candidates.length === 0 || anyCidrContains(candidates, address)) return [];
  if (via === null) return [route];
  const subnet = candidates.find((candidate) => cidrContains(candidate, via));
  if (subnet === undefined) return [];
  const isBroadcast = getCidrBounds(subnet).includes(getCidrBounds(toHostCidr(via))[0]);
  return [local.has(via) || isBroadcast ? { address, via: null } : route];
}

function buildTables(
  { routes, sources }: NodeRoutingPlan,
  subnets: readonly Cidr[],
  bridge: LinkState,
  veth: LinkState,
): Record<number, KernelRouteEntry[]> {
  const direct = [
    ...subnets.map((destination) => ({ destination, interfaceIndex: bridge.index, gateway: null })),
    ...routes.map(({ address, via }) => ({
      destination: toHostCidr(address),
      interfaceIndex: via === null ? 0 : bridge.index,
      gateway: via,
    })),
  ];
  // Forwarding ignores a route's source. It is there for `readRoutedNodes`.
  const detour = direct.map((route) => {
    if (route.interfaceIndex === 0) return route;
    const source = sources.find((ip) => ipFamily(ip) === ipFamily(route.destination.address));
    return { ...route, interfaceIndex: veth.index, gateway: null, source };
  });
  return { [NODE_ROUTING_TABLE]: direct, [NODE_DETOUR_ROUTING_TABLE]: detour };
}

/** Creates or repairs the node veth, unless the bridge is missing. */
export function setUpNodeVeth(netlink: RouteNetlink, bridge: string): void {
  const mtu = netlink.findLink(bridge)?.mtu;
  if (mtu === undefined) return;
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
