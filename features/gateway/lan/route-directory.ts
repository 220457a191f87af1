/**
 * Holds the route records that hosts publish in the mesh's record store, and the approvals and
 * gateway choices that follow from them. Only `update` and `publish` change anything.
 */
import type { AdvertisedRouteInfo } from '../../../lib/api/allow-and-route-endpoints.js';
import { encodeUtf8 } from '../../../lib/core/bytes.js';
import type { Env } from '../../../lib/core/env.js';
import type { Ip } from '../../../lib/core/ip.js';
import { formatPeerName, type PeerName } from '../../../lib/core/peer-name.js';
import type { StoredState } from '../../../lib/core/stored-state.js';
import type { PolicyAuthority } from '../../../mesh/members/enforced-policies.js';
import type { Mesh } from '../../../mesh/mesh.js';
import { HOST_RECORD_TYPE } from '../../../mesh/records/signed-record.js';
import { type Gateway, GatewaySelector } from './gateway-selector.js';
import type { HostSnapshot } from './host-snapshot.js';
import { RouteApprovals } from './route-approvals.js';
import { listUnmasqueradedNetworks, planReturnRoute, type RouteSnapshot } from './route-plan.js';
import { decodeRouteRecord, EMPTY_RECORD, MAX_ROUTES, type RouteRecord } from './route-record.js';
import type { LanGatewayState } from './state.js';

export interface RouteDirectoryDeps {
  readonly mesh: Mesh;
  /** The network's certificate authority, or null if the network has no password. */
  readonly authority: PolicyAuthority | null;
  readonly store: StoredState<LanGatewayState>;
  readonly env: Env;
  readonly hasLeft: (peer: PeerName) => boolean;
  readonly isSynced: () => boolean;
}

export class RouteDirectory {
  /** The route approvals, or null if the network has no password and needs none. */
  readonly approvals: RouteApprovals | null;
  readonly #deps: RouteDirectoryDeps;
  /** The record that each host has published, including this host. */
  readonly #records = new Map<PeerName, RouteRecord>();
  readonly #selector: GatewaySelector;

  constructor(deps: RouteDirectoryDeps) {
    const { authority, mesh, store, env, hasLeft, isSynced } = deps;
    this.#deps = deps;
    mesh.records.subscribe(HOST_RECORD_TYPE.routes, {
      decode: decodeRouteRecord,
      onRecords: (host, [record]) =>
        record ? this.#records.set(host, record) : this.#records.delete(host),
    });
    this.approvals = authority && new RouteApprovals({ authority, store, env });
    this.#selector = new GatewaySelector({
      store,
      records: this.#records,
      nowMs: () => env.clock.nowMs(),
      canReach: (peer) => mesh.canReach(peer),
      hasLeft,
      isSynced,
      isApproved: (network, peer) => this.isApproved(network, peer),
    });
  }

  get self(): PeerName {
    return this.#deps.mesh.topology.self.name;
  }

  /** Processes the latest records and approvals, and saves the gateways that they select. */
  update(): void {
    this.approvals?.update();
    this.#selector.update();
  }

  /**
   * Publishes this host's record. A record that becomes empty is still published, because other
   * hosts only forget an offer immediately if they see that it was withdrawn.
   */
  publish(record: RouteRecord): void {
    const text = JSON.stringify(record);
    if (text === JSON.stringify(this.#records.get(this.self) ?? EMPTY_RECORD)) return;
    this.#records.set(this.self, record);
    this.#deps.mesh.records.publish(HOST_RECORD_TYPE.routes, 0, encodeUtf8(text));
    this.#selector.update();
  }

  /** Returns the approved networks and their gateways, as of the last update. */
  select(): Pick<RouteSnapshot, 'networks' | 'selections'> {
    const selections = this.#selector.select();
    const networks = new Set([...selections.keys(), ...(this.approvals?.networks() ?? [])]);
    return { selections, networks: [...networks].slice(0, MAX_ROUTES) };
  }

  /** Returns all gateways that advertise a network, including unapproved ones. */
  gatewaysOf(network: string): Gateway[] {
    return this.#selector.gatewaysOf(network);
  }

  isApproved(network: string, gateway: PeerName): boolean {
    return this.approvals?.has(network, gateway) ?? true;
  }

  /** Returns whether a host is an approved gateway for a network that contains the address. */
  isGatewayFor(gateway: PeerName, address: Ip): boolean {
    return this.approvals?.coversAddress(gateway, address) ?? false;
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
    const { authority, mesh } = this.#deps;
    const nickname = mesh.topology.peers.get(name)?.nickname;
    return nickname || (authority?.nicknameOf(name) ?? formatPeerName(name));
  }

  /** Describes every advertised or approved network for `weave route`. */
  list(overlay: Pick<HostSnapshot, 'exposedCidrs' | 'allocationRange'>): AdvertisedRouteInfo[] {
    const { networks, selections } = this.select();
    const unmasqueraded = listUnmasqueradedNetworks(selections);
    const nicknames = (gateways: readonly Gateway[] = []): string[] =>
      gateways.map(({ name }) => this.nicknameOf(name));
    return [...new Set([...networks, ...this.#selector.networks()])].map((network) => {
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

  /** Returns a message for each host that cannot fully use the route to a network. */
  #describeExceptions(network: string): string[] {
    const { mesh } = this.#deps;
    const accept = `run 'weave route accept ${network}' on that host`;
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
