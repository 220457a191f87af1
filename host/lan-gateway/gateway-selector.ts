/**
 * Chooses the gateway for each advertised network.
 *
 * Separate sites often use the same private addresses, so two gateways for a network take over from
 * each other only if they are at the same site. That is the case if both have the same `--site`
 * name, or if each has found the other on its LAN (see lan-survey.ts). A host starts with the
 * earliest offer, and keeps its gateway for as long as possible, because a change of gateway resets
 * masqueraded connections.
 *
 * Offers are saved on disk until they are withdrawn or their gateway leaves the network. An outage
 * therefore blocks the traffic instead of sending it to another site or to the default route.
 */
import type { Cidr, Ip } from '../../core/ip.js';
import { formatPeerName, type PeerName, parsePeerName } from '../../core/peer-name.js';
import type { StoredState } from '../../core/stored-state.js';
import { MAX_ROUTES, type Offer, type RouteRecord } from './route-record.js';
import type { LanGatewayState } from './state.js';

/** How long an unreachable gateway stays in use. This covers a restart of its router. */
export const GATEWAY_GRACE_MS = 8000;

export interface Gateway {
  readonly name: PeerName;
  /** The gateway's overlay addresses. */
  readonly addresses: readonly Ip[];
  readonly offer: Offer;
  readonly isAvailable: boolean;
}

export interface GatewaySelection {
  /** The usable gateways of the chosen site. The first is the active gateway. */
  readonly available: readonly Gateway[];
  /** The other gateways of the chosen site. */
  readonly unavailable: readonly Gateway[];
  readonly otherSites: readonly Gateway[];
}

/** A routed network, and the gateways through which its addresses may enter the overlay. */
export interface RoutedNetwork {
  readonly network: Cidr;
  /** The bridge MAC addresses of the chosen site's gateways, in colon-separated form. */
  readonly gatewayMacs: readonly string[];
  /** Whether this host is an approved gateway for the network. */
  readonly isServed: boolean;
}

export interface GatewaySelectorDeps {
  readonly store: Pick<StoredState<LanGatewayState>, 'state' | 'update'>;
  /** The current record of each host. */
  readonly records: ReadonlyMap<PeerName, RouteRecord>;
  readonly nowMs: () => number;
  readonly canReach: (peer: PeerName) => boolean;
  readonly hasLeft: (peer: PeerName) => boolean;
  readonly isApproved: (network: string, gateway: PeerName) => boolean;
}

export class GatewaySelector {
  readonly #deps: GatewaySelectorDeps;
  readonly #startMs: number;
  /** The last time at which each gateway was reachable and had a published route record. */
  readonly #lastSeenMs = new Map<PeerName, number>();
  /** The time since which each known gateway has been reachable but has had no route record. */
  readonly #blankSinceMs = new Map<PeerName, number>();

  constructor(deps: GatewaySelectorDeps) {
    this.#deps = deps;
    this.#startMs = deps.nowMs();
  }

