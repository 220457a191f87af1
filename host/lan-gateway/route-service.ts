/**
 * Implements `weave route`, which routes traffic to LANs behind other hosts. A gateway advertises
 * its LANs in the mesh's record store. Every other host routes each LAN through the gateway that
 * gateway-selector.ts chooses. A host that does not install the route publishes the reason.
 *
 * In a network with a password, an offer counts only if an admin has approved it (see
 * route-approvals.ts). A LAN without a usable gateway gets an unreachable route, so that its
 * traffic does not leave unencrypted through the default route.
 *
 * The Service ranges of a Kubernetes cluster share the routing table, but need no gateway (see
 * ../cluster-services/).
 */

import type { RouteCheck } from '../../api/route-check.js';
import {
  type AdvertisedRouteInfo,
  EXIT_ROUTE,
  type LanRouteChangeReply,
  type LanRouteChangeRequest,
  type ReturnRoute,
} from '../../api/rules.js';
import { encodeUtf8 } from '../../core/bytes.js';
import { isDockerBridge } from '../../core/docker-bridges.js';
import type { Env } from '../../core/env.js';
import { errorText, RequestError } from '../../core/errors.js';
import { formatUniqueSubnets } from '../../core/host-cidr.js';
import {
  type Cidr,
  cidrContains,
  cidrsOverlap,
  formatCidr,
  type Ip,
  isIpv6,
  isLinkLocal,
  networkOf,
  parseCidr,
} from '../../core/ip.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import { createWarning, type Fix, fixByRunning, type Problem } from '../../core/problem.js';
import { SerialQueue } from '../../core/serial-queue.js';
import type { StoredState } from '../../core/stored-state.js';
import type { PolicyAuthority } from '../../mesh/members/enforced-policies.js';
import type { Mesh } from '../../mesh/mesh.js';
import { HOST_RECORD_TYPE } from '../../mesh/records/record.js';
import {
  type ClusterDns,
  type SelectedServices,
  ServiceDirectory,
} from '../cluster-services/service-directory.js';
import { ServiceProxy } from '../cluster-services/service-proxy.js';
import { listAttachedPorts } from '../firewall/isolation-rules.js';
import type { UnmasqueradedLan } from '../firewall/unmasqueraded-lans.js';
import type { HostNetwork } from '../host-network.js';
import type { HostDeps } from '../linux/host-deps.js';
import { createLanProber, type LanProber } from '../linux/lan-prober.js';
import { isDefaultRoute, type LinkState, type RouteState } from '../linux/link-state.js';
import { NO_SOURCE } from '../linux/policy-routing.js';
import {
  type Gateway,
  type GatewaySelection,
  GatewaySelector,
  type RoutedNetwork,
} from './gateway-selector.js';
import { LanMonitor } from './lan-monitor.js';
import { LanSurvey } from './lan-survey.js';
import { parseRoutedNetwork } from './parse-network.js';
import { RouteApprovals } from './route-approvals.js';
import {
  describeLanRouteStatus,
  diagnoseRoute,
  findRouteProblems,
  type LanRouteStatus,
} from './route-checks.js';
import { chooseRoute, decideRoute } from './route-consent.js';
import {
  decodeRouteRecord,
  EMPTY_RECORD,
  MAX_OFFERS,
  MAX_ROUTES,
  type Offer,
  type RouteRecord,
} from './route-record.js';
import { planServiceRange, type ServiceRangeStatus } from './service-ranges.js';
import type { LanGatewayState } from './state.js';
import { WorkloadLanRoutes } from './workload-routes.js';

/**
 * The host's routing table is read again after this many periodic checks, even if no advertised
 * route has changed.
 */
const MAX_IDLE_CHECKS = 6;

const IP_FORWARD = 'net/ipv4/ip_forward';

export interface LanRouteServiceOptions {
  readonly bridge: string;
  readonly dockerBridges: readonly string[];
  /** The IPAM range, or null if IPAM is disabled. */
  readonly range: Cidr | null;
  /** Whether this host is a Kubernetes node, on which kube-proxy implements Services. */
  readonly isClusterNode: boolean;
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
  readonly #selector: GatewaySelector;
  readonly #prober: LanProber;
  readonly #survey: LanSurvey;
  /** The ARP monitor of each offered network. */
  readonly #monitors = new Map<string, LanMonitor>();
  readonly #workloadRoutes: WorkloadLanRoutes;
  readonly #queue = new SerialQueue();
  /** What this host does with the traffic for each network, as of the last check. */
  #routeStatuses: readonly LanRouteStatus[] = [];
  /** The Services that a cluster has published, or null if this host cannot use any. */
  readonly #services: ServiceDirectory | null;
  readonly #serviceProxy: ServiceProxy;
  /** The Service table as of the last check. */
  #serviceTable: SelectedServices | null = null;
  #serviceRangeStatuses: readonly ServiceRangeStatus[] = [];
  /** This host's `--no-masquerade` LANs as of the last check. */
  #unmasqueraded: readonly UnmasqueradedLan[] = [];
  #lastInputs = '';
  #idleChecks = 0;
  readonly #endChecks: readonly (() => void)[];

