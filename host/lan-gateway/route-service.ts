/**
 * `weave route`: networks behind hosts. A gateway stores its offers, and writes them on a page of
 * the network's book. Every other host routes each network to the reachable gateway with the lowest
 * name, or says on its page why it doesn't.
 */
import { z } from 'zod';
import { faultOf } from '../../api/faults.js';
import type { RouteRequest, RouteView } from '../../api/rules.js';
import { fromUtf8, utf8 } from '../../core/bytes.js';
import { isDockerBridge } from '../../core/docker-bridges.js';
import type { Env } from '../../core/env.js';
import { DecodeError, RequestError } from '../../core/errors.js';
import { reservedPart } from '../../core/host-cidr.js';
import {
  type Cidr,
  cidrContains,
  formatCidr,
  type Ip,
  isIpv6,
  networkOf,
  overlaps,
  parseCidr,
  toIp,
} from '../../core/ip.js';
import type { PeerName } from '../../core/peer-name.js';
import { SerialQueue } from '../../core/serial-queue.js';
import type { StoredState } from '../../core/stored-state.js';
import { canParse, excerpt } from '../../core/text.js';
import { SUBJECT } from '../../mesh/book/page.js';
import type { Mesh } from '../../mesh/mesh.js';
import type { HostNetwork } from '../host-network.js';
import type { HostModules } from '../linux/host-modules.js';
import { isDefaultRoute, type RouteState } from '../linux/link-state.js';
import type { LanGatewayState } from './state.js';

/** Of one gateway, and those that a host takes of all gateways. */
const MAX_OFFERS = 32;
const MAX_ROUTES = 256;
/** Checks after which the routes of this host are read again. */
const MAX_IDLE_CHECKS = 6;
/** Larger ones would take the Internet away from all hosts. */
const MIN_PREFIX_BITS = 8;
/** Clouds tell each machine its secrets there. */
const LINK_LOCAL = parseCidr('169.254.0.0/16');
/** Connections that this host begins have no source yet. */
const NO_SOURCE = parseCidr('0.0.0.0/32');

const pageSchema = z.object({
  /** Of a gateway, on the overlay. */
  addresses: z.array(z.string().refine((text) => toIp(text) !== null)).max(MAX_OFFERS),
  offers: z.array(z.string().refine(canParse(parseNetwork))).max(MAX_OFFERS),
  /** Networks of others to which this host has its own route, or none. */
  keeps: z.array(z.string()).max(MAX_ROUTES),
  lacks: z.array(z.string()).max(MAX_ROUTES),
});
type RoutePage = z.infer<typeof pageSchema>;
const BLANK: RoutePage = { addresses: [], offers: [], keeps: [], lacks: [] };

export interface RouteServiceOptions {
  readonly bridge: string;
  readonly dockerBridges: readonly string[];
  /** Of the allocator; null: it is off. */
  readonly range: Cidr | null;
}

export interface RouteServiceDeps {
  readonly mesh: Mesh;
  readonly host: HostNetwork;
  readonly hostModules: HostModules;
  readonly store: StoredState<LanGatewayState>;
  readonly env: Env;
  /** Their pages have arrived, or none are expected. Until then the routes of the last run stay. */
  readonly knowsOthers: () => boolean;
}

export class RouteService {
  readonly #options: RouteServiceOptions;
  readonly #deps: RouteServiceDeps;
  /** With our own. BOUNDED by the hosts in the topology. */
  readonly #pages = new Map<PeerName, RoutePage>();
  readonly #queue = new SerialQueue();
  #lastLook = '';
  #idleChecks = 0;
  readonly #endChecks: () => void;

  /** Before the mesh starts. */
  constructor(options: RouteServiceOptions, deps: RouteServiceDeps) {
    this.#options = options;
    this.#deps = deps;
    deps.mesh.book.follow(SUBJECT.routes, {
      decode: decodePage,
      onPages: (host, [page]) => (page ? this.#pages.set(host, page) : this.#pages.delete(host)),
    });
    this.#endChecks = deps.env.scheduler.every(500, 'routes to other networks', () =>
      this.#check(),
    );
  }

  /** The routes stay. */
  async stop(): Promise<void> {
    this.#endChecks();
    await this.#queue.run('', async () => {});
  }

