/**
 * Implements `weave route`, which routes traffic to LANs behind other hosts. A gateway advertises
 * its LANs in the mesh's record store. Every other host routes each LAN through the reachable
 * gateway with the lowest peer name. A host that cannot install the route publishes the reason.
 *
 * In a network with a password, an offer counts only if an admin has approved it (see
 * route-approvals.ts). An approved LAN without a usable gateway gets an unreachable route, so that
 * its traffic does not leave unencrypted through the default route.
 */
import { z } from 'zod';
import { describeFault } from '../../api/faults.js';
import type {
  AdvertisedRouteInfo,
  LanRouteChangeReply,
  LanRouteChangeRequest,
} from '../../api/rules.js';
import { decodeUtf8, encodeUtf8 } from '../../core/bytes.js';
import { isDockerBridge } from '../../core/docker-bridges.js';
import type { Env } from '../../core/env.js';
import { DecodeError, RequestError } from '../../core/errors.js';
import {
  type Cidr,
  cidrContains,
  cidrsOverlap,
  formatCidr,
  type Ip,
  isIpv6,
  networkOf,
  parseCidr,
  parseIpOrNull,
} from '../../core/ip.js';
import type { PeerName } from '../../core/peer-name.js';
import { SerialQueue } from '../../core/serial-queue.js';
import type { StoredState } from '../../core/stored-state.js';
import { createValidatorFromParser } from '../../core/text.js';
import type { PolicyAuthority } from '../../mesh/members/enforced-policies.js';
import type { Mesh } from '../../mesh/mesh.js';
import { HOST_RECORD_TYPE } from '../../mesh/records/record.js';
import type { HostNetwork } from '../host-network.js';
import type { HostDeps } from '../linux/host-deps.js';
import { isDefaultRoute, type RouteState } from '../linux/link-state.js';
import { parseRoutedNetwork } from './parse-network.js';
import { RouteApprovals } from './route-approvals.js';
import type { LanGatewayState } from './state.js';

/** Maximum number of networks that one gateway may advertise. */
const MAX_OFFERS = 32;
const MAX_ROUTES = 256;
/**
 * The host's routing table is read again after this many periodic checks, even if no advertised
 * route has changed.
 */
const MAX_IDLE_CHECKS = 6;
/**
 * A routing rule with this source (0.0.0.0) matches new outgoing connections, because the kernel
 * looks up a connection's route before it chooses a source address.
 */
const NO_SOURCE = parseCidr('0.0.0.0/32');

const recordSchema = z.object({
  /** The gateway's overlay addresses. */
  addresses: z.array(z.string().refine((text) => parseIpOrNull(text) !== null)).max(MAX_OFFERS),
  offers: z.array(z.string().refine(createValidatorFromParser(parseRoutedNetwork))).max(MAX_OFFERS),
  /**
   * `keeps` and `lacks` list advertised networks that this host does not route over the overlay. A
   * network is in `keeps` if this host already has its own route to it. A network is in `lacks` if
   * this host has no overlay address in the gateway's subnet.
   */
  keeps: z.array(z.string()).max(MAX_ROUTES),
  lacks: z.array(z.string()).max(MAX_ROUTES),
});
type RouteRecord = z.infer<typeof recordSchema>;
const EMPTY_RECORD: RouteRecord = { addresses: [], offers: [], keeps: [], lacks: [] };

export interface LanRouteServiceOptions {
  readonly bridge: string;
  readonly dockerBridges: readonly string[];
  /** The IPAM range, or null if IPAM is disabled. */
  readonly range: Cidr | null;
}

export interface LanRouteServiceDeps {
  readonly mesh: Mesh;
  /** The network's certificate authority, or null if the network has no password. */
  readonly authority: PolicyAuthority | null;
  readonly host: HostNetwork;
  readonly hostDeps: HostDeps;
  readonly store: StoredState<LanGatewayState>;
  readonly env: Env;
  /**
   * Returns whether this router has received the other hosts' route advertisements since it
   * started. Until then, the existing kernel routes are left unchanged.
   */
  readonly isSynced: () => boolean;
}

export class LanRouteService {
  readonly #options: LanRouteServiceOptions;
  readonly #deps: LanRouteServiceDeps;
  /**
   * The LAN routing information that each host has published, keyed by peer name. It includes this
   * host's own entry.
   */
  readonly #records = new Map<PeerName, RouteRecord>();
  /** The route approvals, or null if the network has no password and needs none. */
  readonly #approvals: RouteApprovals | null;
  readonly #queue = new SerialQueue();
  #lastInputs = '';
  #idleChecks = 0;
  readonly #endChecks: () => void;

