/**
 * Computes a workload's desired routes and DNS settings from its registry entry and the host's
 * current state. reconciler.ts applies the result when the workload is attached, and whenever the
 * entry or the host's state changes.
 */
import type { ResolvConfSettings } from '../../lib/core/io/netns-resolv-conf.ts';
import { type Cidr, cidrContains, type Ip, ipFamily, parseCidr } from '../../lib/core/ip.ts';
import type { GatewayRoute, StoredWorkload } from './workload-registry.ts';

export interface HostGatewayState {
  /**
   * The host's overlay addresses, in the order in which they were added to the bridge. Each IPv4
   * address is followed by its derived IPv6 address.
   */
  readonly addresses: readonly Cidr[];
  readonly forwardsIpv6: boolean;
  /**
   * Returns the resolv.conf settings for a workload that uses the given gateway, or null if the
   * workload cannot use this host's DNS server.
   */
  readonly resolverForGateway: (gateway: Ip) => ResolvConfSettings | null;
}

export interface WorkloadNetworkConfig {
  readonly routes: readonly GatewayRoute[];
  readonly resolver: ResolvConfSettings | null;
}

/** The IPv4 and IPv6 default routes, with no gateway chosen yet. */
export const DEFAULT_ROUTES: readonly GatewayRoute[] = ['0.0.0.0/0', '::/0'].map((destination) => ({
  destination,
  gateway: null,
}));

/** Returns the routes and resolver for a workload that has the given IPv4 and IPv6 addresses. */
export function computeDesiredNetworkConfig(
  { routes }: Pick<StoredWorkload, 'routes'>,
  cidrs: readonly Cidr[],
  { addresses, forwardsIpv6, resolverForGateway }: HostGatewayState,
): WorkloadNetworkConfig {
  const hasIpv4 = cidrs.some(({ address }) => ipFamily(address) === 4);
  const gatewayOf = (family: 4 | 6): Ip | null => {
    // Do not give a dual-stack workload an IPv6 gateway if this host does not forward IPv6.
    // Applications would try IPv6 first and have to wait for a timeout.
    if (family === 6 && hasIpv4 && !forwardsIpv6) return null;
    // A host address can only be the workload's gateway if each address is in the other's subnet.
    // Both directions are checked because the prefix lengths may differ.
    const isOnLink = (hostCidr: Cidr): boolean =>
      ipFamily(hostCidr.address) === family &&
      cidrs.some(
        (cidr) => cidrContains(hostCidr, cidr.address) && cidrContains(cidr, hostCidr.address),
      );
    return addresses.find(isOnLink)?.address ?? null;
  };
  const wanted = routes.map(({ destination }) => ({
    destination,
    gateway: gatewayOf(ipFamily(parseCidr(destination).address)),
  }));
  const [gateway] = wanted.flatMap((route) => route.gateway ?? []);
  return { routes: wanted, resolver: gateway === undefined ? null : resolverForGateway(gateway) };
}
