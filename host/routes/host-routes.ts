/** What the overlay and the other networks of this host take from each other by routes. */
import { errorText } from '../../core/errors.js';
import { hasCidr, parseHostCidr } from '../../core/host-cidr.js';
import {
  bitsOf,
  type Cidr,
  cidrContains,
  type Ip,
  isIpv6,
  networkOf,
  parseCidr,
} from '../../core/ip.js';
import type { HostModules } from '../linux/host-modules.js';
import type { RouteState } from '../linux/link-state.js';
import type { AddressCheck, ExposureRecord } from './exposures.js';
import {
  divertedParts,
  networkFault,
  routesElsewhere,
  routesInto,
  ruledAway,
  widerRouteFault,
} from './route-conflicts.js';

/** On a host with more, such as a router of the internet, they are not read at each change. */
const MAX_ROUTES = 20_000;
/** Each is a rule that this host's packets pass. */
const MAX_PEER_PORTS = 16;

export interface HostRoutesDeps extends Pick<HostModules, 'ip' | 'netns' | 'twins' | 'env'> {
  /** Of this host on the overlay. */
  readonly exposures: () => readonly ExposureRecord[];
  /** Other hosts of the mesh. */
  readonly neighbours: () => readonly Ip[];
}

export class HostRoutes {
  readonly #bridge: string;
  readonly #meshPort: number;
  readonly #deps: HostRoutesDeps;
  #areMany = false;
  /** BOUNDED by MAX_PEER_PORTS. */
  #peerPorts: readonly number[] = [];

  constructor(
    { bridge, meshPort }: { readonly bridge: string; readonly meshPort: number },
    deps: HostRoutesDeps,
  ) {
    this.#bridge = bridge;
    this.#meshPort = meshPort;
    this.#deps = deps;
  }

  /** @param ports at which other hosts are called. */
  setPeerPorts(ports: readonly number[]): void {
    const before = `${this.#peerPorts}`;
    this.#peerPorts = [...new Set(ports)].sort((a, b) => a - b).slice(0, MAX_PEER_PORTS);
    if (`${this.#peerPorts}` !== before) this.check();
  }

