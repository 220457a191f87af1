/**
 * Formats CNI results for each version of the specification, and parses the results of other
 * plugins.
 * Source: CNI specification 0.2.0, 0.3.1, 1.0.0, 1.1.0, section "Result types".
 */
import * as z from 'zod';
import { CniError, CniErrorCode } from '../../lib/api/cni-endpoint.js';
import {
  type Cidr,
  type Family,
  formatCidr,
  type Ip,
  ipFamily,
  parseCidr,
  parseIp,
  parseIpOrNull,
} from '../../lib/core/ip.js';
import type { PodRoute } from './network-config.js';

export interface CniResultInterface {
  readonly name: string;
  readonly mac: string;
  /** Path of the network namespace. Omitted for the host end of the veth pair. */
  readonly sandbox?: string;
}

/** A pod address and its gateway. */
export interface CniResultAddress {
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

/** Index of the pod's end of the veth pair in the `interfaces` list of a CNI result. */
const POD_INTERFACE = 1;

export function formatCniResult(
  version: string,
  { interfaces, ips, routes, dns }: CniAttachmentResult,
): Record<string, unknown> {
  const routesField = (some: readonly PodRoute[]): object =>
    some.length === 0 ? {} : { routes: some.map(formatRoute) };
  if (version.startsWith('0.1.') || version.startsWith('0.2.')) {
    const part = (family: Family): object => {
      const first = ips.find(({ address }) => ipFamily(address.address) === family);
      if (first === undefined) return {};
      const { address, ...gateway } = formatAddress(first);
      const familyRoutes = routes.filter(
        ({ destination }) => ipFamily(destination.address) === family,
      );
      return { [`ip${family}`]: { ip: address, ...gateway, ...routesField(familyRoutes) } };
    };
    return { cniVersion: version, ...part(4), ...part(6), dns };
  }
  const place = interfaces.length === 0 ? {} : { interface: POD_INTERFACE };
  return {
    cniVersion: version,
    ...(interfaces.length === 0 ? {} : { interfaces }),
    ips: ips.map((ip) => ({
      // CNI 1.0.0 removed the `version` field.
      ...(version.startsWith('0.') ? { version: `${ipFamily(ip.address.address)}` } : {}),
      ...place,
      ...formatAddress(ip),
    })),
    ...routesField(routes),
    dns,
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
export function parseDelegatedIpamResult(value: unknown): CniAttachmentResult {
  const parsed = foreignResult.safeParse(value);
  const { ip4, ip6, ips = [], routes = [], dns = {} } = parsed.success ? parsed.data : {};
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

const previousResult = foreignResult.extend({
  interfaces: z.array(z.object({ name: z.string(), sandbox: z.string().optional() })).default([]),
  ips: z
    .array(z.object({ address: z.string(), interface: z.number().int().optional() }))
    .default([]),
});

/**
 * Returns the IP addresses of the pod interface `ifName` according to `prevResult`. That
 * configuration field contains the result of the earlier CNI ADD command.
 * @throws {CniError} If `prevResult` is malformed.
 */
export function addressesFromPrevResult(value: unknown, ifName: string): string[] {
  const parsed = previousResult.safeParse(value);
  if (!parsed.success) {
    throw new CniError(
      CniErrorCode.invalidConfig,
      'prevResult: expected the result of the previous ADD',
    );
  }
  const { interfaces, ips } = parsed.data;
  return ips
    .filter(({ interface: at }) => {
      const owner = at === undefined ? undefined : interfaces[at];
      return owner?.name === ifName && Boolean(owner.sandbox);
    })
    .map(({ address }) => formatCidr(parseCidr(address)));
}
