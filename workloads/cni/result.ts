/**
 * Builds a pod's CNI result, formats it for each version of the specification, and parses the
 * results of other plugins. By default, each address family gets its own gateway and default route.
 * The network configuration or a third-party IPAM plugin can override this.
 * Source: CNI specification 0.2.0 to 1.1.0, "Result types"; spec/weave-net-2/kubernetes.md 1.
 */
import * as z from 'zod';
import { CniError, CniErrorCode, type CniRequest } from '../../lib/api/cni-endpoint.ts';
import { MULTICAST_NETWORK } from '../../lib/core/cidr-validation.ts';
import {
  type Cidr,
  cidrContains,
  type Family,
  formatCidr,
  type Ip,
  ipFamily,
  networkOf,
  parseCidr,
  parseIp,
  parseIpOrNull,
  toHostCidr,
} from '../../lib/core/ip.ts';
import type { Ipv4ToIpv6Mapping } from '../../lib/core/ipv6-mapping.ts';
import { IPV6_MIN_MTU } from '../../lib/core/limits.ts';
import type { PlannedRoute } from '../registry/workload-connector.ts';
import { type CniConfig, mergeDnsSettings, type PodRoute } from './network-config.ts';

/** Index of the pod's end of the veth pair in the `interfaces` list of a CNI result. */
const POD_INTERFACE = 1;
const MULTICAST = ['ff00::/8', MULTICAST_NETWORK].map(parseCidr);
const ANYWHERE = { 4: parseCidr('0.0.0.0/0'), 6: parseCidr('::/0') } as const;

export interface CniResultInterface {
  readonly name: string;
  readonly mac: string;
  /** Path of the network namespace. Omitted for the host end of the veth pair. */
  readonly sandbox?: string;
}

/** A pod address and its gateway. */
interface CniResultAddress {
  readonly address: Cidr;
  readonly gateway: Ip | null;
}

/** The result of attaching a pod, in a form that is independent of the CNI version. */
export interface CniAttachmentResult {
  /** The host end of the veth pair, followed by the pod end. Empty for an IPAM plugin. */
  readonly interfaces: readonly CniResultInterface[];
  /** The pod's addresses, with IPv4 first. */
  readonly ips: readonly CniResultAddress[];
  readonly routes: readonly PodRoute[];
  readonly dns: Readonly<Record<string, unknown>>;
}

/**
 * Formats a result for the runtime.
 * @param previous The result of the earlier plugins in the chain, which this one extends. Chains
 *   exist since CNI 0.3.0.
 */
export function formatCniResult(
  version: string,
  { interfaces, ips, routes, dns }: CniAttachmentResult,
  previous: PrevResult = parsePrevResult({}),
): Record<string, unknown> {
  const routesField = (some: readonly object[]): object =>
    some.length === 0 ? {} : { routes: some };
  if (version.startsWith('0.1.') || version.startsWith('0.2.')) {
    const part = (family: Family): object => {
      const first = ips.find(({ address }) => ipFamily(address.address) === family);
      if (first === undefined) return {};
      const { address, ...gateway } = formatAddress(first);
      const familyRoutes = routes.filter(
        ({ destination }) => ipFamily(destination.address) === family,
      );
      return {
        [`ip${family}`]: { ip: address, ...gateway, ...routesField(familyRoutes.map(formatRoute)) },
      };
    };
    return { cniVersion: version, ...part(4), ...part(6), dns };
  }
  const place =
    interfaces.length === 0 ? {} : { interface: previous.interfaces.length + POD_INTERFACE };
  const ownIps = ips.map((ip) => ({
    // CNI 1.0.0 removed the `version` field.
    ...(version.startsWith('0.') ? { version: `${ipFamily(ip.address.address)}` } : {}),
    ...place,
    ...formatAddress(ip),
  }));
  return {
    cniVersion: version,
    ...(interfaces.length === 0 ? {} : { interfaces: [...previous.interfaces, ...interfaces] }),
    ips: [...previous.ips, ...ownIps],
    ...routesField([...previous.routes, ...routes.map(formatRoute)]),
    dns: { ...previous.dns, ...dns },
  };
}

