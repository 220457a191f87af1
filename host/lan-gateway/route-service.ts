/**
 * Implements `weave route`, which routes traffic to LANs behind other hosts. A gateway advertises
 * its LANs in the mesh's record store. Every other host routes each LAN through the reachable
 * gateway with the lowest peer name. A host that cannot install the route publishes the reason.
 */
import { z } from 'zod';
import { describeFault } from '../../api/faults.js';
import type { AdvertisedRouteInfo, LanRouteChangeRequest } from '../../api/rules.js';
import { decodeUtf8, encodeUtf8 } from '../../core/bytes.js';
import { isDockerBridge } from '../../core/docker-bridges.js';
import type { Env } from '../../core/env.js';
import { DecodeError, RequestError } from '../../core/errors.js';
import { describeReservedRangeOverlap } from '../../core/host-cidr.js';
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
import { createValidatorFromParser, truncateForErrorMessage } from '../../core/text.js';
import type { Mesh } from '../../mesh/mesh.js';
import { HOST_RECORD_TYPE } from '../../mesh/records/record.js';
import type { HostNetwork } from '../host-network.js';
import type { HostDeps } from '../linux/host-deps.js';
import { isDefaultRoute, type RouteState } from '../linux/link-state.js';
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
 * The shortest prefix length that a gateway may advertise. A larger network would divert much of
 * every host's Internet traffic.
 */
const MIN_PREFIX_BITS = 8;
/**
 * The IPv4 link-local range. It is never routed over the overlay, because cloud metadata services
 * in this range serve instance credentials.
 */
const LINK_LOCAL = parseCidr('169.254.0.0/16');
/**
 * A routing rule with this source (0.0.0.0) matches new outgoing connections, because the kernel
 * looks up a connection's route before it chooses a source address.
 */
const NO_SOURCE = parseCidr('0.0.0.0/32');

