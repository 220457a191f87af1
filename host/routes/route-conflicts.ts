/** Finds conflicts between overlay addresses and the host's other routes. */

import {
  type Cidr,
  cidrContains,
  cidrCovers,
  cidrsOverlap,
  formatCidr,
  getAddressBitLength,
  type Ip,
  isIpv6,
  networkOf,
} from '../../lib/core/ip.ts';
import { formatIpv4, type Ipv4, toIpv4 } from '../../lib/core/numeric-ipv4.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { formatRouteDestination, isDefaultRoute, type RouteState } from '../linux/link-state.ts';
import { isSpecificRoute } from '../linux/other-tunnels.ts';
import { OVERLAY_SHADOWED } from '../problems.ts';

/** Maximum number of conflicting routes to report for each network. */
const MAX_SHOWN = 5;

/**
 * Matches the interface names of Flannel, Calico, Cilium, kube-router, Antrea and OVN. These
 * interfaces remain on the host after the CNI plugin is removed.
 */
const OTHER_CNI_INTERFACES =
  /^(cni0|flannel|cali|vxlan\.calico|tunl0|cilium|kube-bridge|antrea|ovn)/;

/** Describes the routes that overlap the network, for example `10.40.0.0/16 over "eth1"`. */
export function describeOverlappingRoutes(
  network: Cidr,
  otherRoutes: readonly RouteState[],
): string[] {
  return otherRoutes
    .filter(isSpecificRoute)
    .filter(({ destination }) => cidrsOverlap(network, destination))
    .map(
      ({ destination, device }) =>
        `${formatRouteDestination(destination)} ` +
        (device === ''
          ? '(a blackhole or unreachable route; see "ip route")'
          : `over "${device}"`) +
        (OTHER_CNI_INTERFACES.test(device)
          ? ' (belongs to another pod network; uninstall it and reboot this host)'
          : ''),
    );
}

/** Returns a message for each route that sends the address to another interface. */
export function describeAddressConflicts(cidr: Cidr, otherRoutes: readonly RouteState[]): string[] {
  return otherRoutes
    .filter((route) => isSpecificRoute(route) && cidrContains(route.destination, cidr.address))
    .map(({ destination, device }) => {
      const address = formatCidr(cidr);
      const network = formatRouteDestination(destination);
      return device === ''
        ? `address ${address} is in ${network}, which this host treats as unreachable`
        : `address ${address} is in ${network}, which this host reaches over "${device}"`;
    });
}

/**
 * Checks whether an address can safely be added to the bridge. Returns null if it can, or otherwise
 * a message that explains the conflict.
 *
 * Adding an address routes its whole subnet to the bridge. That breaks the host's connections if
 * the subnet belongs to another interface, or contains the default gateway or a peer.
 * @param otherRoutes The routes through interfaces other than the bridge.
 * @param localAddresses This host's addresses on those interfaces.
 * @param peerAddresses The underlay addresses of the connected peers.
 */
export function findSubnetConflict(
  cidr: Cidr,
  otherRoutes: readonly RouteState[],
  localAddresses: readonly Cidr[] = [],
  peerAddresses: readonly Ip[] = [],
): string | null {
  const network = networkOf(cidr);
  const shown = formatCidr(network);
  const refuse = (why: string): string =>
    `${formatCidr(cidr)}: ${why}, so this address would break existing connections. Choose an address in a different subnet`;
  const same = otherRoutes.find(({ destination }) => formatCidr(destination) === shown);
  if (same?.device === '') return refuse(`this host treats ${shown} as unreachable`);
  if (same !== undefined) return refuse(`this host reaches ${shown} over "${same.device}"`);
  for (const { gateway, device } of otherRoutes.filter(isDefaultRoute)) {
    if (gateway === null || !cidrContains(network, gateway)) continue;
    // The default gateway is inside the new subnet. This is safe only if a more specific route
    // keeps the gateway reachable.
    //
    // If this host's underlay address is also in the subnet, a /32 route to the gateway is not
    // enough. The other machines on the underlay would still become unreachable.
    const hasNeighbours = localAddresses.some(({ address }) => cidrContains(network, address));
    const isSafe = otherRoutes.some(
      ({ destination, gateway: next }) =>
        next === null &&
        destination.prefixLength > network.prefixLength &&
        (destination.prefixLength < getAddressBitLength(gateway) || !hasNeighbours) &&
        cidrContains(destination, gateway),
    );
    if (isSafe) continue;
    return refuse(`the default gateway ${gateway} on "${device}" is in ${shown}`);
  }
  const lost = peerAddresses.find(
    (address) =>
      cidrContains(network, address) &&
      !otherRoutes.some(
        ({ destination }) =>
          destination.prefixLength > network.prefixLength && cidrContains(destination, address),
      ),
  );
  return lost === undefined ? null : refuse(`the underlay address of peer ${lost} is in ${shown}`);
}

