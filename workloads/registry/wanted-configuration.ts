/**
 * What the interface of a workload is to have, as it follows from its line in the book and the
 * present state of this host. reconciler.ts sees to it, at the attach and whenever one of them
 * changes, so that old workloads look like new ones.
 */
import type { Resolver } from '../../core/io/netns-resolver.js';
import { type Cidr, cidrContains, familyOf, type Ip, parseCidr } from '../../core/ip.js';
import type { RouteOut, StoredWorkload } from './workload-book.js';

export interface HostState {
  /** On the overlay, in the order in which they were exposed, each with its twin. */
  readonly addresses: readonly Cidr[];
  readonly forwardsIpv6: boolean;
  /** @returns where a workload with this gateway can ask for names; null: nowhere. */
  readonly resolverBeside: (gateway: Ip) => Resolver | null;
}

export interface Configuration {
  readonly routes: readonly RouteOut[];
  readonly resolver: Resolver | null;
}

/** Default routes of both families. */
export const ROUTES_OUT: readonly RouteOut[] = ['0.0.0.0/0', '::/0'].map((destination) => ({
  destination,
  gateway: null,
}));

/** @param cidrs of the workload, of both families. */
export function wantedConfiguration(
  { routes }: Pick<StoredWorkload, 'routes'>,
  cidrs: readonly Cidr[],
  { addresses, forwardsIpv6, resolverBeside }: HostState,
): Configuration {
  const hasIpv4 = cidrs.some(({ address }) => familyOf(address) === 4);
  const gatewayOf = (family: 4 | 6): Ip | null => {
    // With a route that leads nowhere, programs would wait before they try IPv4.
    if (family === 6 && hasIpv4 && !forwardsIpv6) return null;
    // Each must see the other as a neighbour, and their prefixes may differ.
    const isBeside = (own: Cidr): boolean =>
      familyOf(own.address) === family &&
      cidrs.some((cidr) => cidrContains(own, cidr.address) && cidrContains(cidr, own.address));
    return addresses.find(isBeside)?.address ?? null;
  };
  const wanted = routes.map(({ destination }) => ({
    destination,
    gateway: gatewayOf(familyOf(parseCidr(destination).address)),
  }));
  const [gateway] = wanted.flatMap((route) => route.gateway ?? []);
  return { routes: wanted, resolver: gateway === undefined ? null : resolverBeside(gateway) };
}
