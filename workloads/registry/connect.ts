/**
 * Connects workloads with the bridge, whoever asked for it: `weave attach`, a CNI runtime or a
 * Docker network. Their front ends only find the namespace and say what the interface is to be.
 *
 *   attach: veth pair ─> rules ─> port up ─> addresses ─> ARP announcement ─> routes
 *   detach: pair, rules
 *
 * All of it by netlink, without starting a program: a fork holds the router up for some 10 ms. What
 * fails half-way is rolled back; what was interrupted, the next call completes.
 */
import { ATTACHMENT_PREFIX } from '../../api/cni.js';
import { NFT_TABLE } from '../../api/host-resources.js';
import { errorCode, errorText, RequestError, WeaveError } from '../../core/errors.js';
import { hasAddress, hasCidr } from '../../core/host-cidr.js';
import { type Cidr, familyOf, formatCidr, type Ip, parseCidr, parseIp } from '../../core/ip.js';
import { type Mac, parseMac } from '../../core/mac.js';
import { SerialQueue } from '../../core/serial-queue.js';
import { isOrphan } from '../../host/bridge/bridge-plan.js';
import { neighbourSettings, portSettings } from '../../host/bridge/sysctls.js';
import { guardChain, multicastGuard } from '../../host/firewall/host-ruleset.js';
import type { PodPort } from '../../host/firewall/port-elements.js';
import type { PortSecurity } from '../../host/firewall/port-security.js';
import type { HostModules, NetnsHandle } from '../../host/linux/host-modules.js';
import {
  podPortName,
  WORKLOAD_PORT_GROUP,
  workloadPortName,
} from '../../host/linux/interface-names.js';
import type { LinkState } from '../../host/linux/link-state.js';
import type { RouteOut } from './workload-book.js';

/** Limit of addresses of one workload, whose namespace has a rule for each. */
export const MAX_WORKLOAD_ADDRESSES = 256;

export interface PlannedRoute {
  readonly destination: Cidr;
  /** null: directly on the interface. */
  readonly gateway: Ip | null;
}

export interface ConnectPlan {
  /** Of the workload; of the host if a container engine moves the interface from there. */
  readonly netns: NetnsHandle;
  /** In the workload. */
  readonly interfaceName: string;
  /** The end on the bridge; default: derived from the attachment of a pod, or the namespace. */
  readonly portName?: string;
  /** Text of the port: a pod's identifier `cni:…`, else what `weave ps` shows; empty: none. */
  readonly alias: string;
  /**
   * Of both families, see `Ipv6Twins.complete`. Others that the interface has already stay.
   */
  readonly addresses: readonly Cidr[];
  /** In this order. Programs may wait for the last one as the sign that the network is ready. */
  readonly routes: readonly PlannedRoute[];
  /** null: any. Like `mtu` for a new interface only. */
  readonly mac: Mac | null;
  /** null: that of the bridge. */
  readonly mtu: number | null;
  /** Frames may come back: a pod may reach itself through a service. */
  readonly hairpin: boolean;
  /** UID or `NAMESPACE/NAME` of the pod, which may send with its own addresses only; null: none. */
  readonly pod: string | null;
  /** Only multicast of its own networks reaches the workload. */
  readonly guardsMulticast: boolean;
}

/** Both ends of a pair. */
export interface Connection {
  /** On the bridge. */
  readonly port: Port;
  /** In the workload. */
  readonly link: LinkState;
}

type Port = Pick<LinkState, 'index' | 'name' | 'mac' | 'alias' | 'master' | 'up'>;
type Place = Pick<ConnectPlan, 'netns' | 'interfaceName' | 'guardsMulticast'> & {
  readonly port: Port;
};

export type ConnectorDeps = Pick<
  HostModules,
  'ip' | 'nft' | 'netns' | 'sysctl' | 'twins' | 'env'
> & {
  readonly portSecurity: Pick<PortSecurity, 'add' | 'delete' | 'ports'>;
};

