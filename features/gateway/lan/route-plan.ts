/**
 * Decides what this host does with the traffic for each advertised LAN.
 * `planRoutes` is pure, and route-service.ts applies its result.
 *
 * A LAN without a usable gateway gets an unreachable route, so that its traffic does not leave
 * unencrypted through the default route.
 */

import type { RoutedNetwork } from '../../../host/filter/filter-rule.ts';
import { listAttachedPorts } from '../../../host/firewall/link-roles.ts';
import { PRIVATE_NETWORKS, type RoutedLanSubnets } from '../../../host/firewall/ruleset-input.ts';
import type { LanRoutingPlan } from '../../../host/linux/lan-routes.ts';
import type { RouteState } from '../../../host/linux/link-state.ts';
import { EXIT_ROUTE, type ReturnRoute } from '../../../lib/api/allow-and-route-endpoints.ts';
import { formatUniqueSubnets } from '../../../lib/core/cidr-validation.ts';
import { RequestError } from '../../../lib/core/errors.ts';
import {
  anyCidrContains,
  type Cidr,
  cidrCovers,
  cidrsOverlap,
  formatCidr,
  type Ip,
  isLinkLocal,
  networkOf,
  parseCidr,
  selectFamily,
} from '../../../lib/core/ip.ts';
import { formatPeerName, type PeerName } from '../../../lib/core/peer-name.ts';
import { type Fix, fixByRunning, type Problem } from '../../../lib/core/problem.ts';
import { sh } from '../../../lib/core/shell.ts';
import {
  EMPTY_RECORD,
  type Gateway,
  MAX_OFFERS,
  MAX_ROUTES,
  parseRoutedNetwork,
  type RouteRecord,
} from '../route-record.ts';
import type { GatewayState } from '../state.ts';
import {
  covers,
  describeObstacle,
  forwardingObstacle,
  type HostSnapshot,
  type LocalOffer,
  NO_ADDRESS,
  type OfferPlan,
  overlapsOverlay,
  planOffer,
} from './offer-plan.ts';
import {
  describeLanRouteStatus,
  findRouteProblems,
  type LanRouteStatus,
} from './route-diagnostics.ts';

export interface GatewaySelection {
  /** The usable gateways of the chosen site. The first is the active gateway. */
  readonly available: readonly Gateway[];
  /** The gateways at the chosen site that are unreachable or cannot forward at present. */
  readonly unavailable: readonly Gateway[];
  readonly gatewaysAtOtherSites: readonly Gateway[];
}

/** Everything that a `RoutePlan` depends on. */
export interface RouteSnapshot {
  readonly self: PeerName;
  readonly host: HostSnapshot;
  /** This host's addresses on Docker's bridges. */
  readonly dockerAddresses: readonly Cidr[];
  /** Whether the kernel forwards packets that arrive on the overlay bridge. */
  readonly isForwarding: boolean;
  readonly settings: Pick<GatewayState, 'routeChoices' | 'isExitNode'>;
  readonly localOffers: readonly LocalOffer[];
  /** Whether the router has stopped waiting for the other hosts' advertisements. */
  readonly hasWaited: boolean;
  /** Whether a plan without routes means that there are none, and not that the state was lost. */
  readonly mayClearRoutes: boolean;
  /** The networks whose traffic must not follow the default route. */
  readonly networks: readonly string[];
  readonly selections: ReadonlyMap<string, GatewaySelection>;
  readonly nicknameOf: (peer: PeerName) => string;
}

export interface RoutePlan {
  /** What this host does with the traffic for each network. */
  readonly statuses: readonly LanRouteStatus[];
  /** The LAN routing table, or null to leave the previous router's table unchanged. */
  readonly routing: LanRoutingPlan | null;
  readonly firewall: RoutedLanSubnets;
  /** The record that this host publishes. */
  readonly record: RouteRecord;
  /** The `--no-masquerade` LANs, to which workloads need routes of their own. */
  readonly workloadNetworks: readonly Cidr[];
  /** The routed networks for access rules, including those that this host does not use. */
  readonly routedNetworks: readonly RoutedNetwork[];
  /** One line of `weave status` for each network. */
  readonly summary: readonly string[];
  readonly problems: readonly Problem[];
}