/**
 * Returns an error message if assigning the address would shadow part of a wider route, such as a
 * VPN's 10.0.0.0/8. Returns null otherwise.
 * @param otherRoutes The routes through interfaces other than the bridge.
 */
export function findConflictWithSupernetRoute(
  cidr: Cidr,
  otherRoutes: readonly RouteState[],
): string | null {
  const network = networkOf(cidr);
  const wider = otherRoutes.find(
    (route) =>
      !isDefaultRoute(route) &&
      route.device !== '' &&
      route.destination.prefixLength < network.prefixLength &&
      cidrContains(route.destination, network.address),
  );
  if (wider === undefined) return null;
  const shown = formatCidr(network);
  return `${shown} overlaps this host's route to ${formatRouteDestination(wider.destination)} over "${wider.device}". If ${shown} is unused on that network, run 'weave expose --closed'`;
}

/**
 * Returns a warning for each route that claims part of the overlay range for another interface.
 * VPNs and Wi-Fi networks can add such routes at any time. overlay-routes.ts overrides most.
 * @param exposed This host's overlay addresses.
 * @param deviceTo Returns the egress interface for an address.
 */
export function describeRoutesShadowingOverlay(
  exposed: readonly Cidr[],
  otherRoutes: readonly RouteState[],
  deviceTo: (address: Ip) => string,
): Problem[] {
  const networks = [...new Map(exposed.map((cidr) => [formatCidr(networkOf(cidr)), cidr]))];
  return networks.flatMap(([shown, cidr]) =>
    otherRoutes
      .filter(({ destination }) => cidrCovers(cidr, destination))
      .slice(0, MAX_SHOWN)
      .map(({ destination, device }) => {
        const range = formatRouteDestination(destination);
        const how = device === '' ? 'marked as unreachable' : `routed over "${device}"`;
        const isUsed = device === '' || deviceTo(destination.address) === device;
        const effect = isUsed
          ? 'cannot reach workloads in it'
          : 'ignores that route, except for replies';
        const text = `${range} is part of the overlay network ${shown} but is ${how}, so this host ${effect}`;
        return OVERLAY_SHADOWED.create(`routes/${range}`, text);
      }),
  );
}

/**
 * Returns a warning for each overlay network that is diverted by a policy routing rule. VPNs add
 * such rules, which take precedence over the main table.
 * @param deviceTo Returns the egress interface for an address.
 */
export function describeIpRulesShadowingOverlay(
  exposed: readonly Cidr[],
  bridge: string,
  deviceTo: (address: Ip) => string,
): Problem[] {
  return exposed.flatMap((cidr) => {
    // The check below looks up the route to another IPv4 address in the same subnet. Skip IPv6
    // subnets, and skip subnets smaller than /29 because they may have no suitable address.
    if (isIpv6(cidr.address) || cidr.prefixLength > 29) return [];
    const neighbour = formatIpv4(((toIpv4(cidr.address) ^ 2) >>> 0) as Ipv4);
    const device = deviceTo(neighbour);
    // Local addresses are routed to the loopback interface, which is not a conflict.
    if (device === bridge || device === 'lo' || device === '') return [];
    const range = formatCidr(networkOf(cidr));
    const text = `a policy routing rule (see "ip rule") sends the overlay network ${range} over "${device}", so this host cannot reach workloads in it`;
    return OVERLAY_SHADOWED.create(`routes/${range}`, text);
  });
}
