/**
 * Holds the route records of all hosts, and chooses the gateway through which this host reaches
 * each remote subnet. A gateway announces a subnet in a route advertisement, which the code calls
 * an offer. Only `update` and `publish` change anything.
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

import { isDeepStrictEqual } from 'node:util';
import type { AdvertisedRouteInfo } from '../../../lib/api/allow-and-route-endpoints.ts';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import { createFactMap } from '../../../lib/core/facts.ts';
import { hasPassed } from '../../../lib/core/io/deadlines.ts';
import { formatPeerName, type PeerName, parsePeerName } from '../../../lib/core/peer-name.ts';
import { sh } from '../../../lib/core/shell.ts';
import { HOST_RECORD_TYPE, keepOnePerHost } from '../../../mesh/records/signed-record.ts';
import { type GatewayContext, listExposedCidrs } from '../context.ts';
import {
  decodeRouteRecord,
  EMPTY_RECORD,
  type Gateway,
  MAX_ROUTES,
  type RouteRecord,
} from '../route-record.ts';
import type { GatewayState } from '../state.ts';
import { RouteApprovals } from './route-approvals.ts';
import {
  type GatewaySelection,
  listUnmasqueradedNetworks,
  planReturnRoute,
  type RouteSnapshot,
} from './route-plan.ts';

/**
 * How long to keep using a gateway after it becomes unreachable. The period is long enough for the
 * gateway's router to restart.
 */
export const GATEWAY_GRACE_MS = 8000;

export class RouteDirectory {
  /** The route approvals, or null if the network has no password and needs none. */
  readonly approvals: RouteApprovals | null;
  readonly #context: GatewayContext;
  /** The record that each host has published, including this host. */
  readonly #records = createFactMap<PeerName, RouteRecord>();
  readonly #startedAtMs: number;
  /** When each gateway stopped being reachable with a route record, or Infinity while it is. */
  readonly #lostAtMs = createFactMap<PeerName, number>();
  /** Since when each known gateway has been reachable without a route record. */
  readonly #noRecordSinceMs = new Map<PeerName, number>();