  /** @throws {RequestError} */
  async change({ network: text, action }: RouteRequest): Promise<void> {
    const { store } = this.#deps;
    const network = parseNetwork(text);
    const name = formatCidr(network);
    const others = store.state.routes.filter((one) => one !== name);
    const fault =
      action === 'remove'
        ? others.length === store.state.routes.length && `this host doesn't offer ${name}`
        : others.length >= MAX_OFFERS
          ? `a host offers at most ${MAX_OFFERS} networks`
          : this.#offerFault(network);
    if (fault) throw new RequestError('route-refused', `${fault}; nothing was changed`, 409);
    store.update({ routes: action === 'add' ? [...others, name] : others });
    await Promise.all([store.flush(), this.#check()]);
  }

  list(): readonly RouteView[] {
    const { book, topology } = this.#deps.mesh;
    return [...this.#gateways()].map(([network, gateways]) => ({
      network,
      gateways: gateways.map((name) => topology.peers.get(name)?.nickname ?? ''),
      exceptions: [...topology.peers].flatMap(([name, { nickname }]) => {
        const { keeps, lacks } = this.#pages.get(name) ?? BLANK;
        if (!book.isAuthor(name)) return `${nickname} runs Weave Net 2, and gets no route`;
        if (keeps.includes(network))
          return `${nickname} has its own route to ${network} and keeps it`;
        if (!lacks.includes(network)) return [];
        return `${nickname} has no address beside the gateway: run 'weave expose' there`;
      }),
    }));
  }

