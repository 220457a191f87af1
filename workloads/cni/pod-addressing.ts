/**
 * Determines a pod's addresses, gateways and routes. By default, each address family gets its own
 * gateway and default route. The network configuration or a third-party IPAM plugin can override
 * this.
 * Source: CNI specification 1.1.0 section 2; docs/weave-net-2/kubernetes.md 1.
 */
import { CniError, CniErrorCode, type CniRequest } from '../../lib/api/cni-endpoint.js';
import { MULTICAST_NETWORK } from '../../lib/core/cidr-validation.js';
import {
  type Cidr,
  cidrContains,
  type Family,
  formatCidr,
  getAddressBitLength,
  type Ip,
  ipFamily,
  networkOf,
  parseCidr,
} from '../../lib/core/ip.js';
import type { Ipv4ToIpv6Mapping } from '../../lib/core/ipv6-mapping.js';
import { IPV6_MIN_MTU } from '../../lib/core/limits.js';
import type { PlannedRoute } from '../registry/workload-connector.js';
import { type CniConfig, mergeDnsSettings, type PodRoute } from './network-config.js';
import {
  type CniAttachmentResult,
  type CniResultAddress,
  parseDelegatedIpamResult,
} from './result.js';

const MULTICAST = ['ff00::/8', MULTICAST_NETWORK].map(parseCidr);
const ANYWHERE = { 4: parseCidr('0.0.0.0/0'), 6: parseCidr('::/0') } as const;

export const createIpFamilyFilter =
  (ip: Ip) =>
  ({ address }: Cidr): boolean =>
    ipFamily(address) === ipFamily(ip);

/**
 * Builds a CNI result from the addresses that the router's IP allocator assigned to a pod.
 * @param families The IP families (IPv4, IPv6 or both) in which the pod should have an address.
 * @throws {CniError} If the pod would have no address in any of those families.
 */
export function buildCniResultFromAllocator(
  config: CniConfig,
  granted: readonly Cidr[],
  ipv6Mapping: Ipv4ToIpv6Mapping,
  families: readonly Family[],
): CniAttachmentResult {
  // Linux disables IPv6 on interfaces whose MTU is below 1280.
  const supportsIpv6 = !config.mtu || config.mtu >= IPV6_MIN_MTU;
  const all = supportsIpv6 ? ipv6Mapping.withDerived(granted) : granted;
  const cidrs = families.flatMap((family) =>
    all.filter(({ address }) => ipFamily(address) === family),
  );
  if (cidrs.length === 0) {
    throw new CniError(
      CniErrorCode.failed,
      `this node uses IPv${families.join()}, so its pods need IPv${families.join()} addresses, but the router can only assign ${granted.map(formatCidr).join(' and ')}`,
      'check --ipalloc-range6, and that IPv6 is enabled on the host (net.ipv6.conf.all.disable_ipv6)',
    );
  }
  const { gateway = null, routes = [] } = config.ipam;
  const ips = cidrs.map((address) => ({
    address,
    gateway: gateway !== null && createIpFamilyFilter(gateway)(address) ? gateway : null,
  }));
  return { interfaces: [], ips, routes, dns: mergeDnsSettings(config) };
}

/**
 * Builds a CNI result from the output of a third-party IPAM plugin.
 * @throws {CniError} If the plugin returned no address.
 */
export function buildCniResultFromDelegatedIpam(
  { ipamResult }: CniRequest,
  config: CniConfig,
): CniAttachmentResult {
  const foreign = parseDelegatedIpamResult(ipamResult);
  return { ...foreign, dns: { ...foreign.dns, ...mergeDnsSettings(config) } };
}

/**
 * Adds gateways and routes to a CNI result. If no routes are configured, default routes are added:
 * - If any address already has a gateway, only the IP families with a gateway get a default route.
 * - Otherwise, each of the pod's IP families gets a default route.
 * @param gatewayFor Returns the gateway to use for a pod address that has no gateway yet.
 */
export async function addRoutes(
  result: CniAttachmentResult,
  config: CniConfig,
  gatewayFor: (address: Cidr) => Promise<Ip>,
): Promise<CniAttachmentResult> {
  // Default routes are added only if neither the configuration nor a third-party IPAM plugin has
  // specified any routes.
  const isDefault = config.ipam.routes === undefined && result.routes.length === 0;
  const hasGateway = result.ips.some(({ gateway }) => gateway !== null);
  const ips: CniResultAddress[] = [];
  const routes: PodRoute[] = [];
  for (const { address, gateway: known } of result.ips) {
    const isSameFamily = createIpFamilyFilter(address.address);
    const isFirst = !ips.some((earlier) => isSameFamily(earlier.address));
    const familyRoutes = isFirst
      ? result.routes.filter(({ destination }) => isSameFamily(destination))
      : [];
    const needsDefaultRoute = isFirst && isDefault && (known !== null || !hasGateway);
    const needsGateway = needsDefaultRoute || familyRoutes.some(usesPodGateway);
    const gateway = known ?? (needsGateway ? await gatewayFor(address) : null);
    ips.push({ address, gateway });
    routes.push(...familyRoutes);
    if (needsDefaultRoute && gateway !== null) {
      routes.push({ destination: ANYWHERE[ipFamily(gateway)], gateway });
    }
  }
  return { ...result, ips, routes };
}

/**
 * Returns whether the pod's gateway should be the next hop of a route. This applies to routes that
 * specify no gateway of their own, except for multicast routes, which need no next hop.
 */
const usesPodGateway = ({ destination, gateway }: PodRoute): boolean =>
  gateway === null && !MULTICAST.some((network) => cidrContains(network, destination.address));

/**
 * Returns the routes to install in the pod. If a gateway is outside the pod's subnet, the list
 * starts with an on-link host route to that gateway.
 */
export function planPodRoutes({
  ips,
  routes,
}: Pick<CniAttachmentResult, 'ips' | 'routes'>): readonly PlannedRoute[] {
  return ips.flatMap(({ address, gateway }, index) => {
    const isSameFamily = createIpFamilyFilter(address.address);
    if (ips.findIndex((other) => isSameFamily(other.address)) !== index) return [];
    const planned = routes
      .map((route) => ({
        destination: networkOf(route.destination),
        gateway: usesPodGateway(route) ? gateway : route.gateway,
      }))
      .filter(({ destination }) => isSameFamily(destination));
    if (gateway === null || planned.length === 0) return planned;
    if (cidrContains(networkOf(address), gateway)) return planned;
    const itself = { address: gateway, prefixLength: getAddressBitLength(gateway) };
    return [{ destination: itself, gateway: null }, ...planned];
  });
}