  constructor(context: GatewayContext) {
    const { authority, mesh, env } = context;
    this.#context = context;
    mesh.records.subscribe(
      HOST_RECORD_TYPE.routes,
      keepOnePerHost(this.#records, decodeRouteRecord),
    );
    this.approvals = authority && new RouteApprovals(context, authority);
    this.#startedAtMs = env.clock.nowMs();
    const follower = env.scheduler.follow('the known gateways', () => this.update());
    context.scope.add('known gateways', () => follower.stop());
    this.approvals?.update();
  }

  /** Processes the latest records and approvals, and saves the gateways that they select. */
  update(): void {
    this.approvals?.update();
    this.#saveGateways();
  }

  /**
   * Publishes this host's record. A record that becomes empty is still published, because other
   * hosts only forget an offer immediately if they see that it was withdrawn.
   */
  publish(record: RouteRecord): void {
    const { mesh, localPeer } = this.#context;
    const text = JSON.stringify(record);
    if (text === JSON.stringify(this.#records.get(localPeer) ?? EMPTY_RECORD)) return;
    this.#records.set(localPeer, record);
    mesh.records.publish(HOST_RECORD_TYPE.routes, 0, encodeUtf8(text));
  }

  /** Returns the approved networks and their gateways, as of the last update. */
  select(): Pick<RouteSnapshot, 'networks' | 'selections'> {
    const selections = this.#selectGateways();
    const networks = new Set([...selections.keys(), ...(this.approvals?.networks() ?? [])]);
    return { selections, networks: [...networks].slice(0, MAX_ROUTES) };
  }

  /**
   * Returns all gateways that advertise a subnet, including unapproved ones. The gateway that
   * advertised it first is listed first.
   */
  gatewaysOf(network: string): Gateway[] {
    return this.#gatewaysByNetwork().get(network) ?? [];
  }

  isApproved(network: string, gateway: PeerName): boolean {
    return this.approvals?.has(network, gateway) ?? true;
  }

  /** Returns the networks that each gateway offers, whether or not they are approved. */
  listOffers(): ReadonlyMap<PeerName, readonly string[]> {
    const gateways = new Map<PeerName, readonly string[]>();
    for (const [name, { offers }] of this.#records) {
      const networks = offers.filter(({ isActive }) => isActive).map(({ network }) => network);
      if (networks.length > 0) gateways.set(name, networks);
    }
    return gateways;
  }

  nicknameOf(name: PeerName): string {
    const { authority, mesh } = this.#context;
    const nickname = mesh.topology.peers.get(name)?.nickname;
    return nickname || (authority?.nicknameOf(name) ?? formatPeerName(name));
  }

  /** Describes every advertised or approved network for `weave route`. */
  list(): AdvertisedRouteInfo[] {
    const allocationRange = this.#context.config.ipam?.universe ?? null;
    const overlay = { exposedCidrs: listExposedCidrs(this.#context), allocationRange };
    const advertised = [...this.#gatewaysByNetwork().keys()].slice(0, MAX_ROUTES);
    const { networks, selections } = this.select();
    const unmasqueraded = listUnmasqueradedNetworks(selections);
    const nicknames = (gateways: readonly Gateway[] = []): string[] =>
      gateways.map(({ name }) => this.nicknameOf(name));
    return [...new Set([...networks, ...advertised])].map((network) => {
      const { available = [], unavailable, gatewaysAtOtherSites } = selections.get(network) ?? {};
      const offering = this.gatewaysOf(network).filter(({ isAvailable }) => isAvailable);
      const offeredBy = offering.map(({ name }) => name).sort((a, b) => a - b);
      return {
        network,
        gateways: nicknames(available),
        activeGateway: available[0] === undefined ? null : formatPeerName(available[0].name),
        unavailable: nicknames(unavailable),
        otherSites: nicknames(gatewaysAtOtherSites),
        approvals: this.approvals?.describe(network, offeredBy) ?? [],
        exceptions: available.length === 0 ? [] : this.#describeExceptions(network).sort(),
        returnRoutes: available.flatMap(
          (gateway) =>
            planReturnRoute(gateway, this.nicknameOf(gateway.name), unmasqueraded, overlay) ?? [],
        ),
      };
    });
  }

  /**
   * Processes the latest route records from peers. Saves the advertised routes, and the active
   * gateway for each subnet, to the state file.
   */
  #saveGateways(): void {
    const { store, hasWaitedForPeers } = this.#context;
    const saved = store.state.knownGateways;
    const names = new Set([...Object.keys(saved).map(parsePeerName), ...this.#records.keys()]);
    const knownGateways: GatewayState['knownGateways'] = {};
    for (const name of names) {
      const key = formatPeerName(name);
      const { addresses = [], offers = [] } = this.#records.get(name) ?? saved[key] ?? {};
      if (offers.length > 0 && this.#observeGateway(name))
        knownGateways[key] = { addresses, offers };
      else for (const times of [this.#lostAtMs, this.#noRecordSinceMs]) times.delete(name);
    }
    if (!isDeepStrictEqual(knownGateways, saved)) store.update({ knownGateways });

    // A saved choice is permanent, so it must not depend on which record happens to arrive first.
    if (!hasWaitedForPeers()) return;
    const activeGateways: GatewayState['activeGateways'] = {};
    for (const [network, { available, unavailable }] of this.#selectGateways()) {
      const [first] = [...available, ...unavailable];
      if (first !== undefined) activeGateways[network] = formatPeerName(first.name);
    }
    if (!isDeepStrictEqual(activeGateways, store.state.activeGateways))
      store.update({ activeGateways });
  }

  /**
   * Updates a gateway's reachability timestamps. Returns false if its saved routes should be
   * deleted, because it has left the overlay or no longer publishes a route record.
   */
  #observeGateway(name: PeerName): boolean {
    const { mesh, env, isSynced } = this.#context;
    const nowMs = env.clock.nowMs();
    const isReachable = mesh.canReach(name);
    if (isReachable && this.#records.has(name)) this.#lostAtMs.set(name, Infinity);
    else if (this.#lostAtMs.get(name) === Infinity) this.#lostAtMs.set(name, nowMs);
    // A reachable gateway may have no route record because it has just restarted, or because it was
    // reinstalled and is no longer a gateway. Wait for the grace period to tell the two apart.
    const blankSinceMs = this.#noRecordSinceMs.get(name) ?? nowMs;
    if (isReachable && !this.#records.has(name) && isSynced())
      this.#noRecordSinceMs.set(name, blankSinceMs);
    else this.#noRecordSinceMs.delete(name);
    const isBlank =
      this.#noRecordSinceMs.has(name) && hasPassed(env.clock, blankSinceMs + GATEWAY_GRACE_MS);
    const hasLeft = mesh.isRemoved(name) || ['left', 'removed'].includes(mesh.peerState(name));
    return !isBlank && !hasLeft;
  }

  /**
   * Selects the gateways for each subnet that has an approved gateway. The map is keyed by CIDR.
   */
  #selectGateways(): Map<string, GatewaySelection> {
    const { store } = this.#context;
    const selections = new Map<string, GatewaySelection>();
    for (const [network, offering] of this.#gatewaysByNetwork()) {
      const gateways = offering.filter(({ name }) => this.isApproved(network, name));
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
    const { store, env } = this.#context;
    const all = Object.entries(store.state.knownGateways).flatMap(
      ([key, { addresses, offers }]) => {
        const name = parsePeerName(key);
        const lostAtMs = this.#lostAtMs.get(name) ?? this.#startedAtMs;
        const isPresent = !hasPassed(env.clock, lostAtMs + GATEWAY_GRACE_MS);
        return offers.map((offer) => ({
          name,
          addresses,
          offer,
          isAvailable: isPresent && offer.isActive,
        }));
      },
    );
    all.sort((a, b) => a.offer.rank - b.offer.rank || a.name - b.name);
    return Map.groupBy(all, ({ offer }) => offer.network);
  }

  /** Returns a message for each host that cannot fully use the route to a network. */
  #describeExceptions(network: string): string[] {
    const { mesh } = this.#context;
    const accept = sh`run 'weave route accept ${network}' on that host`;
    return mesh.listPeers().flatMap(({ name, nickname }) => {
      const record = this.#records.get(name) ?? EMPTY_RECORD;
      if (!mesh.records.publishesRecords(name))
        return `${nickname} runs Weave Net 2, which does not support this route`;
      if (record.locallyRouted.includes(network))
        return `${nickname} uses its own route to ${network} instead`;
      if (record.notAccepted.includes(network))
        return `${nickname} has not accepted this route; to use it, ${accept}`;
      if (record.unreachable.includes(network))
        return `${nickname} has no overlay address in the gateway's subnet; run 'weave expose --closed' on that host`;
      if (record.isForwarding) return [];
      return `${nickname} has IP forwarding disabled, so its workloads cannot use this route; ${accept}`;
    });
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