  /** To be called when addresses or routes of this host have changed. */
  check(): void {
    if (this.#areMany) return;
    const { ip, netns } = this.#deps;
    const { health } = this.#deps.env;
    const all = this.#routes();
    const foreign = this.#foreign(all);
    this.#areMany = foreign.length > MAX_ROUTES;
    const exposed = this.#exposed();
    this.#restore(exposed, all);
    const parts = divertedParts(exposed, foreign);
    const deviceTo = (address: Ip): string => ip.deviceTo(netns.host, address);
    const diverted = parts.length > 0 ? parts : ruledAway(exposed, this.#bridge, deviceTo);
    health.set('routes into the overlay', diverted);
    this.#keepUnderlay(exposed);
    this.leadAnswers(true);
  }

  /** Network managers flush routes that they don't know. The kernel makes ours with the address. */
  #restore(exposed: readonly Cidr[], routes: readonly RouteState[]): void {
    const { ip, netns } = this.#deps;
    const { log } = this.#deps.env;
    const dev = this.#bridge;
    const destinations = routes.map(({ destination }) => destination);
    const bare = exposed.filter(
      (cidr) => cidr.prefixLength < bitsOf(cidr.address) && !hasCidr(destinations, networkOf(cidr)),
    );
    const bridge = bare.length === 0 ? null : ip.link(netns.host, dev);
    // In a VRF, its routes are in another table.
    const hasRoutes = bridge?.up && bridge.master === null;
    const lost = hasRoutes ? bridge.addresses.filter((cidr) => hasCidr(bare, cidr)) : [];
    if (lost.length === 0) return;
    log.warn('the route to the overlay was removed by other software; adding it again');
    ip.change(netns.host, [
      ...lost.map((cidr) => ({ deleteAddress: cidr, dev })),
      ...lost.map((cidr) => ({ addAddress: cidr, dev })),
    ]);
  }

  /** A default route over the overlay would cut this host off from all others. */
  #keepUnderlay(exposed: readonly Cidr[]): void {
    const { ip, netns } = this.#deps;
    const { health } = this.#deps.env;
    const ports = { meshPort: this.#meshPort, peerPorts: this.#peerPorts };
    const plan = { bridge: this.#bridge, overlay: exposed, ...ports };
    let fault: string | null = null;
    try {
      ip.keepUnderlay(netns.host, plan);
    } catch (error) {
      fault =
        'routes over the overlay may cut this host off from all others: ' +
        `rules for routing can't be set (${errorText(error)})`;
    }
    health.set('routes of the underlay', fault);
  }

  /**
   * Clients outside the overlay with an address of its range still reach this host. Not where
   * workloads reach the world through it, whose addresses look the same.
   */
  leadAnswers(hasOtherRoutes = false): void {
    const { ip, netns, exposures } = this.#deps;
    const { health } = this.#deps.env;
    const all = exposures();
    const isWanted = !this.#areMany && all.every(({ automatic }) => automatic);
    // Machines outside have none of our IPv6 addresses.
    const own = isWanted ? all.find(({ cidr }) => !isIpv6(parseCidr(cidr).address)) : undefined;
    let fault: string | null = null;
    try {
      ip.leadAnswers(netns.host, own === undefined ? null : parseCidr(own.cidr), hasOtherRoutes);
    } catch (error) {
      fault =
        'machines outside the overlay with addresses of its range may fail to reach this host: ' +
        `rules for routing can't be set (${errorText(error)}); 'weave hide' lets them`;
    }
    // Where there are none, nothing has to be removed either.
    health.set('answers over the default route', own === undefined ? null : fault);
  }

  /** @returns the exposed network in which this host looks for the address; null: elsewhere. */
  overlayNetworkOf(address: Ip): Cidr | null {
    const { ip, netns } = this.#deps;
    const network = this.#exposed()
      .map(networkOf)
      .find((cidr) => cidrContains(cidr, address));
    if (network === undefined) return null;
    return ip.deviceTo(netns.host, address) === this.#bridge ? network : null;
  }

  /** @returns who has an address outside of the overlay, in words; null: nobody we know. */
  machineWith(address: Ip): string | null {
    const { ip, netns, neighbours } = this.#deps;
    const own = ip
      .links(netns.host)
      .find(
        (link) =>
          link.name !== this.#bridge && link.addresses.some((one) => one.address === address),
      );
    if (own !== undefined) return `this host on "${own.name}"`;
    return neighbours().includes(address) ? 'another host of the mesh' : null;
  }

  /** For several addresses at the present state of this host. */
  addressCheck(): AddressCheck {
    const { ip, netns, neighbours } = this.#deps;
    const others = ip.links(netns.host).filter(({ name }) => name !== this.#bridge);
    const own = others.flatMap(({ addresses }) => addresses);
    const foreign = this.#foreign();
    return (cidr) => networkFault(cidr, foreign, own, neighbours());
  }

  /** @returns why an address that nobody has asked for would take something; null: it doesn't. */
  widerFault(cidr: Cidr): string | null {
    return widerRouteFault(cidr, this.#foreign());
  }

  /** @returns a sentence for each address that this host reaches over another interface. */
  clashes(cidrs: readonly string[]): string[] {
    const foreign = this.#foreign();
    return cidrs.flatMap((text) => routesElsewhere(parseHostCidr(text), foreign));
  }

  /** @returns fragments like `10.40.0.0/16 over "eth1"`. */
  into(network: Cidr): string[] {
    return routesInto(network, this.#foreign());
  }

  #exposed(): readonly Cidr[] {
    const { twins, exposures } = this.#deps;
    return twins.complete(exposures().map(({ cidr }) => parseCidr(cidr)));
  }

  #routes(): readonly RouteState[] {
    const { ip, netns } = this.#deps;
    return [...ip.routes(netns.host, 4), ...ip.routes(netns.host, 6)];
  }

  #foreign(routes = this.#routes()): readonly RouteState[] {
    return routes.filter(({ device }) => device !== this.#bridge);
  }
}