const recordSchema = z.object({
  /** The gateway's overlay addresses. */
  addresses: z.array(z.string().refine((text) => parseIpOrNull(text) !== null)).max(MAX_OFFERS),
  offers: z.array(z.string().refine(createValidatorFromParser(parseNetwork))).max(MAX_OFFERS),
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
    this.#endChecks = deps.env.scheduler.every(500, 'LAN route check', () => this.#check());
  }

  /** Stops the periodic check, and leaves the kernel routes in place. */
  async stop(): Promise<void> {
    this.#endChecks();
    await this.#queue.run('', async () => {});
  }

  /**
   * Starts or stops advertising a route to a network.
   * @throws {RequestError} If the network is invalid or this host cannot be its gateway.
   */
  async change({ network: text, action }: LanRouteChangeRequest): Promise<void> {
    const { store } = this.#deps;
    const network = parseNetwork(text);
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
    store.update({ routes: action === 'add' ? [...others, name] : others });
    await Promise.all([store.flush(), this.#check()]);
  }

  list(): readonly AdvertisedRouteInfo[] {
    const { records: recordStore, topology } = this.#deps.mesh;
    return [...this.#gateways()].map(([network, gateways]) => ({
      network,
      gateways: gateways.map((name) => topology.peers.get(name)?.nickname ?? ''),
      exceptions: [...topology.peers].flatMap(([name, { nickname }]) => {
        const { keeps, lacks } = this.#records.get(name) ?? EMPTY_RECORD;
        if (!recordStore.isOrigin(name))
          return `${nickname} runs Weave Net 2, which does not support this route`;
        if (keeps.includes(network)) return `${nickname} uses its own route to ${network} instead`;
        if (!lacks.includes(network)) return [];
        return `${nickname} has no overlay address in the gateway's subnet; run 'weave expose' on that host`;
      }),
    }));
  }

  /** Returns the reachable gateways for each network, sorted by peer name. */
  #gateways(): Map<string, PeerName[]> {
    const all = new Map<string, PeerName[]>();
    for (const [name, { offers }] of [...this.#records].sort(([a], [b]) => a - b)) {
      if (offers.length === 0 || !this.#deps.mesh.canReach(name)) continue;
      for (const network of offers.filter((one) => all.has(one) || all.size < MAX_ROUTES)) {
        all.set(network, [...(all.get(network) ?? []), name]);
      }
    }
    return all;
  }

  async #check(): Promise<void> {
    const { store, isSynced } = this.#deps;
    const isIdle = this.#records.size + store.state.routes.length === 0;
    const inputs = JSON.stringify([[...this.#gateways()], store.state.routes, isSynced()]);
    if (inputs === this.#lastInputs && (isIdle || ++this.#idleChecks < MAX_IDLE_CHECKS)) return;
    this.#idleChecks = 0;
    await this.#queue.run('', () => this.#apply());
    this.#lastInputs = inputs;
  }

  async #apply(): Promise<void> {
    const { host, hostDeps, isSynced } = this.#deps;
    const { ip, netns } = hostDeps;
    const [localRoutes, links, exposed] = [
      this.#ownRoutes(),
      ip.links(netns.host),
      this.#exposed(),
    ];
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
      const destination = parseNetwork(text);
      const gateway = gateways
        .flatMap((name) => this.#records.get(name)?.addresses as Ip[])
        .find(isOnLink);
      if (this.#overlapsOverlay(destination) || covers(localRoutes, destination))
        record.keeps.push(text);
      else if (gateway === undefined) record.lacks.push(text);
      else routes.push({ destination, gateway, device: this.#options.bridge });
    }
    const reached = routes.map(({ destination }) => destination);
    await host.setLans({ offered: offers.map(parseNetwork), reached });
    this.#publish(record);
    if (!isSynced()) return;
    const smaller = localRoutes.filter(({ destination }) => covers(routes, destination));
    const containers = links
      .filter(({ name }) => isDockerBridge(name, this.#options.dockerBridges))
      .flatMap((link) => link.addresses.filter(({ address }) => !isIpv6(address)));
    const sources = [NO_SOURCE, ...[...exposed, ...containers].map(networkOf)];
    const isChanged = ip.syncLanRoutes(netns.host, { routes: [...routes, ...smaller], sources });
    if (isChanged) host.routes.check();
  }

  /**
   * Returns the networks added with `weave route` that this host is currently able to advertise.
   * Raises a health warning for each network that it cannot advertise.
   */
  #offers(): string[] {
    const { store, env } = this.#deps;
    const stored = store.state.routes.filter(createValidatorFromParser(parseNetwork));
    const problems = stored.map((text) => this.#offerProblem(parseNetwork(text)));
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
 * Parses a network that is to be routed.
 * @throws {RequestError} `network-invalid` if it is malformed, too large, reserved or not IPv4.
 */
function parseNetwork(text: string): Cidr {
  const invalid = (why: string): RequestError =>
    new RequestError('network-invalid', `cannot route ${truncateForErrorMessage(text)}: ${why}`);
  if (!createValidatorFromParser(parseCidr)(text))
    throw invalid('expected a network like 192.168.1.0/24');
  const network = networkOf(parseCidr(text));
  if (isIpv6(network.address)) throw invalid('only IPv4 networks are supported');
  if (network.prefixLength < MIN_PREFIX_BITS) {
    throw invalid(
      `a network this large would override the default route on every host; use a prefix length of at least /${MIN_PREFIX_BITS}`,
    );
  }
  const reserved = cidrsOverlap(network, LINK_LOCAL)
    ? 'the network contains link-local addresses'
    : describeReservedRangeOverlap(network);
  if (reserved !== null) throw invalid(reserved);
  return network;
}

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
      offers: record.offers.map((text) => formatCidr(parseNetwork(text))),
    };
  } catch {
    throw new DecodeError('routes-invalid', 'received a malformed LAN route advertisement');
  }
}