  /**
   * Creates the service. Call this before the mesh starts, so that the service receives every route
   * that other hosts advertise.
   */
  constructor(options: LanRouteServiceOptions, deps: LanRouteServiceDeps) {
    this.#options = options;
    this.#deps = deps;
    const { authority, mesh, store, env } = deps;
    mesh.records.subscribe(HOST_RECORD_TYPE.routes, {
      decode: decodeRouteRecord,
      onRecords: (host, [record]) =>
        record ? this.#records.set(host, record) : this.#records.delete(host),
    });
    this.#approvals = authority && new RouteApprovals({ ...deps, authority });
    this.#approvals?.update();
    const canReach = (peer: PeerName): boolean => mesh.canReach(peer);
    const hasLeft = (peer: PeerName): boolean =>
      mesh.isRemoved(peer) || ['left', 'removed'].includes(mesh.peerState(peer));
    const isTrusted = (peer: PeerName): boolean =>
      authority?.members.hasAdminCertificate(peer) ?? true;
    const { range, isClusterNode, bridge } = options;
    this.#services =
      range === null || isClusterNode
        ? null
        : new ServiceDirectory({
            records: mesh.records,
            store,
            range,
            isTrusted,
            nowMs: () => env.clock.nowMs(),
            canReach,
            hasLeft,
          });
    this.#serviceProxy = new ServiceProxy(bridge, deps.host.filter, deps.hostDeps);
    this.#selector = new GatewaySelector({
      store,
      records: this.#records,
      nowMs: () => env.clock.nowMs(),
      canReach,
      hasLeft,
      isApproved: (network, peer) => this.#approvals?.has(network, peer) ?? true,
    });
    this.#prober = createLanProber(deps.hostDeps.netns.host);
    this.#survey = new LanSurvey(this.#prober, () => env.clock.nowMs());
    // Restore the saved routes now. After an upgrade, the first firewall update would otherwise
    // remove the rules that existing connections depend on.
    this.#routeStatuses = this.#planRoutes(this.#selector.select());
    this.#installRoutes(false);
    this.#enableForwardingIfNeeded();
    this.#applyFirewall(this.#offers()).catch((error: unknown) =>
      env.log.warn('failed to restore the firewall rules for routes', { error: errorText(error) }),
    );
    this.#workloadRoutes = new WorkloadLanRoutes(bridge, this.#routeStatuses.length > 0, deps);
    this.#endChecks = [
      env.scheduler.every(500, 'workload LAN routes', () => this.#syncWorkloadRoutes()),
      env.scheduler.every(500, 'LAN route check', () => this.check()),
      env.scheduler.every(1000, 'LAN survey', () => this.#surveyLans()),
    ];
  }

  /** Stops the periodic checks, and leaves the kernel routes in place. */
  async stop(): Promise<void> {
    for (const end of this.#endChecks) end();
    for (const monitor of this.#monitors.values()) monitor.close();
    await this.#queue.run('', async () => {});
  }

  /**
   * Changes this host's offer, its choice to use a route, or a gateway's approval. On an admin,
   * adding or removing an offer also changes the approval for this host.
   * @throws {RequestError} If the network is invalid, this host cannot be its gateway, or the
   *   change needs an admin.
   */
  async change(request: LanRouteChangeRequest): Promise<LanRouteChangeReply> {
    const { store, authority } = this.#deps;
    const isSigned = this.#change(request);
    await this.check();
    await Promise.all([store.flush(), authority?.flush()]);
    return { isSigned };
  }

  /** Applies a change to the saved state. Returns whether an approval was signed. */
  #change(request: LanRouteChangeRequest): boolean {
    const { network: text, action, gateway = '', site, masquerade = true } = request;
    const { store } = this.#deps;
    if (text === EXIT_ROUTE && !masquerade) {
      throw refusal(
        'an exit node must masquerade, because the Internet has no route to the overlay',
      );
    }
    if (text === EXIT_ROUTE && (action === 'add' || action === 'remove')) {
      if (action === 'add' && this.#exposed().length === 0) throw refusal(NEEDS_ADDRESS);
      if (action === 'add' && store.state.exitNode !== null) throw refusal(USES_EXIT_NODE);
      store.update({ isExitNode: action === 'add' });
      return false;
    }
    const network = parseRoutedNetwork(text);
    const name = formatCidr(network);
    if (action === 'add') return this.#addOffer(network, site ?? null, masquerade);
    if (action === 'remove') return this.#removeOffer(name);
    if (action === 'accept' || action === 'decline') {
      store.update({ routeChoices: chooseRoute(store.state.routeChoices, network, action) });
      return false;
    }
    if (this.#approvals !== null) return this.#approvals[action](name, gateway);
    throw refusal('this network has no password, so its routes need no approval');
  }

  #addOffer(network: Cidr, site: string | null, masquerade: boolean): boolean {
    const { store } = this.#deps;
    const name = formatCidr(network);
    const others = store.state.routes.filter((one) => one.network !== name);
    if (others.length >= MAX_OFFERS)
      throw refusal(`a host can advertise routes to at most ${MAX_OFFERS} networks`);
    const obstacle = this.#findObstacle(network);
    if (obstacle !== null) throw refusal(obstacle === NO_ADDRESS ? NEEDS_ADDRESS : obstacle.reason);
    const isSigned = this.#approvals?.setOwnApproval(name, true) ?? false;
    const ranks = this.#selector.gatewaysOf(name).map(({ offer }) => offer.rank);
    const previous = store.state.routes.find((one) => one.network === name);
    const added = { network: name, rank: Math.max(0, ...ranks) + 1, sameLan: [], ...previous };
    store.update({ routes: [...others, { ...added, site, masquerade }] });
    return isSigned;
  }

  #removeOffer(name: string): boolean {
    const { store } = this.#deps;
    const routes = store.state.routes.filter((one) => one.network !== name);
    if (routes.length === store.state.routes.length) {
      throw refusal(`this host does not advertise a route to ${name}`);
    }
    const isSigned = this.#approvals?.setOwnApproval(name, false) ?? false;
    store.update({ routes });
    return isSigned;
  }

  /** Returns whether a host is an approved gateway for a network that contains the address. */
  isGatewayFor(gateway: PeerName, address: Ip): boolean {
    return this.#approvals?.coversAddress(gateway, address) ?? false;
  }

  /** Returns the networks that each gateway offers, whether or not they are approved. */
  listOffers(): ReadonlyMap<PeerName, readonly string[]> {
    const gateways = [...this.#records].map(([name, { offers }]) => {
      return [
        name,
        offers.filter(({ isActive }) => isActive).map(({ network }) => network),
      ] as const;
    });
    return new Map(gateways.filter(([, networks]) => networks.length > 0));
  }

  /** Returns the routed networks, including those that this host does not use. */
  listRouted(): RoutedNetwork[] {
    const selections = this.#selector.select();
    const self = this.#deps.mesh.topology.self.name;
    return this.#networks(selections).flatMap((text) => {
      const network = parseRoutedNetwork(text);
      if (this.#overlapsOverlay(network)) return [];
      const { available = [], unavailable = [], otherSites = [] } = selections.get(text) ?? {};
      const site = [...available, ...unavailable];
      // A host's peer name is also the MAC address of its bridge.
      const gatewayMacs = site.map(({ name }) => formatPeerName(name)).sort();
      const isServed = [...site, ...otherSites].some(({ name }) => name === self);
      const own = this.#unmasqueraded.find((one) => formatCidr(one.network) === text);
      const unmasqueradedDevice = own?.isServed === true ? own.device : null;
      return [{ network, gatewayMacs, isServed, unmasqueradedDevice }];
    });
  }

  /** Returns the DNS settings of the Kubernetes cluster, or null if this host has joined none. */
  clusterDns(): ClusterDns | null {
    return this.#services?.dns ?? null;
  }

  list(): readonly AdvertisedRouteInfo[] {
    const selections = this.#select();
    const networks = new Set([...this.#networks(selections), ...this.#selector.networks()]);
    const nicknames = (gateways: readonly Gateway[] = []): string[] =>
      gateways.map(({ name }) => this.#nicknameOf(name));
    return [...networks].map((network) => {
      const { available = [], unavailable, otherSites } = selections.get(network) ?? {};
      const offering = this.#selector.gatewaysOf(network).filter(({ isAvailable }) => isAvailable);
      const offeredBy = offering.map(({ name }) => name).sort((a, b) => a - b);
      return {
        network,
        gateways: nicknames(available),
        activeGateway: available[0] === undefined ? null : formatPeerName(available[0].name),
        unavailable: nicknames(unavailable),
        otherSites: nicknames(otherSites),
        approvals: this.#approvals?.describe(network, offeredBy) ?? [],
        exceptions: available.length === 0 ? [] : this.#exceptions(network),
        returnRoutes: available.flatMap((gateway) => this.#returnRoute(gateway) ?? []),
      };
    });
  }

  /**
   * Returns the routes that a LAN needs to the overlay and to the other LANs that keep their source
   * addresses, or null if the gateway masquerades.
   */
  #returnRoute({ name, offer }: Gateway): ReturnRoute | null {
    if (offer.masquerade) return null;
    const exposed = this.#exposed();
    const own = parseRoutedNetwork(offer.network);
    const subnets = formatUniqueSubnets([
      ...(exposed.length > 0 ? exposed : [this.#options.range ?? []].flat()),
      ...this.#unmasqueradedNetworks()
        .map(parseRoutedNetwork)
        .filter((other) => !cidrsOverlap(other, own)),
    ]);
    return { gateway: this.#nicknameOf(name), subnets, via: offer.nic?.address ?? null };
  }

  /**
   * Adds routes to the `--no-masquerade` LANs in each workload whose default route does not use the
   * overlay.
   */
  async #syncWorkloadRoutes(): Promise<void> {
    if (!this.#deps.isSynced()) return;
    const unmasqueraded = this.#unmasqueradedNetworks();
    const networks = this.#routeStatuses.flatMap(({ network, kind }) => {
      const keepsSource = unmasqueraded.includes(network);
      const isUsed = ['routed', 'offered', 'blocked'].includes(kind);
      return keepsSource && isUsed ? [parseRoutedNetwork(network)] : [];
    });
    await this.#queue.run('', () => this.#workloadRoutes.sync(networks, this.#exposed()));
  }

  /** Returns a message for each host that cannot fully use the route to a network. */
  #exceptions(network: string): string[] {
    const { records: recordStore, topology } = this.#deps.mesh;
    const accept = `run 'weave route accept ${network}' on that host`;
    return [...topology.peers].flatMap(([name, { nickname }]) => {
      const record = this.#records.get(name) ?? EMPTY_RECORD;
      if (!recordStore.isOrigin(name))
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

  /** Returns one line for each network, saying what this host does with its traffic. */
  summarise(): string[] {
    const exit = this.#deps.store.state.isExitNode ? ['the Internet is offered by this host'] : [];
    const services = this.#serviceRangeStatuses.map(({ text }) => text);
    return [...this.#routeStatuses.map(describeLanRouteStatus), ...services, ...exit];
  }

  problems(): Problem[] {
    return this.#routeStatuses.flatMap((status) => findRouteProblems(status, this.#isForwarding()));
  }

  /** Checks each route against the kernel's routing decision, and sends probes along it. */
  async diagnose(): Promise<RouteCheck[]> {
    const { ip, netns } = this.#deps.hostDeps;
    const host = {
      bridge: this.#options.bridge,
      isForwarding: this.#isForwarding(),
      localRoutes: this.#ownRoutes().map(({ destination }) => destination),
      egressDevice: (address: Ip) => ip.egressDevice(netns.host, address),
      ping: this.#prober.ping,
    };
    return (
      await Promise.all(this.#routeStatuses.map((status) => diagnoseRoute(status, host)))
    ).flat();
  }

  #nicknameOf(name: PeerName): string {
    const { authority, mesh } = this.#deps;
    const nickname = mesh.topology.peers.get(name)?.nickname;
    return nickname || (authority?.nicknameOf(name) ?? formatPeerName(name));
  }

  #select(): ReadonlyMap<string, GatewaySelection> {
    this.#approvals?.update();
    this.#selector.update();
    return this.#selector.select();
  }

  /** Returns the networks whose traffic must not follow the default route. */
  #networks(selections: ReadonlyMap<string, GatewaySelection>): string[] {
    const approved = this.#approvals?.networks() ?? [];
    return [...new Set([...selections.keys(), ...approved])].slice(0, MAX_ROUTES);
  }

  /** Applies the routes, if anything that they depend on has changed. */
  async check(): Promise<void> {
    const { store, isSynced } = this.#deps;
    const { routes, routeChoices, isExitNode } = store.state;
    const selections = this.#select();
    const networks = this.#networks(selections);
    const serviceTable = this.#services?.select() ?? null;
    if (serviceTable !== this.#serviceTable) this.#lastInputs = '';
    this.#serviceTable = serviceTable;
    const needsForwarding = isExitNode || store.state.exitNode !== null;
    const isIdle =
      networks.length + routes.length === 0 && !needsForwarding && serviceTable === null;
    const settings = [
      routes,
      routeChoices,
      isExitNode,
      store.state.exitNode,
      store.state.hasEnabledForwarding,
      this.#attachedPorts(),
    ];
    const inputs = JSON.stringify([[...selections], networks, settings, isSynced()]);
    if (inputs === this.#lastInputs && (isIdle || ++this.#idleChecks < MAX_IDLE_CHECKS)) return;
    this.#idleChecks = 0;
    await this.#queue.run('', () => this.#apply());
    this.#lastInputs = inputs;
  }

  async #apply(): Promise<void> {
    this.#enableForwardingIfNeeded();
    const offers = this.#offers();
    const addresses = offers.length === 0 ? [] : this.#exposed().map(({ address }) => address);
    const own = { addresses: addresses.slice(0, MAX_OFFERS), offers };
    const before = new Set(this.#routeStatuses.map(describeLanRouteStatus));
    this.#routeStatuses = this.#planRoutes(this.#select());
    for (const route of this.#routeStatuses.map(describeLanRouteStatus)) {
      if (!before.has(route)) this.#deps.env.log.info('LAN route changed', { route });
    }
    const networksWhere = (...kinds: LanRouteStatus['kind'][]): string[] =>
      this.#routeStatuses.filter(({ kind }) => kinds.includes(kind)).map(({ network }) => network);
    this.#planServiceRanges();
    const isSynced = this.#deps.isSynced();
    this.#installRoutes(isSynced);
    await this.#applyFirewall(offers);
    // Before the router has synchronised, it must not delete the previous router's table.
    if (isSynced || this.#serviceRanges().length > 0) await this.#applyServiceRules();
    this.#publish({
      ...own,
      locallyRouted: networksWhere('local'),
      unreachable: networksWhere('no-address'),
      notAccepted: networksWhere('declined', 'public'),
      isForwarding: networksWhere('routed').length === 0 || this.#isForwarding(),
    });
  }

  /** Decides what this host does with the traffic for each network. */
  #planRoutes(selections: ReadonlyMap<string, GatewaySelection>): LanRouteStatus[] {
    const networks = this.#networks(selections);
    if (networks.length === 0) return [];
    const { routes, routeChoices } = this.#deps.store.state;
    const [localRoutes, exposed] = [this.#ownRoutes(), this.#exposed()];
    const isOnLink = (address: Ip): boolean =>
      exposed.some((cidr) => cidrContains(cidr, address)) &&
      exposed.every((cidr) => cidr.address !== address);
    return networks.map((network): LanRouteStatus => {
      const destination = parseRoutedNetwork(network);
      const { available = [], otherSites = [] } = selections.get(network) ?? {};
      const common = { network, otherSites: otherSites.map(({ name }) => this.#nicknameOf(name)) };
      if (this.#overlapsOverlay(destination) || covers(localRoutes, destination)) {
        const isOffered = routes.some((one) => one.network === network);
        return { ...common, kind: isOffered ? 'offered' : 'local' };
      }
      const consent = decideRoute(routeChoices, destination);
      if (consent === 'declined' || consent === 'public') return { ...common, kind: consent };
      if (exposed.length === 0) return { ...common, kind: 'no-address' };
      for (const candidate of available) {
        const { name, addresses, offer } = candidate;
        const via = addresses.find(isOnLink);
        const [gateway, { probeTargets, isSilent }] = [this.#nicknameOf(name), offer];
        if (via === undefined) continue;
        const returnRoute = this.#returnRoute(candidate);
        return { ...common, kind: 'routed', gateway, via, probeTargets, isSilent, returnRoute };
      }
      return { ...common, kind: available.length === 0 ? 'blocked' : 'no-address' };
    });
  }

  /** Decides which Service ranges this host uses, and warns about the others. */
  #planServiceRanges(): void {
    const { store, env, isSynced } = this.#deps;
    this.#serviceRangeStatuses = (this.#serviceTable?.ranges ?? []).map((range) =>
      planServiceRange(range, {
        networks: [
          ...this.#ownRoutes().map(({ destination }) => destination),
          ...this.#routeStatuses.map(({ network }) => parseRoutedNetwork(network)),
        ],
        choices: store.state.routeChoices,
        hasOverlayAddress: this.#exposed().length > 0,
      }),
    );
    const warnings = this.#serviceRangeStatuses.flatMap(({ warning }) => warning ?? []);
    const isWaiting = this.#serviceTable?.ports === null && isSynced();
    for (const range of isWaiting ? this.#serviceRanges().map(formatCidr) : []) {
      warnings.push(
        createWarning(
          'services-unknown',
          `Services/${range}`,
          `the Kubernetes Services in ${range} may be unreachable, because no node has sent the list of Services since this router started`,
          `if the cluster no longer exists, run 'weave route decline ${range}'`,
        ),
      );
    }
    env.health.set('Service ranges', warnings);
  }

  #serviceRanges(): Cidr[] {
    return this.#serviceRangeStatuses.flatMap(({ installed }) => installed ?? []);
  }

  #applyServiceRules(): Promise<void> {
    const input = {
      ranges: this.#serviceRanges(),
      overlay: this.#exposed(),
      clients: this.#clientNetworks(),
      bridges: [this.#options.bridge, ...this.#dockerBridges().map(({ name }) => name)],
      ports: this.#serviceTable?.ports ?? null,
    };
    return this.#serviceProxy.apply(input, this.#isForwarding());
  }

  #applyFirewall(offers: readonly Offer[]): Promise<void> {
    const { host, mesh, store } = this.#deps;
    const { isExitNode, hasEnabledForwarding } = store.state;
    const isServed = ({ network, isActive }: Offer): boolean =>
      isActive && (this.#approvals?.has(network, mesh.topology.self.name) ?? true);
    const parse = ({ network }: { readonly network: string }): Cidr => parseRoutedNetwork(network);
    const unmasqueraded = offers
      .filter(({ masquerade }) => !masquerade)
      .map((offer) => {
        const network = parse(offer);
        return { network, device: this.#linkTo(network)?.name ?? null, isServed: isServed(offer) };
      });
    this.#unmasqueraded = unmasqueraded;
    const remote = this.#remoteLans();
    return host.setLans({
      ...(remote.length > 0 && { remote, attachedPorts: this.#attachedPorts() }),
      ...(unmasqueraded.length > 0 && { unmasqueraded }),
      offered: offers.filter(isServed).map(parse),
      reached: this.#routeStatuses.filter(({ kind }) => kind === 'routed').map(parse),
      ...(isExitNode && { isExitNode, attached: this.#attachedNetworks() }),
      ...(hasEnabledForwarding && { hasEnabledForwarding }),
    });
  }

  #remoteLans(): Cidr[] {
    return this.#routeStatuses
      .filter(({ kind }) => kind === 'routed' || kind === 'blocked')
      .map(({ network }) => parseRoutedNetwork(network));
  }

  /**
   * Returns the interface indexes of attached containers' ports on other bridges, such as
   * `docker0`. These ports may send traffic to remote LANs. The list is empty if there are no
   * remote LANs.
   */
  #attachedPorts(): number[] {
    if (this.#remoteLans().length === 0) return [];
    const { ip, netns } = this.#deps.hostDeps;
    return listAttachedPorts(ip.links(netns.host), this.#options.bridge);
  }

  /**
   * Installs the kernel routes. Until the router has synchronised with its peers, it keeps the
   * routes of the previous router, and blocks the networks that have none, as after a reboot.
   */
  #installRoutes(isSynced: boolean): void {
    // A host without an overlay address never uses a gateway, so it keeps its default route.
    const hasAddress = this.#exposed().length > 0;
    const routes = this.#routeStatuses.flatMap((status): RouteState[] => {
      const destination = parseRoutedNetwork(status.network);
      if (status.kind === 'routed' && isSynced) {
        return [{ destination, gateway: status.via, device: this.#options.bridge }];
      }
      const isBlocked = ['routed', 'blocked', 'no-address'].includes(status.kind);
      return isBlocked && (hasAddress || !isSynced)
        ? [{ destination, gateway: null, device: '' }]
        : [];
    });
    // A Service route only makes the kernel choose this host's overlay address as the source.
    for (const destination of this.#serviceRanges()) {
      routes.push({ destination, gateway: null, device: this.#options.bridge });
    }
    if (isSynced || routes.length > 0) this.#install(routes, !isSynced);
  }

  #install(routes: readonly RouteState[], keepsExisting: boolean): void {
    const { host, hostDeps } = this.#deps;
    const { ip, netns } = hostDeps;
    const smaller = this.#ownRoutes().filter(({ destination }) => covers(routes, destination));
    const sources = [NO_SOURCE, ...this.#clientNetworks(), ...this.#lanSources()];
    const plan = { routes: [...routes, ...smaller], sources, keepsExisting };
    if (ip.syncLanRoutes(netns.host, plan)) host.routes.check();
  }

  /**
   * Returns the offered LANs whose packets use the routes to other LANs. A masqueraded LAN needs
   * them only to reply to a LAN that keeps its source addresses.
   */
  #lanSources(): Cidr[] {
    const { store, mesh } = this.#deps;
    const hasRemoteClients = this.#unmasqueradedNetworks().some((network) =>
      store.state.routes.every((own) => own.network !== network),
    );
    return store.state.routes
      .filter(({ masquerade }) => !masquerade || hasRemoteClients)
      .filter(({ network }) => this.#approvals?.has(network, mesh.topology.self.name) ?? true)
      .map(({ network }) => parseRoutedNetwork(network));
  }

  /** Returns the networks that have a gateway with `--no-masquerade`. */
  #unmasqueradedNetworks(): string[] {
    return [...this.#selector.select()].flatMap(([network, { available, unavailable }]) =>
      [...available, ...unavailable].some(({ offer }) => !offer.masquerade) ? network : [],
    );
  }

  /** Returns the source networks that use the routes: the overlay and Docker's bridges. */
  #clientNetworks(): Cidr[] {
    const containers = this.#dockerBridges().flatMap((link) =>
      link.addresses.filter(({ address }) => !isIpv6(address)),
    );
    return [...this.#exposed(), ...containers].map(networkOf);
  }

  #attachedNetworks(): Cidr[] {
    const { ip, netns } = this.#deps.hostDeps;
    const addresses = ip.links(netns.host).flatMap((link) => link.addresses);
    return addresses.filter((cidr) => !isLinkLocal(cidr)).map(networkOf);
  }

  #dockerBridges(): LinkState[] {
    const { ip, netns } = this.#deps.hostDeps;
    const { dockerBridges } = this.#options;
    return ip.links(netns.host).filter(({ name }) => isDockerBridge(name, dockerBridges));
  }

  /**
   * Returns the offers that were added with `weave route`. Raises a health warning for each network
   * that this host currently cannot forward to.
   */
  #offers(): Offer[] {
    const { store, env } = this.#deps;
    const warnings: Problem[] = [];
    const warn = (route: string, effect: string, { reason, fix }: OfferObstacle): void => {
      const message = `${effect}: ${reason}`;
      warnings.push(createWarning('route-not-advertised', `routes/${route}`, message, fix));
    };
    if (store.state.isExitNode && this.#exposed().length === 0)
      warn(EXIT_ROUTE, 'not offering this host as an exit node', NO_ADDRESS);
    const offers = store.state.routes.map((saved): Offer => {
      const network = parseRoutedNetwork(saved.network);
      const obstacle = this.#findObstacle(network) ?? this.#findForwardingObstacle();
      if (obstacle !== null)
        warn(saved.network, `not advertising a route to ${saved.network}`, obstacle);
      const link = obstacle === null ? this.#linkTo(network) : null;
      const addresses = link?.addresses.map((one) => one.address).filter((one) => !isIpv6(one));
      const address = addresses?.find((one) => cidrContains(network, one)) ?? addresses?.[0];
      const { isCutOff = false, neighbours = [] } = this.#monitors.get(saved.network)?.status ?? {};
      const isSilent = this.#survey.isSilent(saved.network);
      if (link !== null && (isSilent || (isCutOff && this.#hasOtherGateway(saved.network)))) {
        warnings.push(
          createWarning(
            'gateway-cut-off',
            `routes/${saved.network}`,
            `this host seems to be cut off from ${saved.network}, because no machine answers on ${link.name}`,
            'check its cable, switch port and VLAN',
          ),
        );
      }
      return {
        ...saved,
        isCutOff,
        isSilent,
        neighbours,
        isActive: obstacle === null,
        nic: link === null || address === undefined ? null : { address, mac: link.mac },
        probeTargets: this.#survey.probeTargets(saved.network),
      };
    });
    env.health.set('offered networks', warnings);
    return offers;
  }

  #hasOtherGateway(network: string): boolean {
    const self = this.#deps.mesh.topology.self.name;
    return this.#selector.gatewaysOf(network).some((one) => one.name !== self && one.isAvailable);
  }

  /** Finds out which other gateways are on the offered LANs, and which machines reply to probes. */
  async #surveyLans(): Promise<void> {
    const { store, mesh, isSynced } = this.#deps;
    const self = mesh.topology.self.name;
    for (const [network, monitor] of this.#monitors) {
      if (store.state.routes.some((one) => one.network === network)) continue;
      monitor.close();
      this.#monitors.delete(network);
      this.#survey.forget(network);
    }
    for (const offer of isSynced() ? store.state.routes : []) {
      const { network } = offer;
      const link = this.#linkTo(parseRoutedNetwork(network));
      if (link === null) continue;
      const others = this.#selector.gatewaysOf(network).filter(({ name }) => name !== self);
      const monitor = this.#monitors.get(network) ?? new LanMonitor(this.#prober);
      this.#monitors.set(network, monitor);
      const before = JSON.stringify(monitor.status);
      const probeTargets = this.#survey.probeTargets(network);
      const sameLan = monitor.poll({ link, others, offer: { ...offer, probeTargets } });
      if (`${sameLan}` !== `${offer.sameLan}`) {
        const routes = store.state.routes.map((one) =>
          one.network === network ? { ...one, sameLan } : one,
        );
        store.update({ routes });
      }
      const hasProbed = await this.#survey.run(
        network,
        link.name,
        others,
        monitor.suggestedTargets,
      );
      // Make the next check publish the results.
      const published = this.#records.get(self)?.offers.find((one) => one.network === network);
      const hasChanged =
        JSON.stringify(monitor.status) !== before ||
        published?.isSilent !== this.#survey.isSilent(network);
      if (hasProbed || hasChanged) this.#lastInputs = '';
    }
  }

  /**
   * Publishes this host's record. A record that becomes empty is still published, because other
   * hosts only forget an offer immediately if they see that it was withdrawn.
   */
  #publish(record: RouteRecord): void {
    const { records: recordStore, topology } = this.#deps.mesh;
    const [self, text] = [topology.self.name, JSON.stringify(record)];
    if (text === JSON.stringify(this.#records.get(self) ?? EMPTY_RECORD)) return;
    this.#records.set(self, record);
    recordStore.publish(HOST_RECORD_TYPE.routes, 0, encodeUtf8(text));
  }

  /**
   * Enables IP forwarding if this host offers a route, has accepted one, or uses an exit node. The
   * router applies the setting again after a reboot. `weave reset` disables it (see leftovers.ts).
   */
  #enableForwardingIfNeeded(): void {
    const { store, hostDeps, env } = this.#deps;
    const { ip, sysctl, netns } = hostDeps;
    const { routes, routeChoices, isExitNode } = store.state;
    const isClient =
      store.state.exitNode !== null || Object.values(routeChoices).includes('accept');
    if (routes.length === 0 && !isExitNode && !isClient) return;
    if (sysctl.read(netns.host, IP_FORWARD) === '0') {
      sysctl.writeAll(netns.host, [[IP_FORWARD, '1']]);
      if (sysctl.read(netns.host, IP_FORWARD) !== '1') return;
      store.update({ hasEnabledForwarding: true });
      env.log.info('enabled IPv4 forwarding for routes');
    }
    // Some network managers disable forwarding on individual interfaces.
    const lans = routes.flatMap(({ network }) => this.#linkTo(parseRoutedNetwork(network)) ?? []);
    const uplinks = isExitNode ? ip.routes(netns.host).filter(isDefaultRoute) : [];
    const devices = [
      this.#options.bridge,
      ...lans.map(({ name }) => name),
      ...uplinks.flatMap(({ device }) => device || []),
    ];
    sysctl.writeAll(
      netns.host,
      devices.map((device) => [forwardingKey(device), '1']),
    );
  }

  /** Returns whether the kernel forwards packets that arrive on the bridge. */
  #isForwarding(): boolean {
    const { sysctl, netns } = this.#deps.hostDeps;
    return sysctl.read(netns.host, forwardingKey(this.#options.bridge)) === '1';
  }

  #findForwardingObstacle(): OfferObstacle | null {
    if (this.#isForwarding()) return null;
    return {
      reason: 'IP forwarding is disabled, and the router is not allowed to enable it',
      fix: `run 'sysctl -w ${IP_FORWARD}=1 ${forwardingKey(this.#options.bridge)}=1 | tee -a /etc/sysctl.d/90-forwarding.conf' on the host`,
    };
  }

  /** Returns why this host cannot act as a gateway for the network, or null if it can. */
  #findObstacle(network: Cidr): OfferObstacle | null {
    const name = formatCidr(network);
    const withdraw = `withdraw the offer with 'weave route remove ${name}'`;
    if (this.#overlapsOverlay(network))
      return { reason: `${name} overlaps the overlay network`, fix: withdraw };
    if (this.#exposed().length === 0) return NO_ADDRESS;
    if (this.#linkTo(network) !== null) return null;
    return {
      reason: `this host has no route to ${name}, other than a default route`,
      fix: `check the link and the address of the interface that leads there, or ${withdraw}`,
    };
  }

  /** Returns the interface through which this host reaches a network, or null if there is none. */
  #linkTo(network: Cidr): LinkState | null {
    const { ip, netns } = this.#deps.hostDeps;
    // Ignore default routes. Otherwise, two gateways could forward packets to each other in a loop.
    const links = this.#ownRoutes()
      .filter((route) => covers([route], network))
      .filter(({ device }) => !['', this.#options.bridge].includes(device))
      .sort((a, b) => b.destination.prefixLength - a.destination.prefixLength)
      .map(({ device }) => ip.link(netns.host, device));
    return links.find((link) => link?.carrier === true) ?? null;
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

const forwardingKey = (device: string): string => `net/ipv4/conf/${device}/forwarding`;

/** A reason why this host cannot offer a route, and the fix for an offer that already exists. */
interface OfferObstacle {
  readonly reason: string;
  readonly fix: Fix | string;
}

const NO_ADDRESS = {
  reason: 'this host has no overlay address',
  fix: fixByRunning('weave expose --closed'),
};
const NEEDS_ADDRESS = `${NO_ADDRESS.reason}; ${NO_ADDRESS.fix.text}`;
const USES_EXIT_NODE = "this host uses an exit node itself; run 'weave route use none' first";

const refusal = (problem: string): RequestError =>
  new RequestError('route-refused', `${problem}; nothing was changed`, 409);
