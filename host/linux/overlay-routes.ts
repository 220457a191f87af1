/**
 * Decides where this host sends packets for its overlay subnets. The main routing table cannot be
 * trusted with that, because a DHCP server or an IPv6 router on the LAN can add a more specific
 * route to it, and would then receive the packets in plaintext (CVE-2024-3661).
 *
 * The overlay table therefore holds only the routes over the bridge, and those to this host's own
 * LANs. Machines elsewhere that have an address in the subnet can still connect to this host, so
 * that no administrator is locked out. These rules apply to each subnet:
 *
 *    sent by this host, on the router's ports   main      peers behind a more specific route
 *    from 0.0.0.0, or from the overlay address  OVERLAY   the connections that this host opens
 *    from a network that this host serves       OVERLAY   a gateway's replies to other hosts
 *    sent by this host                          main      replies; only more specific routes
 *    sent by this host                          REPLY     replies; another VPN or the default route
 *    all others                                 OVERLAY   forwarded packets
 *
 * IPv6 needs only the last rule, because no other network uses the overlay's prefix.
 */
import { OVERLAY_ROUTING_TABLE, REPLY_ROUTING_TABLE } from '../../lib/api/host-resource-names.ts';
import { cidrListIncludesCidr } from '../../lib/core/cidr-validation.ts';
import {
  type Cidr,
  cidrCovers,
  FAMILIES,
  ipFamily,
  isIpv6,
  networkOf,
  toHostCidr,
} from '../../lib/core/ip.ts';
import {
  type KernelRouteEntry,
  type RoutingRule,
  RT_TABLE_MAIN,
} from '../../lib/sys/netlink/route-messages.ts';
import type { RouteNetlink } from '../../lib/sys/netlink/rtnetlink.ts';
import { type NetnsHandle, withNetlink } from './netns-manager.ts';
import {
  createRoutingRule,
  hasExactRules,
  NO_SOURCE,
  syncPolicyRouting,
} from './policy-routing.ts';
import { EARLY_PRIORITIES, LATE_PRIORITIES, skipEarlyRules } from './rule-order.ts';
import { listMeshSourcePorts } from './underlay-routes.ts';

export interface OverlayRoutingPlan {
  /** The name of the overlay bridge. */
  readonly bridge: string;
  /** This host's overlay addresses, in both families. */
  readonly addresses: readonly Cidr[];
  /** The networks in which other hosts may reach this host's own addresses over the overlay. */
  readonly servedNetworks: readonly Cidr[];
  /** The router's base port number (`--port`). */
  readonly meshPort: number;
  /** Whether replies from this host's other addresses may follow the default route. */
  readonly repliesOverUplink: boolean;
}

/**
 * Installs the rules and tables, or removes them if the plan has no address. Idempotent.
 * @param routesChanged Whether the main table may have changed since the last call. If not, the
 *   slow read of that table is skipped.
 * @throws {SysError} If a netlink request fails.
 */
export const syncOverlayRoutes = (
  netns: NetnsHandle,
  plan: OverlayRoutingPlan,
  routesChanged: boolean,
): void =>
  withNetlink(netns, (netlink) => {
    const rules = plan.addresses.flatMap((cidr) => buildRules(cidr, plan));
    const spec = { purpose: 'overlay', families: FAMILIES, rules } as const;
    if (!routesChanged && hasExactRules(netlink, spec)) return;
    const main = FAMILIES.flatMap((family) => netlink.routes(family));
    const uplinks = main.filter(
      ({ destination: { address, prefixLength }, interfaceIndex }) =>
        prefixLength === 0 && !isIpv6(address) && interfaceIndex !== 0,
    );
    const routes = {
      [OVERLAY_ROUTING_TABLE]: listOverlayRoutes(netlink, main, plan),
      [REPLY_ROUTING_TABLE]: plan.repliesOverUplink && rules.length > 0 ? uplinks : [],
    };
    syncPolicyRouting(netlink, { ...spec, routes });
  });

function listOverlayRoutes(
  netlink: RouteNetlink,
  main: readonly KernelRouteEntry[],
  plan: OverlayRoutingPlan,
): KernelRouteEntry[] {
  const bridge = netlink.links().find(({ name }) => name === plan.bridge);
  // The kernel rejects a route over an interface that is down. A bridge in a VRF has its own table.
  if (!bridge?.isUp || bridge.masterIndex !== 0) return [];
  const local = FAMILIES.flatMap((family) => netlink.addresses(family));
  const on = (index: number): Cidr[] => local.filter((cidr) => cidr.interfaceIndex === index);
  const assigned = plan.addresses.filter((cidr) => cidrListIncludesCidr(on(bridge.index), cidr));
  const isTrusted = ({ destination, interfaceIndex, gateway }: KernelRouteEntry): boolean =>
    interfaceIndex === 0 ||
    interfaceIndex === bridge.index ||
    (gateway === null && cidrListIncludesCidr(on(interfaceIndex).map(networkOf), destination));
  return [
    // On a host with VRFs, the rule for the `local` table may come after ours.
    ...assigned.map(({ address }) => ({
      destination: toHostCidr(address),
      interfaceIndex: 0,
      gateway: null,
      isThrow: true,
    })),
    // These are not copied, because another program may have replaced them in the main table.
    ...assigned.map((cidr) => ({
      destination: networkOf(cidr),
      interfaceIndex: bridge.index,
      gateway: null,
      source: isIpv6(cidr.address) ? undefined : cidr.address,
    })),
    ...main.filter(
      (route) => assigned.some((cidr) => cidrCovers(cidr, route.destination)) && isTrusted(route),
    ),
  ];
}

function buildRules(cidr: Cidr, plan: OverlayRoutingPlan): RoutingRule[] {
  const { meshPort, servedNetworks, repliesOverUplink } = plan;
  const { address, prefixLength } = cidr;
  const rule = (step: number, table: number, fields: Partial<RoutingRule> = {}): RoutingRule =>
    createRoutingRule(ipFamily(address), {
      priority: EARLY_PRIORITIES.overlay + step,
      table,
      destination: networkOf(cidr),
      ...fields,
    });
  const last = rule(4, OVERLAY_ROUTING_TABLE);
  if (isIpv6(address)) return [last];
  const isLocalOrigin = true;
  const [ports] = listMeshSourcePorts(meshPort);
  const reply = rule(3, REPLY_ROUTING_TABLE, { isLocalOrigin });
  const replies = [
    ...skipEarlyRules([reply]),
    { ...reply, priority: LATE_PRIORITIES.overlayReplies },
  ];
  return [
    rule(0, RT_TABLE_MAIN, { isLocalOrigin, sourcePorts: ports }),
    rule(0, RT_TABLE_MAIN, { isLocalOrigin, destinationPorts: ports }),
    ...[NO_SOURCE, toHostCidr(address), ...servedNetworks].map((source) =>
      rule(1, OVERLAY_ROUTING_TABLE, { source }),
    ),
    rule(2, RT_TABLE_MAIN, { isLocalOrigin, suppressPrefixLength: prefixLength }),
    ...(repliesOverUplink ? replies : []),
    last,
  ];
}
