/** Detects and mitigates routing conflicts between the overlay and the host's other networks. */

import { LRUCache } from 'lru-cache';
import { cidrListIncludesCidr, parseInterfaceCidr } from '../../lib/core/cidr-validation.ts';
import { errorText } from '../../lib/core/errors.ts';
import { announce, dependOn, derive, type Fact, OwnedFact } from '../../lib/core/facts.ts';
import { Follower, type Pace } from '../../lib/core/io/follower.ts';
import {
  type Cidr,
  cidrContains,
  type Endpoint,
  formatEndpoint,
  getAddressBitLength,
  type Ip,
  networkOf,
  toHostCidr,
} from '../../lib/core/ip.ts';
import { DEFAULT_MESH_PORT } from '../../lib/core/mesh-ports.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { OPERATION_FAILED } from '../../lib/core/problems.ts';
import { sh } from '../../lib/core/shell.ts';
import { listServedNetworks, type RoutedLanSubnets } from '../firewall/ruleset-input.ts';
import type { HostNetworkContext } from '../linux/host-deps.ts';
import { listUplinks, type RouteState } from '../linux/link-state.ts';
import { withNetlink } from '../linux/netns-manager.ts';
import {
  buildContainerRoutes,
  moveEarlyRules,
  type PolicyRoutingSpec,
} from '../linux/policy-routing.ts';
import type { AddressConflictChecker, ExposedAddressManager } from './exposed-address-manager.ts';
import {
  describeAddressConflicts,
  describeIpRulesShadowingOverlay,
  describeOverlappingRoutes,
  describeRoutesShadowingOverlay,
  findConflictWithSupernetRoute,
  findSubnetConflict,
} from './route-conflicts.ts';

/** Route checks are disabled on hosts with more routes than this, such as Internet routers. */
const MAX_ROUTES = 20_000;
/**
 * Maximum number of distinct destination ports for peer connections. Each port needs a routing
 * rule.
 */
const MAX_PEER_PORTS = 16;
/** Maximum number of remembered peer endpoints. With an exit node, each needs a routing rule. */
const MAX_PEER_ENDPOINTS = 256;
/** The kernel rejects a routing rule for this port. */
const UNMATCHABLE_PORT = 65_535;

interface RouteFacts {
  readonly neighbours: Fact<readonly Ip[]>;
  readonly lans: Fact<RoutedLanSubnets>;
}

export class HostRouteManager {
  readonly #bridge: string;
  readonly #exposures: ExposedAddressManager;
  readonly #context: HostNetworkContext;
  #hasTooManyRoutes = false;
  #isStopped = false;
  readonly #facts: RouteFacts;
  readonly #pace: Pace;
  /** This host's other addresses that `weave route add` has opened to the overlay. */
  readonly #servedNetworks = derive(() => listServedNetworks(this.#facts.lans.value));
  /** The routes and rules that diverted overlay traffic at the last check. */
  #conflicts: readonly Problem[] = [];
  /** Null until the first `check`, because the previous run's rules must stay until then. */
  #follower: Follower | null = null;
  readonly #isInForce = new OwnedFact(false);
  /** The remote ports on which this router connects to its peers. Holds at most MAX_PEER_PORTS. */
  readonly #peerPorts = new OwnedFact<readonly number[]>([]);
  /** The endpoints that `handleDial` has recorded most recently. */
  readonly #peerEndpoints = new LRUCache<string, Endpoint>({ max: MAX_PEER_ENDPOINTS });