  /** Applies the current records, and saves the known offers and the active gateways. */
  update(): void {
    const { store, records } = this.#deps;
    const saved = store.state.knownGateways;
    const names = new Set([...Object.keys(saved).map(parsePeerName), ...records.keys()]);
    const knownGateways: LanGatewayState['knownGateways'] = {};
    for (const name of names) {
      const key = formatPeerName(name);
      const { addresses = [], offers = [] } = records.get(name) ?? saved[key] ?? {};
      if (offers.length > 0 && this.#observe(name)) knownGateways[key] = { addresses, offers };
      else for (const times of [this.#lastSeenMs, this.#blankSinceMs]) times.delete(name);
    }
    if (!isEqual(knownGateways, saved)) store.update({ knownGateways });

    const activeGateways: LanGatewayState['activeGateways'] = {};
    for (const [network, { available, unavailable }] of this.select()) {
      const [first] = [...available, ...unavailable];
      if (first !== undefined) activeGateways[network] = formatPeerName(first.name);
    }
    if (!isEqual(activeGateways, store.state.activeGateways)) store.update({ activeGateways });
  }

  /** Notes whether a gateway is reachable. Returns false if its offers should be forgotten. */
  #observe(name: PeerName): boolean {
    const { records, canReach, hasLeft } = this.#deps;
    const nowMs = this.#deps.nowMs();
    const isReachable = canReach(name);
    if (isReachable && records.has(name)) this.#lastSeenMs.set(name, nowMs);
    // A restarted gateway takes a moment to publish its record. A reinstalled host never does.
    const blankSinceMs = this.#blankSinceMs.get(name) ?? nowMs;
    if (isReachable && !records.has(name)) this.#blankSinceMs.set(name, blankSinceMs);
    else this.#blankSinceMs.delete(name);
    const isBlank = this.#blankSinceMs.has(name) && nowMs - blankSinceMs >= GATEWAY_GRACE_MS;
    return !isBlank && !hasLeft(name);
  }

  /** Returns the offered networks, whether or not they are approved. */
  networks(): string[] {
    return [...this.#gatewaysByNetwork().keys()].slice(0, MAX_ROUTES);
  }

  /** Returns the gateways that offer a network, approved or not, with the earliest offer first. */
  gatewaysOf(network: string): Gateway[] {
    return this.#gatewaysByNetwork().get(network) ?? [];
  }

  /** Returns the selection for each network that has an approved offer. */
  select(): Map<string, GatewaySelection> {
    const { store, isApproved } = this.#deps;
    const selections = new Map<string, GatewaySelection>();
    for (const [network, offering] of this.#gatewaysByNetwork()) {
      const gateways = offering.filter(({ name }) => isApproved(network, name));
      const active = store.state.activeGateways[network];
      const first = gateways.find(({ name }) => formatPeerName(name) === active) ?? gateways[0];
      if (first === undefined || selections.size >= MAX_ROUTES) continue;
      // The loop also visits the gateways that it adds to the set.
      const site = new Set([first]);
      for (const member of site) {
        for (const other of gateways) if (isSameSite(member, other)) site.add(other);
      }
      selections.set(network, {
        available: [...site].filter(({ isAvailable }) => isAvailable),
        unavailable: [...site].filter(({ isAvailable }) => !isAvailable),
        otherSites: gateways.filter((gateway) => !site.has(gateway)),
      });
    }
    return selections;
  }

  #gatewaysByNetwork(): Map<string, Gateway[]> {
    const { store, nowMs } = this.#deps;
    const all = Object.entries(store.state.knownGateways).flatMap(([key, advertisement]) => {
      const [name, { addresses, offers }] = [parsePeerName(key), advertisement];
      const isPresent = nowMs() - (this.#lastSeenMs.get(name) ?? this.#startMs) < GATEWAY_GRACE_MS;
      return offers.map((offer) => {
        return { name, addresses, offer, isAvailable: isPresent && offer.isActive };
      });
    });
    const byNetwork = new Map<string, Gateway[]>();
    for (const gateway of all.sort((a, b) => a.offer.rank - b.offer.rank || a.name - b.name)) {
      const { network } = gateway.offer;
      byNetwork.set(network, [...(byNetwork.get(network) ?? []), gateway]);
    }
    return byNetwork;
  }
}

/** Compares the site names if both gateways have one, and otherwise their LAN surveys. */
function isSameSite(a: Gateway, b: Gateway): boolean {
  if (a.offer.site !== null && b.offer.site !== null) return a.offer.site === b.offer.site;
  const hasFound = ({ offer }: Gateway, { name }: Gateway): boolean =>
    offer.sameLan.includes(formatPeerName(name));
  return hasFound(a, b) && hasFound(b, a);
}

const isEqual = (a: unknown, b: unknown): boolean => JSON.stringify(a) === JSON.stringify(b);
