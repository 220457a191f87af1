/** Validates the commands of `weave route`, and records them in the saved state. */
import { isDeepStrictEqual } from 'node:util';
import {
  EXIT_ROUTE,
  type LanRouteChangeReply,
  type LanRouteChangeRequest,
} from '../../../lib/api/allow-and-route-endpoints.js';
import { RequestError } from '../../../lib/core/errors.js';
import { type Cidr, formatCidr } from '../../../lib/core/ip.js';
import type { StoredState } from '../../../lib/core/stored-state.js';
import type { HostSnapshot } from './host-snapshot.js';
import { findOfferObstacle, NO_ADDRESS } from './offer-plan.js';
import { parseRoutedNetwork } from './parse-routed-network.js';
import { chooseRoute } from './route-consent.js';
import type { RouteDirectory } from './route-directory.js';
import { MAX_OFFERS } from './route-record.js';
import type { LanGatewayState } from './state.js';

export interface ChangeRouteDeps {
  readonly store: StoredState<LanGatewayState>;
  readonly directory: RouteDirectory;
  readonly host: HostSnapshot;
}

const NEEDS_ADDRESS = `${NO_ADDRESS.reason}; ${NO_ADDRESS.fix.text}`;
const USES_EXIT_NODE = "this host uses an exit node itself; run 'weave route use none' first";

/**
 * Changes this host's offer, its choice to use a route, or a gateway's approval. On an admin,
 * adding or removing an offer also changes the approval for this host.
 * @throws {RequestError} If the network is invalid, this host cannot be its gateway, or the change
 *   needs an admin.
 */
export function changeRoute(
  request: LanRouteChangeRequest,
  deps: ChangeRouteDeps,
): LanRouteChangeReply {
  // Approvals that have just arrived from other hosts must not count as this request's change.
  deps.directory.approvals?.update();
  const before = { ...deps.store.state };
  const isSigned = applyRequest(request, deps);
  return { changed: !isDeepStrictEqual(before, { ...deps.store.state }), isSigned };
}

/** Returns whether an approval was signed. */
function applyRequest(request: LanRouteChangeRequest, deps: ChangeRouteDeps): boolean {
  const { network: text, action, gateway = '', site = null, masquerade = true } = request;
  const { store, directory, host } = deps;
  if (text === EXIT_ROUTE && !masquerade) {
    throw refusal('an exit node must masquerade, because the Internet has no route to the overlay');
  }
  if (text === EXIT_ROUTE && (action === 'add' || action === 'remove')) {
    if (action === 'add' && host.exposedCidrs.length === 0) throw refusal(NEEDS_ADDRESS);
    if (action === 'add' && store.state.exitNode !== null) throw refusal(USES_EXIT_NODE);
    store.update({ isExitNode: action === 'add' });
    return false;
  }
  const network = parseRoutedNetwork(text);
  const name = formatCidr(network);
  if (action === 'add') return addOffer(network, { site, masquerade }, deps);
  if (action === 'remove') return removeOffer(name, deps);
  if (action === 'accept' || action === 'decline') {
    store.update({ routeChoices: chooseRoute(store.state.routeChoices, network, action) });
    return false;
  }
  if (directory.approvals !== null) return directory.approvals[action](name, gateway);
  throw refusal('this network has no password, so its routes need no approval');
}

function addOffer(
  network: Cidr,
  options: { readonly site: string | null; readonly masquerade: boolean },
  { store, directory, host }: ChangeRouteDeps,
): boolean {
  const name = formatCidr(network);
  const others = store.state.routes.filter((offer) => offer.network !== name);
  if (others.length >= MAX_OFFERS)
    throw refusal(`a host can advertise routes to at most ${MAX_OFFERS} networks`);
  const obstacle = findOfferObstacle(host, network);
  if (obstacle !== null) throw refusal(obstacle === NO_ADDRESS ? NEEDS_ADDRESS : obstacle.reason);
  const isSigned = directory.approvals?.setOwnApproval(name, true) ?? false;
  const ranks = directory.gatewaysOf(name).map(({ offer }) => offer.rank);
  const previous = store.state.routes.find((offer) => offer.network === name);
  const added = {
    network: name,
    rank: Math.max(0, ...ranks) + 1,
    sameLan: [],
    ...previous,
    ...options,
  };
  const routes = previous === undefined ? [...others, added] : store.state.routes;
  store.update({
    routes: routes.map((offer) => (offer === previous ? added : offer)),
  });
  return isSigned;
}

function removeOffer(name: string, { store, directory }: ChangeRouteDeps): boolean {
  const routes = store.state.routes.filter((offer) => offer.network !== name);
  const { withdrawnRoutes } = store.state;
  const wasWithdrawn = withdrawnRoutes.includes(name);
  if (routes.length === store.state.routes.length && !wasWithdrawn) {
    throw refusal(`this host does not advertise a route to ${name}`);
  }
  const isSigned = directory.approvals?.setOwnApproval(name, false) ?? false;
  store.update({ routes });
  if (!wasWithdrawn)
    store.update({ withdrawnRoutes: [...withdrawnRoutes, name].slice(-MAX_OFFERS) });
  return isSigned;
}

const refusal = (problem: string): RequestError =>
  new RequestError('route-refused', `${problem}; nothing was changed`, 409);