export const EMPTY_PLAN: RoutePlan = {
  statuses: [],
  routing: null,
  firewall: { offeredLans: [], reachedLans: [] },
  record: EMPTY_RECORD,
  workloadNetworks: [],
  routedNetworks: [],
  summary: [],
  problems: [],
};

type StatusKind = LanRouteStatus['kind'];

export function planRoutes(snapshot: RouteSnapshot): RoutePlan {
  const { host, settings, hasWaited, isForwarding } = snapshot;
  const offers = snapshot.localOffers.map((offer) => planOffer(offer, host, isForwarding));
  const unmasqueraded = listUnmasqueradedNetworks(snapshot.selections);
  const statuses = snapshot.networks.map((network) =>
    planNetwork(network, unmasqueraded, snapshot),
  );
  const clientNetworks = selectFamily(4, [...host.exposedCidrs, ...snapshot.dockerAddresses]).map(
    networkOf,
  );
  const routes = planKernelRoutes(statuses, snapshot);
  const routing = {
    // The host's own routes to parts of these networks still take precedence.
    routes: [...routes, ...host.routes.filter(({ destination }) => covers(routes, destination))],
    sources: [...clientNetworks, ...listLanSources(snapshot.localOffers, unmasqueraded)],
    keepsExistingRoutes: !hasWaited,
  };
  return {
    statuses,
    routing: (hasWaited && snapshot.mayClearRoutes) || routes.length > 0 ? routing : null,
    firewall: planFirewall(statuses, offers, snapshot),
    record: planRecord(statuses, offers, snapshot),
    workloadNetworks: networksWhere(statuses, 'routed', 'offered', 'blocked')
      .filter((network) => unmasqueraded.includes(network))
      .map(parseRoutedNetwork),
    routedNetworks: listRoutedNetworks(offers, snapshot),
    summary: [
      ...statuses.map(describeLanRouteStatus),
      ...(settings.isExitNode ? ['the Internet is offered by this host'] : []),
    ],
    problems: [
      ...statuses.flatMap(findRouteProblems),
      ...(settings.isExitNode && host.exposedCidrs.length === 0
        ? [describeObstacle(EXIT_ROUTE, 'not offering this host as an exit node', NO_ADDRESS)]
        : []),
      ...offers.flatMap(({ problem }) => problem ?? []),
    ],
  };
}

function planNetwork(
  network: string,
  unmasqueraded: readonly string[],
  snapshot: RouteSnapshot,
): LanRouteStatus {
  const { host, nicknameOf } = snapshot;
  const destination = parseRoutedNetwork(network);
  const { available = [], gatewaysAtOtherSites = [] } = snapshot.selections.get(network) ?? {};
  const common = { network, otherSites: gatewaysAtOtherSites.map(({ name }) => nicknameOf(name)) };
  if (overlapsOverlay(host, destination) || covers(host.routes, destination)) {
    const isOffered = snapshot.localOffers.some(({ offer }) => offer.network === network);
    if (isOffered) return { ...common, kind: 'offered' };
    const [narrowest] = host.routes
      .filter((route) => covers([route], destination))
      .sort((a, b) => b.destination.prefixLength - a.destination.prefixLength);
    return { ...common, kind: narrowest?.device === '' ? 'blackholed' : 'local' };
  }
  const consent = decideRoute(snapshot.settings.routeChoices, destination);
  if (consent !== 'used') return { ...common, kind: consent };
  if (host.exposedCidrs.length === 0) return { ...common, kind: 'no-address' };
  const isOnLink = (address: Ip): boolean =>
    anyCidrContains(host.exposedCidrs, address) &&
    host.exposedCidrs.every((cidr) => cidr.address !== address);
  for (const candidate of available) {
    const via = candidate.addresses.find(isOnLink);
    if (via === undefined) continue;
    const gateway = nicknameOf(candidate.name);
    const { probeTargets, isSilent } = candidate.offer;
    const returnRoute = planReturnRoute(candidate, gateway, unmasqueraded, host);
    const forwardingFix = snapshot.isForwarding ? null : adviseOnForwarding(network, snapshot);
    const route = { gateway, via, probeTargets, isSilent, returnRoute, forwardingFix };
    return { ...common, kind: 'routed', ...route };
  }
  return { ...common, kind: available.length === 0 ? 'blocked' : 'no-address' };
}