/** Calls for one workload must come one after another; others run side by side. */
export class Connector {
  readonly #bridge: string;
  readonly #deps: ConnectorDeps;
  /** BOUNDED by the calls under way. */
  readonly #turns = new SerialQueue();

  constructor(bridge: string, deps: ConnectorDeps) {
    this.#bridge = bridge;
    this.#deps = deps;
  }

  /**
   * Makes the pair, or completes the one that is there.
   * @returns how it is now, and destinations that the workload reaches over another interface.
   * @throws {RequestError} `interface-foreign`; {WeaveError} `bridge-missing`, `ip-failed`
   */
  async attach(
    plan: ConnectPlan,
  ): Promise<Connection & { readonly routedElsewhere: readonly Cidr[] }> {
    // After a boot dozens come at once, and each takes the kernel milliseconds. In between, the
    // event loop goes on with others.
    await this.#turns.run('', () => new Promise(setImmediate));
    const { log } = this.#deps.env;
    const { netns, interfaceName, alias, routes } = plan;
    const before = this.find(netns, interfaceName, alias);
    const present = before?.link.addresses ?? [];
    const missing = this.#missing(present, plan.addresses);
    const port = before?.port ?? (await this.#addPair(plan));
    try {
      const link = before?.link ?? this.#made(plan);
      const addresses = [...present, ...missing];
      await this.#openPort(plan, { port, link });
      // An engine sets the interface up itself, and could not rename one that is up.
      if (plan.addresses.length > 0) await this.#setUp(plan, addresses, missing);
      const routedElsewhere = this.addRoutes(netns, interfaceName, routes);
      return { port, link: { ...link, addresses }, routedElsewhere };
    } catch (error) {
      await this.#reduce({ ...plan, port }, present, missing).catch((second: unknown) => {
        log.debug('rollback step failed', { port: port.name, error: errorText(second) });
      });
      throw error;
    }
  }

  /**
   * @param alias as in the plan: a pod's interface belongs to one attachment.
   * @returns null: the workload has no interface of that name, or one of somebody else.
   */
  find(netns: NetnsHandle, interfaceName: string, alias: string): Connection | null {
    const { ip, netns: namespaces } = this.#deps;
    const link = ip.link(netns, interfaceName);
    const port = link?.peerIndex == null ? null : ip.link(namespaces.host, link.peerIndex);
    if (link === null || port?.peerIndex !== link.index || !this.#leadsTo(port, netns)) return null;
    const isOnBridge = port.master === this.#bridge || isOrphan(port);
    return isOnBridge && isHolder(alias, port) ? { port, link } : null;
  }

  /** Ports of this host's pods, whose rules are laid. */
  podPorts(): readonly PodPort[] {
    return this.#deps.portSecurity.ports() ?? [];
  }

  /** @returns destinations to which a route over another interface exists, which stays. */
  addRoutes(netns: NetnsHandle, dev: string, routes: readonly PlannedRoute[]): readonly Cidr[] {
    const { ip } = this.#deps;
    const elsewhere: Cidr[] = [];
    // Most have one; the list is read again only if there are more.
    for (const { destination, gateway } of routes) {
      const text = formatCidr(destination);
      const same = ip
        .routes(netns, familyOf(destination.address))
        .filter((route) => formatCidr(route.destination) === text);
      if (same.length === 0) ip.change(netns, [{ addRoute: destination, gateway, dev }]);
      else if (!same.some(({ device }) => device === dev)) elsewhere.push(destination);
    }
    return elsewhere;
  }

  /** Moves routes through this host to its present addresses. Those that others have set stay. */
  moveRoutes(
    netns: NetnsHandle,
    dev: string,
    former: readonly RouteOut[],
    wanted: readonly RouteOut[],
  ): void {
    const { ip } = this.#deps;
    for (const { destination: text, gateway } of wanted) {
      const destination = parseCidr(text);
      const before = former.find((route) => route.destination === text)?.gateway ?? '';
      const same = ip
        .routes(netns, familyOf(destination.address))
        .filter((route) => formatCidr(route.destination) === text && route.device !== '');
      const own = same.find((route) => route.device === dev && route.gateway === before);
      if (gateway === own?.gateway || (own === undefined && same.length > 0)) continue;
      ip.change(netns, [
        ...(own === undefined ? [] : [{ deleteRoute: destination, gateway: own.gateway, dev }]),
        ...(gateway === null ? [] : [{ addRoute: destination, gateway: parseIp(gateway), dev }]),
      ]);
    }
  }

  /** Gives an interface that is there the IPv6 addresses that a new one would get. */
  async renewTwins(
    netns: NetnsHandle,
    { port, link }: Connection,
    wished: readonly Cidr[],
  ): Promise<void> {
    const { missing, stale } = this.#deps.twins.review(link.addresses, wished);
    const place = { netns, interfaceName: link.name, port, guardsMulticast: true };
    const all = [...link.addresses, ...missing];
    if (missing.length > 0) await this.#setUp(place, all, missing);
    const rest = all.filter((cidr) => !stale.includes(cidr));
    if (stale.length > 0) await this.#reduce(place, rest, stale);
  }

  /**
   * `weave detach`. The interface goes with the last address.
   * @param removed as the addresses of a plan.
   */
  async removeAddresses(
    netns: NetnsHandle,
    { port, link }: Connection,
    removed: readonly Cidr[],
  ): Promise<void> {
    const gone = link.addresses.filter((cidr) => hasCidr(removed, cidr));
    const rest = link.addresses.filter((cidr) => !gone.includes(cidr));
    const place = { netns, interfaceName: link.name, port, guardsMulticast: true };
    await this.#reduce(place, rest, gone);
  }

  async #reduce(
    { netns, interfaceName: dev, port, guardsMulticast }: Place,
    rest: readonly Cidr[],
    removed: readonly Cidr[],
  ): Promise<void> {
    const { ip, nft, sysctl, twins } = this.#deps;
    // IPv6 addresses that it has given itself need no overlay.
    if (twins.reduce(rest).length === 0) {
      await this.detach(port);
      if (guardsMulticast) nft.removeChain(netns, NFT_TABLE, guardChain(dev));
      return;
    }
    // Interfaces made by Weave Net 2 lack promote_secondaries, and would lose further addresses.
    sysctl.writeAll(netns, neighbourSettings(dev));
    ip.change(
      netns,
      removed.map((cidr) => ({ deleteAddress: cidr, dev })),
    );
    if (guardsMulticast) nft.guardMulticast(netns, multicastGuard(dev, rest));
  }

  /** Idempotent, and the namespace may be gone. Resolves when the pair is. */
  async detach({ index, name }: Pick<Port, 'index' | 'name'>): Promise<void> {
    await this.#deps.ip.remove(index);
    await this.#deps.portSecurity.delete(name);
  }

  /** One that is present with another prefix keeps that prefix. */
  #missing(present: readonly Cidr[], wanted: readonly Cidr[]): readonly Cidr[] {
    const missing: Cidr[] = [];
    for (const cidr of wanted) {
      if (!hasAddress(present, cidr) && !hasAddress(missing, cidr)) missing.push(cidr);
    }
    const count = this.#deps.twins.reduce([...present, ...missing]).length;
    if (count <= MAX_WORKLOAD_ADDRESSES) return missing;
    const text = `a workload may have at most ${MAX_WORKLOAD_ADDRESSES} addresses`;
    throw new RequestError('too-many-addresses', text);
  }

  #leadsTo(port: LinkState, netns: NetnsHandle): boolean {
    const { netns: namespaces } = this.#deps;
    if (netns.inode === namespaces.host.inode) return port.peerNetnsId === null;
    return port.peerNetnsId !== null && port.peerNetnsId === namespaces.idOf(netns);
  }

  async #addPair(plan: ConnectPlan): Promise<Port> {
    const { ip, netns: namespaces } = this.#deps;
    const { netns, interfaceName, mac, mtu, alias } = plan;
    const name = plan.portName ?? portNameFor(alias, netns);
    const pair = {
      port: name,
      bridge: this.#bridge,
      name: interfaceName,
      netns,
      mac,
      mtu,
      ...(alias === '' ? {} : { alias }),
    };
    const add = (): Port => {
      const made = ip.addPair(pair);
      return { name, index: made.index, mac: made.mac, alias, master: this.#bridge, up: false };
    };
    try {
      return add();
    } catch (error) {
      if (errorCode(error) !== 'EEXIST') throw error;
    }
    const former = ip.link(namespaces.host, name);
    const isTaken = ip.link(netns, interfaceName) !== null;
    if (isTaken || (former !== null && !this.#leadsTo(former, netns))) {
      throw new RequestError(
        'interface-foreign',
        `the interface "${isTaken ? interfaceName : name}" exists already, but does not connect this ` +
          `workload with the bridge "${this.#bridge}"; remove it or give it another name`,
        409,
      );
    }
    // Its other end has been renamed there.
    if (former !== null) await ip.remove(former.index);
    return add();
  }

  #made({ netns, interfaceName }: ConnectPlan): LinkState {
    const link = this.#deps.ip.link(netns, interfaceName);
    if (link !== null) return link;
    throw new WeaveError('ip-failed', `another program has just removed "${interfaceName}"`);
  }

  async #openPort(plan: ConnectPlan, { port, link }: Connection): Promise<void> {
    const { ip, netns, sysctl, portSecurity } = this.#deps;
    const { pod, alias, hairpin } = plan;
    const { name } = port;
    if (pod !== null) {
      // The rules come before the first frame.
      const addresses = plan.addresses.map(({ address }) => address);
      await portSecurity.add({ name, mac: parseMac(link.mac), addresses, pod });
    }
    sysctl.writeAll(netns.host, portSettings(name));
    ip.change(netns.host, [
      {
        setLink: name,
        group: WORKLOAD_PORT_GROUP,
        hairpin,
        up: true,
        ...(port.master === null ? { master: this.#bridge } : {}),
        // Another program may have changed it, or the router was killed before it had set it.
        ...(port.alias !== alias && isPods(alias) ? { alias } : {}),
      },
    ]);
  }

  async #setUp(
    { netns, interfaceName: dev, guardsMulticast }: Omit<Place, 'port'>,
    addresses: readonly Cidr[],
    missing: readonly Cidr[],
  ): Promise<void> {
    const { ip, nft, sysctl, netns: namespaces } = this.#deps;
    const { log } = this.#deps.env;
    sysctl.writeAll(netns, neighbourSettings(dev, missing));
    if (guardsMulticast) nft.guardMulticast(netns, multicastGuard(dev, addresses));
    const added = missing.map((cidr) => ({ addAddress: cidr, dev }));
    ip.change(netns, [...added, { setLink: dev, up: true }]);
    try {
      await namespaces.announce(netns, dev);
    } catch (error) {
      // Neighbours then notice the change later, by their own ARP probes.
      const fields = { addresses: addresses.map(formatCidr).join(' '), error: errorText(error) };
      log.warn('addresses of a workload could not be announced', fields);
    }
  }
}

const isPods = (alias: string): boolean => alias.startsWith(ATTACHMENT_PREFIX);

const portNameFor = (alias: string, netns: NetnsHandle): string =>
  isPods(alias) ? podPortName(alias) : workloadPortName(netns.inode);

/** A pod keeps its interface to itself, and others share theirs. */
const isHolder = (alias: string, port: LinkState): boolean =>
  isPods(alias) ? port.name === podPortName(alias) : !isPods(port.alias);
