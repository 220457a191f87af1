/** Decides which of its configured LANs this host can serve, and what it advertises. */

import type { LinkState, RouteState } from '../../../host/linux/link-state.ts';
import {
  type Cidr,
  cidrContains,
  cidrCovers,
  cidrsOverlap,
  formatCidr,
  isIpv6,
} from '../../../lib/core/ip.ts';
import { type Fix, fixByRunning, type Problem } from '../../../lib/core/problem.ts';
import { sh } from '../../../lib/core/shell.ts';
import { LAN_SILENT, ROUTE_NOT_ADVERTISED } from '../problems.ts';
import { type Offer, parseRoutedNetwork } from '../route-record.ts';

/** The host's own network, as far as LAN routing depends on it. */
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
export const covers = (routes: readonly RouteState[], network: Cidr): boolean =>
  routes.some(
    ({ destination }) => destination.prefixLength > 1 && cidrCovers(destination, network),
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

/** A LAN that was added with `weave route add` on this host, with the results of its probes. */
export interface LocalOffer {
  readonly offer: Omit<Offer, 'isActive' | 'nic'>;
  readonly isApproved: boolean;
  /** Whether another available gateway advertises the same network. */
  readonly hasOtherGateway: boolean;
}

export interface OfferPlan {
  /** The offer to advertise. */
  readonly offer: Offer;
  readonly network: Cidr;
  /** The interface that leads to the LAN, or null if there is none. */
  readonly device: string | null;
  /** Whether the offer is both active and approved, so that the firewall forwards its traffic. */
  readonly isServedLocally: boolean;
  readonly problem: Problem | null;
}

/** A reason why this host cannot offer a route, and the fix for an offer that already exists. */
interface OfferObstacle {
  readonly reason: string;
  readonly fix: Fix | string;
}

export const NO_ADDRESS = {
  reason: 'this host has no overlay address',
  fix: fixByRunning('weave expose --closed'),
};

export function planOffer(local: LocalOffer, host: HostSnapshot, isForwarding: boolean): OfferPlan {
  const { network: name, isSilent, isCutOff } = local.offer;
  const network = parseRoutedNetwork(name);
  const link = findLanLink(host, network);
  const obstacle =
    findOfferObstacle(host, network) ?? (isForwarding ? null : forwardingObstacle(host.bridge));
  if (obstacle !== null) {
    return {
      offer: { ...local.offer, isActive: false, nic: null },
      network,
      device: link?.name ?? null,
      isServedLocally: false,
      problem: describeObstacle(name, `not advertising a route to ${name}`, obstacle),
    };
  }
  const addresses = link?.addresses.map(({ address }) => address).filter((ip) => !isIpv6(ip));
  const address = addresses?.find((ip) => cidrContains(network, ip)) ?? addresses?.[0];
  const nic = link === null || address === undefined ? null : { address, mac: link.mac };
  const seemsCutOff = isSilent || (isCutOff && local.hasOtherGateway);
  const text = `this host seems to be cut off from ${name}, because no machine answers on ${link?.name}`;
  return {
    offer: { ...local.offer, isActive: true, nic },
    network,
    device: link?.name ?? null,
    isServedLocally: local.isApproved,
    problem: seemsCutOff ? LAN_SILENT.create(`routes/${name}`, text) : null,
  };
}

/** Returns why this host cannot act as a gateway for the network, or null if it can. */
export function findOfferObstacle(host: HostSnapshot, network: Cidr): OfferObstacle | null {
  const name = formatCidr(network);
  const withdraw = sh`withdraw the offer with 'weave route remove ${name}'`;
  if (overlapsOverlay(host, network))
    return { reason: `${name} overlaps the overlay network`, fix: withdraw };
  if (host.exposedCidrs.length === 0) return NO_ADDRESS;
  if (findLanLink(host, network) !== null) return null;
  return {
    reason: `this host has no route to ${name}, other than a default route ('ip route add' can add one)`,
    fix: `${ROUTE_NOT_ADVERTISED.advice}; if that network is permanently gone, ${withdraw}`,
  };
}

export const describeObstacle = (
  route: string,
  effect: string,
  { reason, fix }: OfferObstacle,
): Problem => ROUTE_NOT_ADVERTISED.create(`routes/${route}`, `${effect}: ${reason}`, fix);

export const forwardingObstacle = (bridge: string): OfferObstacle => ({
  reason: 'IP forwarding is disabled, and the router is not allowed to enable it',
  fix: sh`run 'sysctl -w net/ipv4/ip_forward=1 net/ipv4/conf/${bridge}/forwarding=1 | tee -a /etc/sysctl.d/90-forwarding.conf' on the host`,
});
