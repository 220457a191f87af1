/** Reads the routes of other programs' VPNs, which often keep them outside the main table. */
import { cidrListIncludesCidr } from '../../lib/core/cidr-validation.ts';
import { type Cidr, FAMILIES, isLinkLocal, networkOf } from '../../lib/core/ip.ts';
import type { RouteChange } from '../../lib/sys/netlink/route-events.ts';
import { BUILTIN_ROUTING_TABLE_IDS, RT_TABLE_MAIN } from '../../lib/sys/netlink/route-messages.ts';
import type { NetlinkLink, RouteNetlink } from '../../lib/sys/netlink/rtnetlink.ts';
import { isOwnTable } from './policy-routing.ts';
import { isCatchAll } from './rule-order.ts';

/** The mark of the packets that carry Tailscale's tunnels. Source: its tsconst/linuxfw.go. */
export const TAILSCALE_BYPASS_MARK = { value: 0x8_0000, mask: 0xff_0000 };

export interface TunnelRoute {
  readonly destination: Cidr;
  /** The name of the tunnel's interface. */
  readonly device: string;
  readonly table: number;
}

/** Returns whether an interface is a VPN's. A TAP device, which has a MAC address, is not. */
export const isVpnTunnel = ({ kind, mac }: Pick<NetlinkLink, 'kind' | 'mac'>): boolean =>
  kind === 'wireguard' || (kind === 'tun' && mac === '');

/** Returns false for a default route, and for the two /1 routes that VPNs use in its place. */
export const isSpecificRoute = ({ destination }: { readonly destination: Cidr }): boolean =>
  destination.prefixLength > 1;

/** Returns the tunnels' routes in the tables that apply to all traffic. */
function readAllRoutes(netlink: RouteNetlink, tunnels: readonly NetlinkLink[]): TunnelRoute[] {
  if (tunnels.length === 0) return [];
  return FAMILIES.flatMap((family) => {
    const rules = netlink.rules(family).filter((rule) => !rule.action && isCatchAll(rule));
    const tables = new Set([RT_TABLE_MAIN, ...rules.map(({ table }) => table)]);
    return [...tables]
      .filter((table) => !isOwnTable(table))
      .flatMap((table) =>
        tunnels.flatMap(({ index, name }) =>
          netlink
            .routes(family, table, index)
            .map(({ destination }) => ({ destination, device: name, table })),
        ),
      );
  });
}

/**
 * Returns the routes over VPN tunnels that apply to all traffic, except default routes. It leaves
 * out the copies of this host's own subnets that Tailscale adds while it uses an exit node.
 */
export function readTunnelRoutes(
  netlink: RouteNetlink,
  links: readonly NetlinkLink[],
): TunnelRoute[] {
  const tunnels = links.filter(isVpnTunnel);
  if (tunnels.length === 0) return [];
  const attached = netlink
    .addresses()
    .filter(({ interfaceIndex }) => !tunnels.some(({ index }) => index === interfaceIndex))
    .map(networkOf);
  return readAllRoutes(netlink, tunnels).filter(
    (route) => isSpecificRoute(route) && !cidrListIncludesCidr(attached, route.destination),
  );
}

/**
 * Returns the names of the VPN tunnels that lead to particular networks, and not to the Internet.
 * A VPN that leaves out the private ranges has no default route, but routes such as 32.0.0.0/3.
 */
export function readSiteTunnels(netlink: RouteNetlink, links: readonly NetlinkLink[]): string[] {
  const routes = readAllRoutes(netlink, links.filter(isVpnTunnel)).filter(
    ({ destination }) => !isLinkLocal(destination),
  );
  return [...Map.groupBy(routes, ({ device }) => device)].flatMap(([device, own]) =>
    own.some(({ destination }) => destination.prefixLength <= 3) ? [] : device,
  );
}

/**
 * Returns whether the router has to look at a changed route. In other programs' tables, those are the
 * default routes, and the routes that lead into a tunnel or may lead over the overlay bridge.
 * @param findLink Returns an interface, or undefined if it is not known.
 */
export function isFollowedRoute(
  { table, route }: RouteChange,
  findLink: (index: number) => NetlinkLink | undefined,
): boolean {
  if (BUILTIN_ROUTING_TABLE_IDS.includes(table) || isOwnTable(table)) return true;
  if (!isSpecificRoute(route)) return true;
  if (route.interfaceIndex === 0) return false;
  const link = findLink(route.interfaceIndex);
  if (link === undefined || isVpnTunnel(link) || link.tunnelRemoteIp !== null) return true;
  const parent = link.peerNetnsId === null ? findLink(link.peerIndex) : undefined;
  return link.kind === 'bridge' || parent?.kind === 'bridge';
}
