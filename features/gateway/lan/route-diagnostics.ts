/**
 * Checks whether a route really works, for `weave doctor` and `weave route`. The check asks the
 * kernel where it would send a packet, and pings the gateway and some machines behind it.
 */

import {
  formatReturnRouteAdvice,
  type ReturnRoute,
} from '../../../lib/api/allow-and-route-endpoints.ts';
import { type Cidr, cidrContains, getCidrBounds, type Ip } from '../../../lib/core/ip.ts';
import { formatIpv4, type Ipv4 } from '../../../lib/core/numeric-ipv4.ts';
import { createPassedCheck, type Fix, type Problem } from '../../../lib/core/problem.ts';
import {
  LAN_SILENT,
  OTHER_SITE,
  ROUTE_BLOCKED,
  ROUTE_NOT_USABLE,
  ROUTE_OVERRULED,
  ROUTE_UNREACHABLE,
} from '../problems.ts';
import { parseRoutedNetwork } from '../route-record.ts';

interface RoutedStatus {
  readonly kind: 'routed';
  /** The gateway's nickname. */
  readonly gateway: string;
  /** The gateway's overlay address. */
  readonly via: Ip;
  readonly probeTargets: readonly Ip[];
  /** Whether no machine on the LAN answers the gateway. */
  readonly isSilent: boolean;
  /**
   * The static route that LAN machines need in order to reply to overlay addresses, or null if none
   * is needed because the gateway masquerades.
   */
  readonly returnRoute: ReturnRoute | null;
  /** How to enable IP forwarding, which workloads need, or null if it is enabled. */
  readonly forwardingFix: Fix | string | null;
}

const UNROUTED = {
  offered: 'is offered by this host',
  local: "is reached through this host's own route",
  blackholed: 'is blocked by a blackhole or unreachable route on this host',
  declined: 'was declined on this host',
  public: 'is a public range, which this host has not accepted',
  'no-address': "is not routed, because this host has no overlay address in the gateway's subnet",
  blocked: 'is blocked, because none of its gateways is available',
} as const;

/** What this host does with the traffic for an advertised network. */
export type LanRouteStatus = {
  readonly network: string;
  /** Nicknames of the gateways that are not used, because they may lead to a different LAN. */
  readonly otherSites: readonly string[];
} & (RoutedStatus | { readonly kind: keyof typeof UNROUTED });

export interface RouteCheckHost {
  readonly bridge: string;
  /** The destinations of the host's own routes, except its default routes. */
  readonly localRoutes: readonly Cidr[];
  /** Returns the interface that the kernel would use, or an empty string if there is no route. */
  egressDevice(address: Ip): string;
  /** Returns whether the access rules block this host's pings to an address. */
  blocksPing(address: Ip): boolean;
  /** Returns the addresses that reply to a ping. */
  ping(addresses: readonly Ip[]): Promise<readonly Ip[]>;
}

const subjectOf = (network: string): string => `routes/${network}`;

export const describeLanRouteStatus = (status: LanRouteStatus): string =>
  `${status.network} ${status.kind === 'routed' ? `is routed through ${status.gateway}` : UNROUTED[status.kind]}`;

/** Returns the problems of a route that are known without sending a probe. */
export function findRouteProblems(status: LanRouteStatus): Problem[] {
  const { network, otherSites, kind } = status;
  const subject = subjectOf(network);
  const text = describeLanRouteStatus(status);
  if (kind === 'no-address') {
    const fix = "if this host may join that subnet, run 'weave expose --closed net:SUBNET'";
    return [ROUTE_NOT_USABLE.create(subject, text, fix)];
  }
  if (kind === 'blackholed') return [ROUTE_NOT_USABLE.create(subject, text)];
  const problems = otherSites.map((gateway) =>
    OTHER_SITE.create(
      `${subject} ${gateway}`,
      `${gateway} also offers ${network}, but is not used because it may lead to a different LAN`,
    ),
  );
  if (kind === 'blocked') return [ROUTE_BLOCKED.create(subject, text), ...problems];
  if (status.kind !== 'routed') return problems;
  if (status.isSilent) {
    const message = `${text}, but no machine in that network answers the gateway`;
    problems.push(LAN_SILENT.create(subject, message));
  }
  if (status.forwardingFix === null) return problems;
  const effect = `workloads on this host cannot reach ${network}, because IP forwarding is disabled; once it is enabled, any VMs must renew their DHCP leases to get a default route`;
  return [ROUTE_NOT_USABLE.create(subject, effect, status.forwardingFix), ...problems];
}

export async function diagnoseRoute(
  status: LanRouteStatus,
  host: RouteCheckHost,
): Promise<Problem[]> {
  const problems = findRouteProblems(status);
  if (status.kind === 'routed') return [await probeRoute(status, host), ...problems];
  if (['blocked', 'blackholed', 'no-address'].includes(status.kind)) return problems;
  return [
    createPassedCheck(subjectOf(status.network), describeLanRouteStatus(status)),
    ...problems,
  ];
}

async function probeRoute(
  { network, gateway, via, probeTargets, returnRoute }: LanRouteStatus & RoutedStatus,
  host: RouteCheckHost,
): Promise<Problem> {
  const cidr = parseRoutedNetwork(network);
  const subject = subjectOf(network);
  // Skip addresses that are covered by one of the host's own routes. Those routes are meant to take
  // precedence over the route through the gateway.
  const isRouted = (address: Ip): boolean =>
    cidrContains(cidr, address) &&
    !host.localRoutes.some((own) => own.prefixLength > 1 && cidrContains(own, address));
  const targets = probeTargets.filter(isRouted);
  for (const address of [...targets, ...sampleAddresses(cidr).filter(isRouted)]) {
    const device = host.egressDevice(address);
    if (device === host.bridge) continue;
    const actual = device === '' ? 'has no route for it' : `sends it out through ${device}`;
    const text = `traffic to ${network} should go to ${gateway}, but the kernel ${actual}`;
    return ROUTE_OVERRULED.create(subject, text);
  }
  const route = `${network} is routed through ${gateway}`;
  // A blocked ping proves nothing, and the gateway would list it as denied traffic.
  const addresses = (targets.length > 0 ? targets : [via]).filter((to) => !host.blocksPing(to));
  if (addresses.length === 0)
    return createPassedCheck(
      subject,
      `${route}, but was not probed because access rules block pings`,
    );
  const [first] = await host.ping(addresses);
  if (first !== undefined) {
    const result =
      targets.length > 0
        ? `${route}, and ${first} replies to a ping`
        : `${route}, which replies to a ping; no host in that network is known, so none was probed`;
    return createPassedCheck(subject, result);
  }
  const silent = targets.length > 0 ? addresses.join(', ') : gateway;
  if (returnRoute !== null && targets.length > 0) {
    const text = `${route}, but ${silent} answered the gateway's pings and not this host's; the return route may be missing`;
    const fix = formatReturnRouteAdvice(returnRoute);
    return ROUTE_UNREACHABLE.create(subject, text, fix);
  }
  return ROUTE_UNREACHABLE.create(
    subject,
    `${route}, but ${silent} did not reply; the cause is unknown`,
    `run 'weave doctor' on ${gateway}`,
  );
}

/** Returns the first and last host addresses of a network, or the first address of a /31 or /32. */
function sampleAddresses(network: Cidr): Ip[] {
  const [first, last] = getCidrBounds(network);
  return (last - first < 2n ? [first] : [first + 1n, last - 1n]).map((value) =>
    formatIpv4(Number(value) as Ipv4),
  );
}