/**
 * Accepting a route makes the router enable forwarding. If one is already accepted, that has
 * failed, and accepting it again would only erase the choices for its subnets.
 */
const adviseOnForwarding = (network: string, { settings, host }: RouteSnapshot): Fix | string =>
  Object.values(settings.routeChoices).includes('accept')
    ? forwardingObstacle(host.bridge).fix
    : fixByRunning(sh`weave route accept ${network}`);

/** Returns the networks that have a gateway with `--no-masquerade`. */
export const listUnmasqueradedNetworks = (selections: RouteSnapshot['selections']): string[] =>
  [...selections].flatMap(([network, { available, unavailable }]) =>
    [...available, ...unavailable].some(({ offer }) => !offer.masquerade) ? network : [],
  );

/**
 * Returns the routes that a LAN needs to the overlay and to the other LANs that keep their source
 * addresses, or null if the gateway masquerades.
 */
export function planReturnRoute(
  { offer }: Gateway,
  nickname: string,
  unmasqueraded: readonly string[],
  { exposedCidrs, allocationRange }: Pick<HostSnapshot, 'exposedCidrs' | 'allocationRange'>,
): ReturnRoute | null {
  if (offer.masquerade) return null;
  const lan = parseRoutedNetwork(offer.network);
  const subnets = formatUniqueSubnets([
    ...(exposedCidrs.length > 0 ? exposedCidrs : [allocationRange ?? []].flat()),
    ...unmasqueraded.map(parseRoutedNetwork).filter((other) => !cidrsOverlap(other, lan)),
  ]);
  return { gateway: nickname, subnets, via: offer.nic?.address ?? null };
}

/**
 * Until the router has waited for its peers, it only plans to block networks. That affects
 * the networks for which the previous router left no route, as after a reboot.
 */
function planKernelRoutes(
  statuses: readonly LanRouteStatus[],
  { host, hasWaited }: RouteSnapshot,
): RouteState[] {
  // A host without an overlay address never uses a gateway, so it keeps its default route.
  const mayBlock = host.exposedCidrs.length > 0 || !hasWaited;
  return statuses.flatMap((status): RouteState[] => {
    const destination = parseRoutedNetwork(status.network);
    if (status.kind === 'routed' && hasWaited) {
      return [{ destination, gateway: status.via, device: host.bridge }];
    }
    const isBlocked = mayBlock && ['routed', 'blocked', 'no-address'].includes(status.kind);
    return isBlocked ? [{ destination, gateway: null, device: '' }] : [];
  });
}

/**
 * Returns the offered LANs whose packets use the routes to other LANs. A masqueraded LAN needs them
 * only to reply to a LAN that keeps its source addresses.
 */
function listLanSources(offers: readonly LocalOffer[], unmasqueraded: readonly string[]): Cidr[] {
  const hasRemoteClients = unmasqueraded.some((network) =>
    offers.every(({ offer }) => offer.network !== network),
  );
  return offers
    .filter(({ offer, isApproved }) => isApproved && (!offer.masquerade || hasRemoteClients))
    .map(({ offer }) => parseRoutedNetwork(offer.network));
}

function planFirewall(
  statuses: readonly LanRouteStatus[],
  offers: readonly OfferPlan[],
  { host, settings: { isExitNode } }: RouteSnapshot,
): RoutedLanSubnets {
  const unmasqueraded = offers
    .filter(({ offer }) => !offer.masquerade)
    .map(({ network, device, isServedLocally }) => ({ network, device, isServedLocally }));
  const remoteLans = networksWhere(statuses, 'routed', 'blocked').map(parseRoutedNetwork);
  const attached = host.links
    .flatMap(({ addresses }) => addresses)
    .filter((cidr) => !isLinkLocal(cidr));
  return {
    ...(remoteLans.length > 0 && {
      remoteLans,
      attachedPorts: listAttachedPorts(host.links, host.bridge),
    }),
    ...(unmasqueraded.length > 0 && { unmasqueraded }),
    offeredLans: offers
      .filter(({ isServedLocally }) => isServedLocally)
      .map(({ network }) => network),
    reachedLans: networksWhere(statuses, 'routed').map(parseRoutedNetwork),
    ...(isExitNode && { isExitNode, attachedNetworks: attached.map(networkOf) }),
  };
}

