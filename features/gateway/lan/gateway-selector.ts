/**
 * Chooses the gateway through which this host reaches each remote subnet. A gateway announces a
 * subnet in a route advertisement, which the code calls an offer.
 *
 * Different sites often use the same private subnet, so traffic fails over from one gateway to
 * another only if both are at the same site. Two gateways are at the same site if they have the
 * same `--site` name, or if each has detected the other on its LAN (see lan-monitor.ts). A host
 * initially picks the gateway that advertised the subnet first. It keeps that gateway for as long
 * as possible, because switching gateways resets masqueraded connections.
 *
 * Without masquerading, the LAN chooses a gateway too, for example with VRRP. Hosts follow that
 * choice, because a gateway lets a reply through to a protected machine only if it has tracked the
 * request.
 *
 * Advertisements are saved on disk until they are withdrawn or the gateway leaves the overlay.
 * During a gateway outage, traffic to the subnet is therefore blocked instead of being sent to
 * another site or along the default route.
 */
import type { Ip } from '../../../lib/core/ip.js';
import { formatPeerName, type PeerName, parsePeerName } from '../../../lib/core/peer-name.js';
import type { StoredState } from '../../../lib/core/stored-state.js';
import { MAX_ROUTES, type Offer, type RouteRecord } from './route-record.js';
import type { LanGatewayState } from './state.js';

/**
 * How long to keep using a gateway after it becomes unreachable. The period is long enough for the
 * gateway's router to restart.
 */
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
  /** The gateways at the chosen site that are unreachable or cannot forward at present. */
  readonly unavailable: readonly Gateway[];
  readonly gatewaysAtOtherSites: readonly Gateway[];
}

export interface GatewaySelectorDeps {
  readonly store: Pick<StoredState<LanGatewayState>, 'state' | 'update'>;
  /** The latest route record published by each host, keyed by peer name. */
  readonly records: ReadonlyMap<PeerName, RouteRecord>;
  readonly nowMs: () => number;
  readonly canReach: (peer: PeerName) => boolean;
  readonly hasLeft: (peer: PeerName) => boolean;
  /** Returns whether the other hosts have had time to send their records since the start. */
  readonly isSynced: () => boolean;
  readonly isApproved: (network: string, gateway: PeerName) => boolean;
}

export class GatewaySelector {
  readonly #deps: GatewaySelectorDeps;
  readonly #startedAtMs: number;
  /** The last time at which each gateway was reachable and had a published route record. */
  readonly #lastSeenMs = new Map<PeerName, number>();
  /**
   * Tracks known gateways that are reachable but have not published a route record. Each value is
   * the time at which the gateway was first seen in that state.
   */
  readonly #noRecordSinceMs = new Map<PeerName, number>();

  constructor(deps: GatewaySelectorDeps) {
    this.#deps = deps;
    this.#startedAtMs = deps.nowMs();
  }