const formatAddress = ({ address, gateway }: CniResultAddress) => ({
  address: formatCidr(address),
  ...(gateway === null ? {} : { gateway }),
});

const formatRoute = ({ destination, gateway }: PodRoute) => ({
  dst: formatCidr(destination),
  ...(gateway === null ? {} : { gw: gateway }),
});

const foreignRoute = z.object({ dst: z.string(), gw: z.string().optional() });
const addressFields = { gateway: z.string().optional() };
const foreignPart = z
  .object({ ip: z.string(), ...addressFields, routes: z.array(foreignRoute).optional() })
  .optional();
const foreignResult = z.object({
  ip4: foreignPart,
  ip6: foreignPart,
  ips: z.array(z.object({ address: z.string(), ...addressFields })).optional(),
  routes: z.array(foreignRoute).optional(),
  dns: z.record(z.string(), z.unknown()).optional(),
});

/**
 * Parses the result of a third-party IPAM plugin.
 * @throws {CniError} If the result contains no address.
 * @throws {DecodeError} If an address is invalid.
 */
function parseDelegatedIpamResult(value: unknown): CniAttachmentResult {
  const { ip4, ip6, ips = [], routes = [], dns = {} } = foreignResult.safeParse(value).data ?? {};
  const old = [ip4, ip6].flatMap((part) => part ?? []);
  const all = [...old.map(({ ip, gateway }) => ({ address: ip, gateway })), ...ips];
  if (all.length === 0) {
    throw new CniError(CniErrorCode.failed, 'the IPAM plugin returned no address; check its log');
  }
  const addresses = all.map(({ address, gateway }) => ({
    address: parseCidr(address),
    gateway: gateway === undefined || gateway === '' ? null : parseIp(gateway),
  }));
  return {
    interfaces: [],
    ips: addresses.sort((a, b) => ipFamily(a.address.address) - ipFamily(b.address.address)),
    routes: [...old.flatMap((part) => part.routes ?? []), ...routes].map(({ dst, gw }) => ({
      destination: parseCidr(dst),
      gateway: parseIpOrNull(gw ?? ''),
    })),
    dns,
  };
}

/** Unknown fields are kept, because a later plugin in the chain may need them. */
const listOf = <Shape extends z.ZodRawShape>(shape: Shape) =>
  z
    .array(z.looseObject(shape))
    .nullish()
    .transform((list) => list ?? []);
const prevResultSchema = z.object({
  interfaces: listOf({ name: z.string(), sandbox: z.string().optional() }),
  ips: listOf({ address: z.string(), interface: z.number().int().optional() }),
  routes: listOf({ dst: z.string() }),
  dns: z.record(z.string(), z.unknown()).nullish(),
});
type PrevResult = z.output<typeof prevResultSchema>;

/**
 * Parses `prevResult`. In an ADD, it is the result of the earlier plugins in the chain. In a CHECK,
 * it is the result of the whole chain's ADD.
 * @throws {CniError} If it is malformed.
 */
export function parsePrevResult(value: unknown): PrevResult {
  const parsed = prevResultSchema.safeParse(value);
  if (parsed.success) return parsed.data;
  throw new CniError(
    CniErrorCode.invalidConfig,
    'prevResult: expected the result of the previous ADD',
  );
}

/** Returns the IP addresses that a result lists for the pod interface `ifName`. */
export function addressesFromPrevResult({ interfaces, ips }: PrevResult, ifName: string): string[] {
  return ips
    .filter(({ interface: at }) => {
      const owner = at === undefined ? undefined : interfaces[at];
      return owner?.name === ifName && Boolean(owner.sandbox);
    })
    .map(({ address }) => formatCidr(parseCidr(address)));
}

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
    if (cidrContains(address, gateway)) return planned;
    return [{ destination: toHostCidr(gateway), gateway: null }, ...planned];
  });
}
