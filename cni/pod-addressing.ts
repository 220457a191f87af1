/**
 * Which addresses, gateways and routes a pod gets. Each of its families has a gateway and a default
 * route of its own; the configuration and other IPAM plugins may say otherwise.
 * Source: CNI specification 1.1.0 section 2; docs/reference/kubernetes.md 1.
 */
import { CniCode, CniError, type CniRequest } from '../api/cni.js';
import { MULTICAST_NETWORK } from '../core/host-cidr.js';
import {
  bitsOf,
  type Cidr,
  cidrContains,
  type Family,
  familyOf,
  formatCidr,
  type Ip,
  networkOf,
  parseCidr,
} from '../core/ip.js';
import type { Ipv6Twins } from '../core/ipv6-twins.js';
import { IPV6_MIN_MTU } from '../core/limits.js';
import type { PlannedRoute } from '../workloads/registry/connect.js';
import { type CniConfig, dnsOf, type Route } from './network-config.js';
import { type AttachmentResult, parseForeignResult, type ResultAddress } from './result.js';

const MULTICAST = ['ff00::/8', MULTICAST_NETWORK].map(parseCidr);
const ANYWHERE = { 4: parseCidr('0.0.0.0/0'), 6: parseCidr('::/0') } as const;

export const isOfFamily =
  (ip: Ip) =>
  ({ address }: Cidr): boolean =>
    familyOf(address) === familyOf(ip);

/**
 * Of an address from the allocator.
 * @param families in which pods get addresses. @throws {CniError}
 */
export function offerOf(
  config: CniConfig,
  granted: readonly Cidr[],
  twins: Ipv6Twins,
  families: readonly Family[],
): AttachmentResult {
  // Linux has no IPv6 on an interface with less.
  const isWide = !config.mtu || config.mtu >= IPV6_MIN_MTU;
  const all = isWide ? twins.complete(granted) : granted;
  const cidrs = families.flatMap((family) =>
    all.filter(({ address }) => familyOf(address) === family),
  );
  if (cidrs.length === 0) {
    throw new CniError(
      CniCode.failed,
      `pods of this node need IPv${families.join()} addresses, as the node has no others, and the ` +
        `router offers ${granted.map(formatCidr).join(' and ')}`,
      'see --ipalloc-range6, and whether the host has IPv6: net.ipv6.conf.all.disable_ipv6',
    );
  }
  const { gateway = null, routes = [] } = config.ipam;
  const ips = cidrs.map((address) => ({
    address,
    gateway: gateway !== null && isOfFamily(gateway)(address) ? gateway : null,
  }));
  return { interfaces: [], ips, routes, dns: dnsOf(config) };
}

/** @throws {CniError} */
export function foreignOffer({ ipamResult }: CniRequest, config: CniConfig): AttachmentResult {
  const foreign = parseForeignResult(ipamResult);
  return { ...foreign, dns: { ...foreign.dns, ...dnsOf(config) } };
}

/**
 * Without a list of routes there is a default route in each family. A given gateway is the only way
 * out: there is none in the other family then.
 * @param gatewayFor finds one for an address that needs it.
 */
export async function addRoutes(
  offer: AttachmentResult,
  config: CniConfig,
  gatewayFor: (address: Cidr) => Promise<Ip>,
): Promise<AttachmentResult> {
  // Another IPAM plugin gives all routes; it may leave the list out if there are none.
  const isDefault = config.ipam.routes === undefined && offer.routes.length === 0;
  const hasGateway = offer.ips.some(({ gateway }) => gateway !== null);
  const ips: ResultAddress[] = [];
  const routes: Route[] = [];
  for (const { address, gateway: known } of offer.ips) {
    const isSameFamily = isOfFamily(address.address);
    const isFirst = !ips.some((one) => isSameFamily(one.address));
    const own = isFirst ? offer.routes.filter(({ destination }) => isSameFamily(destination)) : [];
    const leavesByDefault = isFirst && isDefault && (known !== null || !hasGateway);
    const needsGateway = leavesByDefault || own.some(leadsToGateway);
    const gateway = known ?? (needsGateway ? await gatewayFor(address) : null);
    ips.push({ address, gateway });
    routes.push(...own);
    if (leavesByDefault && gateway !== null) {
      routes.push({ destination: ANYWHERE[familyOf(gateway)], gateway });
    }
  }
  return { ...offer, ips, routes };
}

/** That of the pod. Multicast goes to the interface itself. */
const leadsToGateway = ({ destination, gateway }: Route): boolean =>
  gateway === null && !MULTICAST.some((network) => cidrContains(network, destination.address));

/** A gateway outside the pod's subnet needs a route of its own first. */
export function planRoutes({
  ips,
  routes,
}: Pick<AttachmentResult, 'ips' | 'routes'>): readonly PlannedRoute[] {
  return ips.flatMap(({ address, gateway }, index) => {
    const isSameFamily = isOfFamily(address.address);
    if (ips.findIndex((one) => isSameFamily(one.address)) !== index) return [];
    const planned = routes
      .map((route) => ({
        destination: networkOf(route.destination),
        gateway: leadsToGateway(route) ? gateway : route.gateway,
      }))
      .filter(({ destination }) => isSameFamily(destination));
    if (gateway === null || planned.length === 0) return planned;
    if (cidrContains(networkOf(address), gateway)) return planned;
    const itself = { address: gateway, prefixLength: bitsOf(gateway) };
    return [{ destination: itself, gateway: null }, ...planned];
  });
}