  /**
   * Processes the latest route records from peers. Saves the advertised routes, and the active
   * gateway for each subnet, to the state file.
   */
  update(): void {
    const { store, records } = this.#deps;
    const saved = store.state.knownGateways;
    const names = new Set([...Object.keys(saved).map(parsePeerName), ...records.keys()]);
    const knownGateways: LanGatewayState['knownGateways'] = {};
    for (const name of names) {
      const key = formatPeerName(name);
      const { addresses = [], offers = [] } = records.get(name) ?? saved[key] ?? {};
      if (offers.length > 0 && this.#observeGateway(name))
        knownGateways[key] = { addresses, offers };
      else for (const times of [this.#lastSeenMs, this.#noRecordSinceMs]) times.delete(name);
    }
    if (!isEqual(knownGateways, saved)) store.update({ knownGateways });

    // A saved choice is permanent, so it must not depend on which record happens to arrive first.
    if (!this.#deps.isSynced()) return;
    const activeGateways: LanGatewayState['activeGateways'] = {};
    for (const [network, { available, unavailable }] of this.select()) {
      const [first] = [...available, ...unavailable];
      if (first !== undefined) activeGateways[network] = formatPeerName(first.name);
    }
    if (!isEqual(activeGateways, store.state.activeGateways)) store.update({ activeGateways });
  }

  /**
   * Updates a gateway's reachability timestamps. Returns false if its saved routes should be
   * deleted, because it has left the overlay or no longer publishes a route record.
   */
  #observeGateway(name: PeerName): boolean {
    const { records, canReach, hasLeft } = this.#deps;
    const nowMs = this.#deps.nowMs();
    const isReachable = canReach(name);
    if (isReachable && records.has(name)) this.#lastSeenMs.set(name, nowMs);
    // A reachable gateway may have no route record because it has just restarted, or because it was
    // reinstalled and is no longer a gateway. Wait for the grace period to tell the two apart.
    const blankSinceMs = this.#noRecordSinceMs.get(name) ?? nowMs;
    if (isReachable && !records.has(name)) this.#noRecordSinceMs.set(name, blankSinceMs);
    else this.#noRecordSinceMs.delete(name);
    const isBlank = this.#noRecordSinceMs.has(name) && nowMs - blankSinceMs >= GATEWAY_GRACE_MS;
    return !isBlank && !hasLeft(name);
  }

  /** Returns all subnets that gateways advertise, whether or not an admin has approved them. */
  networks(): string[] {
    return [...this.#gatewaysByNetwork().keys()].slice(0, MAX_ROUTES);
  }

  /**
   * Returns all gateways that advertise a subnet, including unapproved ones. The gateway that
   * advertised it first is listed first.
   */
  gatewaysOf(network: string): Gateway[] {
    return this.#gatewaysByNetwork().get(network) ?? [];
  }

  /**
   * Selects the gateways for each subnet that has an approved gateway. The map is keyed by CIDR.
   */
  select(): Map<string, GatewaySelection> {
    const { store, isApproved } = this.#deps;
    const selections = new Map<string, GatewaySelection>();
    for (const [network, offering] of this.#gatewaysByNetwork()) {
      const gateways = offering.filter(({ name }) => isApproved(network, name));
      const active = store.state.activeGateways[network];
      const first = gateways.find(({ name }) => formatPeerName(name) === active) ?? gateways[0];
      if (first === undefined || selections.size >= MAX_ROUTES) continue;
      // Collect all gateways that share a site with `first`, directly or transitively. Iterating
      // over a Set also visits the elements that are added during the loop.
      const site = new Set([first]);
      for (const member of site) {
        for (const other of gateways) if (isSameSite(member, other)) site.add(other);
      }
      // Use a gateway that is cut off only as a last resort. Its LAN may just be empty.
      const present = [...site].filter(({ isAvailable }) => isAvailable);
      const connected = present.filter(({ offer }) => !offer.isCutOff);
      const available = (connected.length > 0 ? connected : present).sort(
        (a, b) => Number(b.offer.isReturnPath) - Number(a.offer.isReturnPath),
      );
      selections.set(network, {
        available,
        unavailable: [...site].filter((gateway) => !available.includes(gateway)),
        gatewaysAtOtherSites: gateways.filter((gateway) => !site.has(gateway)),
      });
    }
    return selections;
  }

  #gatewaysByNetwork(): Map<string, Gateway[]> {
    const { store, nowMs } = this.#deps;
    const all = Object.entries(store.state.knownGateways).flatMap(([key, advertisement]) => {
      const name = parsePeerName(key);
      const { addresses, offers } = advertisement;
      const isPresent =
        nowMs() - (this.#lastSeenMs.get(name) ?? this.#startedAtMs) < GATEWAY_GRACE_MS;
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

/**
 * Returns whether two gateways are at the same site. If both have a `--site` name, the names must
 * match. Otherwise, each gateway must have detected the other on its LAN.
 */
export function isSameSite(a: Gateway, b: Gateway): boolean {
  if (a.offer.site !== null && b.offer.site !== null) return a.offer.site === b.offer.site;
  const hasFound = ({ offer }: Gateway, { name }: Gateway): boolean =>
    offer.sameLan.includes(formatPeerName(name));
  return hasFound(a, b) && hasFound(b, a);
}

const isEqual = (a: unknown, b: unknown): boolean => JSON.stringify(a) === JSON.stringify(b);