  /** By network, the lowest name first. */
  #gateways(): Map<string, PeerName[]> {
    const all = new Map<string, PeerName[]>();
    for (const [name, { offers }] of [...this.#pages].sort(([a], [b]) => a - b)) {
      if (offers.length === 0 || !this.#deps.mesh.canReach(name)) continue;
      for (const network of offers.filter((one) => all.has(one) || all.size < MAX_ROUTES)) {
        all.set(network, [...(all.get(network) ?? []), name]);
      }
    }
    return all;
  }

  async #check(): Promise<void> {
    const { store, knowsOthers } = this.#deps;
    const isIdle = this.#pages.size + store.state.routes.length === 0;
    const look = JSON.stringify([[...this.#gateways()], store.state.routes, knowsOthers()]);
    if (look === this.#lastLook && (isIdle || ++this.#idleChecks < MAX_IDLE_CHECKS)) return;
    this.#idleChecks = 0;
    await this.#queue.run('', () => this.#apply());
    this.#lastLook = look;
  }

  async #apply(): Promise<void> {
    const { host, hostModules, knowsOthers } = this.#deps;
    const { ip, netns } = hostModules;
    const [own, links, exposed] = [this.#ownRoutes(), ip.links(netns.host), this.#exposed()];
    const offers = this.#offers();
    const addresses = offers.length === 0 ? [] : exposed.map(({ address }) => address);
    const page: RoutePage = {
      addresses: addresses.slice(0, MAX_OFFERS),
      offers,
      keeps: [],
      lacks: [],
    };
    const isBeside = (address: Ip): boolean =>
      exposed.some((cidr) => cidrContains(cidr, address)) &&
      exposed.every((cidr) => cidr.address !== address);
    const routes: RouteState[] = [];
    for (const [text, gateways] of this.#gateways()) {
      if (offers.includes(text)) continue;
      const destination = parseNetwork(text);
      const gateway = gateways
        .flatMap((name) => this.#pages.get(name)?.addresses as Ip[])
        .find(isBeside);
      if (this.#isOfOverlay(destination) || covers(own, destination)) page.keeps.push(text);
      else if (gateway === undefined) page.lacks.push(text);
      else routes.push({ destination, gateway, device: this.#options.bridge });
    }
    const reached = routes.map(({ destination }) => destination);
    await host.setLans({ offered: offers.map(parseNetwork), reached });
    this.#say(page);
    if (!knowsOthers()) return;
    const smaller = own.filter(({ destination }) => covers(routes, destination));
    const containers = links
      .filter(({ name }) => isDockerBridge(name, this.#options.dockerBridges))
      .flatMap((link) => link.addresses.filter(({ address }) => !isIpv6(address)));
    const sources = [NO_SOURCE, ...[...exposed, ...containers].map(networkOf)];
    const isChanged = ip.leadToLans(netns.host, { routes: [...routes, ...smaller], sources });
    if (isChanged) host.routes.check();
  }

  /** Those of the stored ones to which this host can lead now. */
  #offers(): string[] {
    const { store, env } = this.#deps;
    const stored = store.state.routes.filter(canParse(parseNetwork));
    const faults = stored.map((text) => this.#offerFault(parseNetwork(text)));
    const told = faults.flatMap((fault, at) =>
      fault ? `${stored[at]} is not offered: ${fault}` : [],
    );
    env.health.set('offered networks', told);
    return stored.filter((_, at) => faults[at] === null);
  }

  #say(page: RoutePage): void {
    const { book, topology } = this.#deps.mesh;
    const [self, text] = [topology.self.name, JSON.stringify(page)];
    if (text === JSON.stringify(this.#pages.get(self) ?? BLANK)) return;
    const isBlank = text === JSON.stringify(BLANK);
    if (isBlank) this.#pages.delete(self);
    else this.#pages.set(self, page);
    book.write(SUBJECT.routes, 0, utf8(isBlank ? '' : text));
  }

  /** @returns why this host can't be its gateway now; null: it can. */
  #offerFault(network: Cidr): string | null {
    const { ip, sysctl, netns } = this.#deps.hostModules;
    const name = formatCidr(network);
    if (this.#isOfOverlay(network)) return `${name} overlaps with the overlay`;
    if (this.#exposed().length === 0) return "this host isn't on the overlay: run 'weave expose'";
    // By its default route, packets could go round between two gateways.
    const leadsThere = (route: RouteState): boolean =>
      covers([route], network) &&
      !['', this.#options.bridge].includes(route.device) &&
      ip.link(netns.host, route.device)?.carrier === true;
    if (!this.#ownRoutes().some(leadsThere)) {
      return `this host has no route to ${name}; a default route doesn't count`;
    }
    if (sysctl.read(netns.host, 'net/ipv4/ip_forward') === '1') return null;
    const fix = faultOf('forwarding-off').fix('net.ipv4.ip_forward', 0, 'connected');
    return `this host doesn't forward packets: run '${fix}'`;
  }

  #isOfOverlay(network: Cidr): boolean {
    return [this.#options.range ?? [], this.#exposed()]
      .flat()
      .some((one) => overlaps(one, network));
  }

  #exposed(): Cidr[] {
    const all = this.#deps.host.exposures().map(({ cidr }) => parseCidr(cidr));
    return all.filter(({ address }) => !isIpv6(address));
  }

  #ownRoutes(): RouteState[] {
    const { ip, netns } = this.#deps.hostModules;
    return ip.routes(netns.host).filter((route) => !isDefaultRoute(route));
  }
}

/** VPNs write a default route as two halves. */
const covers = (routes: readonly RouteState[], { address, prefixLength }: Cidr): boolean =>
  routes.some(
    ({ destination }) =>
      destination.prefixLength > 1 &&
      destination.prefixLength <= prefixLength &&
      cidrContains(destination, address),
  );

/** @throws {RequestError} `network-invalid` */
function parseNetwork(text: string): Cidr {
  const invalid = (why: string): RequestError =>
    new RequestError('network-invalid', `${excerpt(text)} can't be routed: ${why}`);
  if (!canParse(parseCidr)(text)) throw invalid('expected a network like 192.168.1.0/24');
  const network = networkOf(parseCidr(text));
  if (isIpv6(network.address)) throw invalid('only networks of IPv4 can');
  if (network.prefixLength < MIN_PREFIX_BITS) {
    throw invalid(
      `it would replace the default route of all hosts; /${MIN_PREFIX_BITS} is the largest`,
    );
  }
  const reserved = overlaps(network, LINK_LOCAL)
    ? 'link-local addresses are in it'
    : reservedPart(network);
  if (reserved !== null) throw invalid(reserved);
  return network;
}

/** @throws {DecodeError} */
export function decodePage(content: Uint8Array): RoutePage {
  try {
    const page = pageSchema.parse(JSON.parse(fromUtf8(content)));
    const addresses = page.addresses.flatMap((text) => toIp(text) ?? []);
    return {
      ...page,
      addresses,
      offers: page.offers.map((text) => formatCidr(parseNetwork(text))),
    };
  } catch {
    throw new DecodeError('routes-invalid', "a host's routes can't be read");
  }
}