  /**
   * Creates the service. Call this before the mesh starts, so that the service receives every route
   * that other hosts advertise.
   */
  constructor(options: LanRouteServiceOptions, deps: LanRouteServiceDeps) {
    this.#options = options;
    this.#deps = deps;
    deps.mesh.records.subscribe(HOST_RECORD_TYPE.routes, {
      decode: decodeRouteRecord,
      onRecords: (host, [record]) =>
        record ? this.#records.set(host, record) : this.#records.delete(host),
    });
    const { authority } = deps;
    this.#approvals = authority && new RouteApprovals({ ...deps, authority });
    this.#approvals?.update();
    this.#blockUntilSynced();
    this.#endChecks = deps.env.scheduler.every(500, 'LAN route check', () => this.#check());
  }

  /** Stops the periodic check, and leaves the kernel routes in place. */
  async stop(): Promise<void> {
    this.#endChecks();
    await this.#queue.run('', async () => {});
  }

  /**
   * Changes this host's offer or a gateway's approval. On an admin, adding or removing an offer
   * also changes the approval for this host.
   * @throws {RequestError} If the network is invalid, this host cannot be its gateway, or the
   *   change needs an admin.
   */
  async change({
    network: text,
    action,
    gateway = '',
  }: LanRouteChangeRequest): Promise<LanRouteChangeReply> {
    const { store, authority } = this.#deps;
    const network = parseRoutedNetwork(text);
    let isSigned: boolean;
    if (action === 'add' || action === 'remove') isSigned = this.#changeOffer(network, action);
    else if (this.#approvals === null) {
      const message = 'this network has no password, so its routes need no approval';
      throw new RequestError('route-refused', message, 409);
    } else isSigned = this.#approvals[action](formatCidr(network), gateway);
    await Promise.all([store.flush(), authority?.flush(), this.#check()]);
    return { isSigned };
  }

  /** Starts or stops offering a network. Returns whether an approval was signed as well. */
  #changeOffer(network: Cidr, action: 'add' | 'remove'): boolean {
    const { store } = this.#deps;
    const name = formatCidr(network);
    const others = store.state.routes.filter((one) => one !== name);
    const problem =
      action === 'remove'
        ? others.length === store.state.routes.length &&
          `this host does not advertise a route to ${name}`
        : others.length >= MAX_OFFERS
          ? `a host can advertise routes to at most ${MAX_OFFERS} networks`
          : this.#offerProblem(network);
    if (problem) throw new RequestError('route-refused', `${problem}; nothing was changed`, 409);
    const isSigned = this.#approvals?.setOwnApproval(name, action === 'add') ?? false;
    store.update({ routes: action === 'add' ? [...others, name] : others });
    return isSigned;
  }

  /** Returns whether a host is an approved gateway for a network that contains the address. */
  isGatewayFor(gateway: PeerName, address: Ip): boolean {
    return this.#approvals?.coversAddress(gateway, address) ?? false;
  }

  /** Returns the networks that each gateway offers, whether or not they are approved. */
  listOffers(): ReadonlyMap<PeerName, readonly string[]> {
    const gateways = [...this.#records].filter(([, { offers }]) => offers.length > 0);
    return new Map(gateways.map(([name, { offers }]) => [name, offers]));
  }

  list(): readonly AdvertisedRouteInfo[] {
    const { records: recordStore, topology } = this.#deps.mesh;
    this.#approvals?.update();
    const [usable, offered] = [this.#gateways(), this.#gateways(() => true)];
    const networks = new Set([...usable.keys(), ...this.#approvedNetworks(), ...offered.keys()]);
    return [...networks].map((network) => ({
      network,
      gateways: (usable.get(network) ?? []).map((name) => topology.peers.get(name)?.nickname ?? ''),
      approvals: this.#approvals?.describe(network, offered.get(network) ?? []) ?? [],
      exceptions: [...topology.peers].flatMap(([name, { nickname }]) => {
        const { keeps, lacks } = this.#records.get(name) ?? EMPTY_RECORD;
        if (!usable.has(network)) return [];
        if (!recordStore.isOrigin(name))
          return `${nickname} runs Weave Net 2, which does not support this route`;
        if (keeps.includes(network)) return `${nickname} uses its own route to ${network} instead`;
        if (!lacks.includes(network)) return [];
        return `${nickname} has no overlay address in the gateway's subnet; run 'weave expose' on that host`;
      }),
    }));
  }

  /** Returns the networks whose traffic must not follow the default route. */
  #approvedNetworks(): string[] {
    return this.#approvals?.networks().slice(0, MAX_ROUTES) ?? [];
  }

  /**
   * Returns the reachable gateways for each network, sorted by peer name.
   * @param counts Selects the offers to include. By default, these are the approved ones.
   */
  #gateways(
    counts = (network: string, gateway: PeerName) => this.#approvals?.has(network, gateway) ?? true,
  ): Map<string, PeerName[]> {
    const all = new Map<string, PeerName[]>();
    for (const [name, { offers }] of [...this.#records].sort(([a], [b]) => a - b)) {
      if (offers.length === 0 || !this.#deps.mesh.canReach(name)) continue;
      for (const network of offers) {
        if (!counts(network, name) || (!all.has(network) && all.size >= MAX_ROUTES)) continue;
        all.set(network, [...(all.get(network) ?? []), name]);
      }
    }
    return all;
  }

  async #check(): Promise<void> {
    const { store, isSynced } = this.#deps;
    this.#approvals?.update();
    const approved = this.#approvedNetworks();
    const isIdle = this.#records.size + store.state.routes.length + approved.length === 0;
    const inputs = JSON.stringify([
      [...this.#gateways()],
      approved,
      store.state.routes,
      isSynced(),
    ]);
    if (inputs === this.#lastInputs && (isIdle || ++this.#idleChecks < MAX_IDLE_CHECKS)) return;
    this.#idleChecks = 0;
    await this.#queue.run('', () => this.#apply());
    this.#lastInputs = inputs;
  }

  async #apply(): Promise<void> {
    const { host, isSynced } = this.#deps;
    const [localRoutes, exposed] = [this.#ownRoutes(), this.#exposed()];
    const offers = this.#offers();
    const addresses = offers.length === 0 ? [] : exposed.map(({ address }) => address);
    const record: RouteRecord = {
      addresses: addresses.slice(0, MAX_OFFERS),
      offers,
      keeps: [],
      lacks: [],
    };
    const isOnLink = (address: Ip): boolean =>
      exposed.some((cidr) => cidrContains(cidr, address)) &&
      exposed.every((cidr) => cidr.address !== address);
    const routes: RouteState[] = [];
    for (const [text, gateways] of this.#gateways()) {
      if (offers.includes(text)) continue;
      const destination = parseRoutedNetwork(text);
      const gateway = gateways
        .flatMap((name) => this.#records.get(name)?.addresses as Ip[])
        .find(isOnLink);
      if (this.#overlapsOverlay(destination) || covers(localRoutes, destination))
        record.keeps.push(text);
      else if (gateway === undefined) record.lacks.push(text);
      else routes.push({ destination, gateway, device: this.#options.bridge });
    }
    const reached = routes.map(({ destination }) => destination);
    const approved = this.#approvedNetworks();
    const served = offers.filter((text) => this.#approvals === null || approved.includes(text));
    await host.setLans({ offered: served.map(parseRoutedNetwork), reached });
    this.#publish(record);
    if (!isSynced()) return this.#blockUntilSynced();
    // A host without an overlay address never uses a gateway, so it keeps its default route.
    const usable = this.#gateways();
    const orphaned = exposed.length === 0 ? [] : approved.filter((text) => !usable.has(text));
    this.#install([...routes, ...this.#unreachableRoutes(orphaned)], false);
  }

  /**
   * Blocks the approved networks that have no route yet, as after a reboot. The routes that a
   * previous router installed stay in place.
   */
  #blockUntilSynced(): void {
    const approved = this.#approvedNetworks();
    if (approved.length > 0) this.#install(this.#unreachableRoutes(approved), true);
  }

  /** Returns an unreachable route for each network that this host has no route of its own to. */
  #unreachableRoutes(networks: readonly string[]): RouteState[] {
    const localRoutes = this.#ownRoutes();
    return networks
      .map(parseRoutedNetwork)
      .filter((network) => !this.#overlapsOverlay(network) && !covers(localRoutes, network))
      .map((destination) => ({ destination, gateway: null, device: '' }));
  }

  #install(routes: readonly RouteState[], keepsExisting: boolean): void {
    const { host, hostDeps } = this.#deps;
    const { ip, netns } = hostDeps;
    const smaller = this.#ownRoutes().filter(({ destination }) => covers(routes, destination));
    const containers = ip
      .links(netns.host)
      .filter(({ name }) => isDockerBridge(name, this.#options.dockerBridges))
      .flatMap((link) => link.addresses.filter(({ address }) => !isIpv6(address)));
    const sources = [NO_SOURCE, ...[...this.#exposed(), ...containers].map(networkOf)];
    const plan = { routes: [...routes, ...smaller], sources, keepsExisting };
    if (ip.syncLanRoutes(netns.host, plan)) host.routes.check();
  }

  /**
   * Returns the networks added with `weave route` that this host is currently able to advertise.
   * Raises a health warning for each network that it cannot advertise.
   */
  #offers(): string[] {
    const { store, env } = this.#deps;
    const stored = store.state.routes.filter(createValidatorFromParser(parseRoutedNetwork));
    const problems = stored.map((text) => this.#offerProblem(parseRoutedNetwork(text)));
    const warnings = problems.flatMap((problem, at) =>
      problem ? `not advertising a route to ${stored[at]}: ${problem}` : [],
    );
    env.health.set('offered networks', warnings);
    return stored.filter((_, at) => problems[at] === null);
  }

  #publish(record: RouteRecord): void {
    const { records: recordStore, topology } = this.#deps.mesh;
    const [self, text] = [topology.self.name, JSON.stringify(record)];
    if (text === JSON.stringify(this.#records.get(self) ?? EMPTY_RECORD)) return;
    const isBlank = text === JSON.stringify(EMPTY_RECORD);
    if (isBlank) this.#records.delete(self);
    else this.#records.set(self, record);
    recordStore.publish(HOST_RECORD_TYPE.routes, 0, encodeUtf8(isBlank ? '' : text));
  }

  /**
   * Checks whether this host can act as a gateway for the network. Returns null if it can, or
   * otherwise a message that explains why not.
   */
  #offerProblem(network: Cidr): string | null {
    const { ip, sysctl, netns } = this.#deps.hostDeps;
    const name = formatCidr(network);
    if (this.#overlapsOverlay(network)) return `${name} overlaps the overlay network`;
    if (this.#exposed().length === 0) return "this host has no overlay address; run 'weave expose'";
    // Ignore default routes. Otherwise, two gateways could forward packets to each other in a loop.
    const reachesNetwork = (route: RouteState): boolean =>
      covers([route], network) &&
      !['', this.#options.bridge].includes(route.device) &&
      ip.link(netns.host, route.device)?.carrier === true;
    if (!this.#ownRoutes().some(reachesNetwork)) {
      return `this host has no route to ${name}, other than a default route`;
    }
    if (sysctl.read(netns.host, 'net/ipv4/ip_forward') === '1') return null;
    const fix = describeFault('forwarding-off').fix('net.ipv4.ip_forward', 0, 'connected');
    return `IP forwarding is disabled on this host; run '${fix}'`;
  }

  #overlapsOverlay(network: Cidr): boolean {
    return [this.#options.range ?? [], this.#exposed()]
      .flat()
      .some((one) => cidrsOverlap(one, network));
  }

  #exposed(): Cidr[] {
    const all = this.#deps.host.exposures().map(({ cidr }) => parseCidr(cidr));
    return all.filter(({ address }) => !isIpv6(address));
  }

  #ownRoutes(): RouteState[] {
    const { ip, netns } = this.#deps.hostDeps;
    return ip.routes(netns.host).filter((route) => !isDefaultRoute(route));
  }
}

/**
 * Returns whether the network is covered by one of the routes. Default routes do not count. Neither
 * do routes with a prefix length of 1, because VPNs use a pair of them as a default route.
 */
const covers = (routes: readonly RouteState[], { address, prefixLength }: Cidr): boolean =>
  routes.some(
    ({ destination }) =>
      destination.prefixLength > 1 &&
      destination.prefixLength <= prefixLength &&
      cidrContains(destination, address),
  );

/**
 * Decodes the JSON in which a host publishes the LAN routes that it offers.
 * @throws {DecodeError} If the content is malformed.
 */
export function decodeRouteRecord(content: Uint8Array): RouteRecord {
  try {
    const record = recordSchema.parse(JSON.parse(decodeUtf8(content)));
    const addresses = record.addresses.flatMap((text) => parseIpOrNull(text) ?? []);
    return {
      ...record,
      addresses,
      offers: record.offers.map((text) => formatCidr(parseRoutedNetwork(text))),
    };
  } catch {
    throw new DecodeError('routes-invalid', 'received a malformed LAN route advertisement');
  }
}
