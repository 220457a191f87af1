/** Describes the host's own network, and answers the questions that LAN routing asks about it. */

import type { LinkState, RouteState } from '../../../host/linux/link-state.js';
import { type Cidr, cidrContains, cidrsOverlap } from '../../../lib/core/ip.js';

export interface HostSnapshot {
  /** The name of the overlay bridge. */
  readonly bridge: string;
  /** The IPAM range, or null if IPAM is disabled. */
  readonly allocationRange: Cidr | null;
  /** This host's IPv4 overlay addresses. */
  readonly exposedCidrs: readonly Cidr[];
  readonly links: readonly LinkState[];
  /** The IPv4 routes of the main table. */
  readonly routes: readonly RouteState[];
}

export const overlapsOverlay = (
  { allocationRange, exposedCidrs }: HostSnapshot,
  network: Cidr,
): boolean =>
  [allocationRange ?? [], exposedCidrs].flat().some((cidr) => cidrsOverlap(cidr, network));

/**
 * Returns whether the network is covered by one of the routes. Default routes do not count. Neither
 * do routes with a prefix length of 1, because VPNs use a pair of them as a default route.
 */
export const covers = (routes: readonly RouteState[], { address, prefixLength }: Cidr): boolean =>
  routes.some(
    ({ destination }) =>
      destination.prefixLength > 1 &&
      destination.prefixLength <= prefixLength &&
      cidrContains(destination, address),
  );

/**
 * Returns the interfaces that have a route to the network, the most specific route first. Default
 * routes do not count, because two gateways could otherwise forward packets in a loop.
 */
export const listLanDevices = (
  { routes, bridge }: Pick<HostSnapshot, 'routes' | 'bridge'>,
  network: Cidr,
): string[] =>
  routes
    .filter((route) => covers([route], network) && !['', bridge].includes(route.device))
    .sort((a, b) => b.destination.prefixLength - a.destination.prefixLength)
    .map(({ device }) => device);

/** Returns the interface through which this host reaches a network, or null if there is none. */
export const findLanLink = (host: HostSnapshot, network: Cidr): LinkState | null =>
  listLanDevices(host, network)
    .map((device) => host.links.find(({ name }) => name === device))
    .find((link) => link?.carrier) ?? null;