  constructor(
    context: HostNetworkContext,
    exposures: ExposedAddressManager,
    facts: RouteFacts,
    pace: Pace,
  ) {
    this.#pace = pace;
    this.#facts = facts;
    this.#bridge = context.config.bridge;
    this.#exposures = exposures;
    this.#context = context;
    const { health } = context.env;
    health.watch(() => (this.#hasTooManyRoutes ? null : this.#conflicts));
    health.watch(() => {
      const failure = this.#follower?.failure;
      if (!failure) return null;
      return OPERATION_FAILED.create(
        'routes/policy routing',
        `failed to install routing rules (${errorText(failure.error)}), so another route may divert overlay traffic, and this host may be unreachable for its peers`,
      );
    });
  }

  get neighbours(): readonly Ip[] {
    return this.#facts.neighbours.value;
  }

  /** Sets the remote ports used to dial peers, and updates the routing rules if they changed. */
  setPeerPorts(ports: readonly number[]): void {
    const before = this.#peerPorts.value;
    const matchable = ports.filter((port) => port !== UNMATCHABLE_PORT);
    this.#peerPorts.value = [...new Set(matchable)].sort((a, b) => a - b).slice(0, MAX_PEER_PORTS);
    if (this.#peerPorts.value !== before) this.check();
  }

  /** The peers that the router has dialled on a port other than the default, in a stable order. */
  get peerEndpoints(): readonly Endpoint[] {
    dependOn(this.#peerEndpoints);
    return [...this.#peerEndpoints]
      .sort(([a], [b]) => (a < b ? -1 : 1))
      .map(([, endpoint]) => endpoint);
  }

  /** Records that the router is about to dial a peer, and installs any rule that this needs. */
  handleDial(endpoint: Endpoint): void {
    if (endpoint.port === DEFAULT_MESH_PORT || endpoint.port === UNMATCHABLE_PORT) return;
    const key = formatEndpoint(endpoint);
    const isKnown = this.#peerEndpoints.has(key);
    this.#peerEndpoints.set(key, endpoint);
    if (isKnown) return;
    announce(this.#peerEndpoints);
    this.#follower?.catchUp();
  }

  /**
   * Plans the routes for this host's own connections to these addresses, or returns null if it
   * cannot. A container on a fixed subnet may have any address, so those of peers and of the host's
   * other networks are left out.
   */
  planContainerRoutes(source: Ip, addresses: readonly Ip[]): PolicyRoutingSpec | null {
    if (this.#isStopped || this.#hasTooManyRoutes) return null;
    const foreign = [...this.#nonOverlayRoutes(), ...this.#vpnRoutes()];
    const destinations = addresses
      .filter((address) => !this.neighbours.includes(address))
      .map(toHostCidr)
      .filter((cidr) => describeAddressConflicts(cidr, foreign).length === 0);
    const bridge = withNetlink(this.#context.netns.host, (it) => it.findLink(this.#bridge));
    return bridge && buildContainerRoutes(bridge.index, source, destinations);
  }

  /** Whether the last attempt to install the routing rules has succeeded. It is a fact. */
  get isInForce(): boolean {
    return this.#isInForce.value;
  }

  /** Ends the checks, so that a late route change cannot reinstall rules during `weave reset`. */
  stop(): void {
    this.#isStopped = true;
    void this.#follower?.stop();
  }

  /**
   * Updates the routing rules and looks for conflicts now, for a caller that cannot wait. From the
   * first call on, this also happens after each change. A failure is reported instead of thrown.
   */
  check(): void {
    if (this.#isStopped) return;
    this.#follower ??= new Follower(
      () => this.#sync(),
      () => {},
      this.#pace,
    );
    this.#context.monitor.announceChanges();
    this.#follower.catchUp();
  }

  #sync(): void {
    try {
      if (this.#hasTooManyRoutes) this.#syncOverlayRoutes(false);
      else this.#syncAll();
    } catch (error) {
      this.#isInForce.value = false;
      throw error;
    }
    this.#isInForce.value = true;
  }

  #syncAll(): void {
    const { ip, netns } = this.#context;
    const all = this.#routes();
    const foreign = this.#nonOverlayRoutes(all);
    this.#hasTooManyRoutes = foreign.length > MAX_ROUTES;
    const exposed = this.#assignedCidrs();
    this.#restore(exposed, all);
    withNetlink(netns.host, moveEarlyRules);
    try {
      this.#syncUnderlayRoutes(exposed);
    } finally {
      this.#syncOverlayRoutes(true);
    }
    const deviceTo = (address: Ip): string => ip.egressDevice(netns.host, address);
    const parts = describeRoutesShadowingOverlay(
      exposed,
      [...foreign, ...this.#vpnRoutes()],
      deviceTo,
    );
    this.#conflicts =
      parts.length > 0 ? parts : describeIpRulesShadowingOverlay(exposed, this.#bridge, deviceTo);
  }

  /**
   * Restores the overlay's subnet routes, which network managers sometimes flush. Re-adding an
   * address makes the kernel recreate its route.
   */
  #restore(exposed: readonly Cidr[], routes: readonly RouteState[]): void {
    const { ip, netns, env } = this.#context;
    const dev = this.#bridge;
    const destinations = routes.map(({ destination }) => destination);
    const bare = exposed.filter(
      (cidr) =>
        cidr.prefixLength < getAddressBitLength(cidr.address) &&
        !cidrListIncludesCidr(destinations, networkOf(cidr)),
    );
    const bridge = bare.length === 0 ? null : ip.link(netns.host, dev);
    // If the bridge is in a VRF, its routes are not in the main table.
    const hasRoutes = bridge?.up && bridge.master === null;
    const lost = hasRoutes
      ? bridge.addresses.filter((cidr) => cidrListIncludesCidr(bare, cidr))
      : [];
    if (lost.length === 0) return;
    env.log.warn('overlay route was removed by another program; restoring it');
    ip.change(netns.host, [
      ...lost.map((cidr) => ({ deleteAddress: cidr, dev })),
      ...lost.map((cidr) => ({ addAddress: cidr, dev })),
    ]);
  }

  /**
   * Keeps mesh traffic on the underlay. Otherwise a default route over the overlay would disconnect
   * this host.
   */
  #syncUnderlayRoutes(exposed: readonly Cidr[]): void {
    const { ip, netns } = this.#context;
    ip.syncUnderlayRoutes(netns.host, {
      bridge: this.#bridge,
      overlayNetworks: exposed,
      meshPort: this.#context.config.port,
      peerPorts: this.#peerPorts.value,
      listPeerEndpoints: () => this.peerEndpoints,
    });
  }

  /** Keeps packets for the overlay on the bridge, without locking out other users of the range. */
  #syncOverlayRoutes(routesChanged: boolean): void {
    const { ip, netns, config } = this.#context;
    const plan = {
      bridge: this.#bridge,
      addresses: this.#assignedCidrs(),
      servedNetworks: this.#servedNetworks.value,
      meshPort: config.port,
      // After `weave expose`, the host may be routing traffic for workloads, and would mistake them
      // for external clients.
      repliesOverUplink:
        !this.#hasTooManyRoutes && this.#exposures.list().every(({ automatic }) => automatic),
    };
    ip.syncOverlayRoutes(netns.host, plan, routesChanged);
  }

  /**
   * Returns the overlay subnet that contains the address, or null if this host does not route the
   * address to the bridge.
   * @param toPort The port of a TCP connection. The router's ports have their own routing rules.
   */
  overlayNetworkOf(address: Ip, toPort = 0): Cidr | null {
    const { ip, netns } = this.#context;
    const network = this.exposedCidrs()
      .map(networkOf)
      .find((cidr) => cidrContains(cidr, address));
    if (network === undefined) return null;
    const ports = { protocol: 'tcp', fromPort: 0, toPort } as const;
    return ip.egressDevice(netns.host, address, ports) === this.#bridge ? network : null;
  }

  /**
   * Checks whether the address is the underlay address of this host or of a peer. Returns a phrase
   * such as "another host in the mesh" for use in an error message, or null if it is neither.
   */
  describeUnderlayOwner(address: Ip): string | null {
    const { ip, netns } = this.#context;
    const local = ip
      .links(netns.host)
      .find(
        (link) =>
          link.name !== this.#bridge && link.addresses.some((cidr) => cidr.address === address),
      );
    if (local !== undefined) return `this host (interface "${local.name}")`;
    return this.neighbours.includes(address) ? 'another host in the mesh' : null;
  }

  /** Returns a function that checks addresses against a snapshot of the host's current routes. */
  createConflictChecker(): AddressConflictChecker {
    const { ip, netns } = this.#context;
    const others = ip.links(netns.host).filter(({ name }) => name !== this.#bridge);
    const local = others.flatMap(({ addresses }) => addresses);
    const foreign = this.#nonOverlayRoutes();
    return (cidr) => findSubnetConflict(cidr, foreign, local, this.neighbours);
  }

  /**
   * Checks whether the address's subnet lies inside a larger network that this host already has a
   * route to. Returns an error message if it does, or null otherwise.
   */
  widerRouteConflict(cidr: Cidr): string | null {
    return findConflictWithSupernetRoute(cidr, this.#nonOverlayRoutes());
  }

  /** Returns a message for each address that is covered by a route through another interface. */
  describeConflicts(cidrs: readonly string[]): string[] {
    const foreign = this.#nonOverlayRoutes();
    return cidrs.flatMap((text) => describeAddressConflicts(parseInterfaceCidr(text), foreign));
  }

  /**
   * Describes the host's other routes that overlap the network, for example `10.40.0.0/16 over
   * "eth1"`.
   * @param includesVpns Whether to include the routes that VPNs keep outside the main table.
   */
  describeOverlaps(network: Cidr, includesVpns: boolean): string[] {
    // A VPN's route to exactly this network is how its devices reach the overlay through a gateway.
    const vpnRoutes = (includesVpns ? this.#vpnRoutes() : []).filter(
      ({ destination }) => !cidrListIncludesCidr([network], destination),
    );
    return describeOverlappingRoutes(network, [...this.#nonOverlayRoutes(), ...vpnRoutes]);
  }

  /** Returns a function that tells whether a network overlaps a snapshot of the other routes. */
  createOverlapChecker(): (network: Cidr) => boolean {
    const routes = [...this.#nonOverlayRoutes(), ...this.#vpnRoutes()];
    return (network) => describeOverlappingRoutes(network, routes).length > 0;
  }

  /** Returns this host's overlay addresses, including the derived IPv6 ones. */
  exposedCidrs(): readonly Cidr[] {
    return this.#context.ipv6Mapping.withDerived(this.#exposures.cidrs());
  }

  /** Like `exposedCidrs`, without an address that still waits for its firewall rules. */
  #assignedCidrs(): readonly Cidr[] {
    const cidrs = this.#exposures.listAssigned().map(({ cidr }) => parseInterfaceCidr(cidr));
    return this.#context.ipv6Mapping.withDerived(cidrs);
  }

  #routes(): readonly RouteState[] {
    const { ip, netns } = this.#context;
    return [...ip.routes(netns.host, 4), ...ip.routes(netns.host, 6)];
  }

  #vpnRoutes(): readonly RouteState[] {
    return this.#context.ip.vpnRoutes(this.#context.netns.host);
  }

  #nonOverlayRoutes(routes = this.#routes()): readonly RouteState[] {
    return routes.filter(({ device }) => device !== this.#bridge);
  }
}

const IPV6_FORWARDING = 'net/ipv6/conf/all/forwarding';

/**
 * Checks whether this host forwards IPv6 between the overlay and other networks. The router never
 * enables forwarding itself, because the setting affects all of the host's networks.
 */
export class Ipv6ForwardingChecker {
  readonly #context: HostNetworkContext;

  constructor(context: HostNetworkContext) {
    this.#context = context;
  }

  get isEnabled(): boolean {
    return this.#read(IPV6_FORWARDING) === '1';
  }

  /**
   * The arguments of `sysctl -w` that enable IPv6 forwarding, or none if it is not disabled. They
   * set `accept_ra` to 2 first, because the host would otherwise lose the default routes that it
   * learned from router advertisements.
   */
  get missingSettings(): string[] {
    if (this.#read(IPV6_FORWARDING) !== '0') return [];
    const settings = this.#listUplinks()
      .map((device) => `net/ipv6/conf/${device}/accept_ra`)
      .filter((key) => this.#read(key) === '1')
      .map((key) => `${key}=2`);
    return [...settings, `${IPV6_FORWARDING}=1`];
  }

  /**
   * A warning that tells the user how to enable IPv6 forwarding. It is null if forwarding is
   * already enabled or the host has no IPv6 default route.
   */
  get warning(): string | null {
    const settings = this.missingSettings;
    if (settings.length === 0 || this.#listUplinks().length === 0) return null;
    return sh`IPv6 forwarding is disabled, so this host does not route IPv6 between workloads and other networks. To enable it, run "sysctl -w ${settings}"`;
  }

  #listUplinks(): string[] {
    const { ip, netns } = this.#context;
    return listUplinks(ip.routes(netns.host, 6));
  }

  #read(key: string): string | null {
    const { sysctl, netns } = this.#context;
    return sysctl.read(netns.host, key);
  }
}