function planRecord(
  statuses: readonly LanRouteStatus[],
  offers: readonly OfferPlan[],
  { host, isForwarding }: RouteSnapshot,
): RouteRecord {
  const addresses = offers.length === 0 ? [] : host.exposedCidrs.map(({ address }) => address);
  return {
    addresses: addresses.slice(0, MAX_OFFERS),
    offers: offers.map(({ offer }) => offer),
    locallyRouted: networksWhere(statuses, 'local', 'blackholed'),
    unreachable: networksWhere(statuses, 'no-address'),
    notAccepted: networksWhere(statuses, 'declined', 'public'),
    isForwarding: isForwarding || networksWhere(statuses, 'routed').length === 0,
  };
}

function listRoutedNetworks(
  offers: readonly OfferPlan[],
  snapshot: RouteSnapshot,
): RoutedNetwork[] {
  return snapshot.networks.flatMap((text) => {
    const network = parseRoutedNetwork(text);
    if (overlapsOverlay(snapshot.host, network)) return [];
    const {
      available = [],
      unavailable = [],
      gatewaysAtOtherSites = [],
    } = snapshot.selections.get(text) ?? {};
    const site = [...available, ...unavailable];
    // A host's peer name is also the MAC address of its bridge.
    const gatewayMacs = site.map(({ name }) => formatPeerName(name)).sort();
    const isServedLocally = [...site, ...gatewaysAtOtherSites].some(
      ({ name }) => name === snapshot.self,
    );
    const own = offers.find(({ offer }) => offer.network === text && !offer.masquerade);
    const unmasqueradedDevice = own?.isServedLocally === true ? own.device : null;
    return [{ network, gatewayMacs, isServedLocally, unmasqueradedDevice }];
  });
}

const networksWhere = (statuses: readonly LanRouteStatus[], ...kinds: StatusKind[]): string[] =>
  statuses.filter(({ kind }) => kinds.includes(kind)).map(({ network }) => network);

type Choices = GatewayState['routeChoices'];

/**
 * Decides whether this host uses a route to `network`, based on the user's `weave route accept` and
 * `weave route decline` settings. The setting with the longest prefix that covers `network`
 * applies. If there is no such setting, a network that contains a declined subnet is declined too,
 * so that a gateway cannot bypass the setting by advertising a shorter prefix.
 *
 * By default, only routes to private ranges are used, because others divert Internet traffic.
 */
export function decideRoute(choices: Choices, network: Cidr): 'used' | 'declined' | 'public' {
  const overlapping = Object.entries(choices)
    .map(([text, choice]) => ({ cidr: parseCidr(text), choice }))
    .filter(({ cidr }) => cidrsOverlap(cidr, network))
    .sort((a, b) => b.cidr.prefixLength - a.cidr.prefixLength);
  const covering = overlapping.find(({ cidr }) => cidrCovers(cidr, network));
  if (covering !== undefined) return covering.choice === 'accept' ? 'used' : 'declined';
  if (overlapping.some(({ choice }) => choice === 'decline')) return 'declined';
  return PRIVATE_NETWORKS.some((text) => cidrCovers(parseCidr(text), network)) ? 'used' : 'public';
}

/**
 * Returns a copy of `choices` in which `network` is accepted or declined. Earlier settings for
 * `network` and its subnets are removed.
 * @throws {RequestError} If there are too many choices.
 */
export function chooseRoute(choices: Choices, network: Cidr, choice: Choices[string]): Choices {
  const kept = Object.entries(choices).filter(([text]) => !cidrCovers(network, parseCidr(text)));
  if (kept.length >= MAX_ROUTES) {
    const message = `a host can accept or decline at most ${MAX_ROUTES} networks; use a shorter prefix`;
    throw new RequestError('route-refused', message, 409);
  }
  return { ...Object.fromEntries(kept), [formatCidr(network)]: choice };
}
