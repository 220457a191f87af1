/**
 * Connects workloads to the bridge. `weave attach`, CNI and the Docker plugin all use this code,
 * and only supply the namespace and the interface settings.
 *
 *    attach: veth pair ─> rules ─> port up ─> addresses ─> gratuitous ARP ─> routes
 *    detach: delete the veth pair ─> delete the rules
 *
 * Everything is done over netlink, because forking a process blocks the router for about 10 ms. A
 * failed attach is rolled back, and an interrupted attach is completed by the next call.
 */

import { setImmediate as nextTurn } from 'node:timers/promises';
import { isDetachedWorkloadPort } from '../../host/bridge/bridge-plan.ts';
import { buildBridgePortSysctls, buildNeighbourSysctls } from '../../host/bridge/sysctls.ts';
import {
  buildMulticastSourceFilter,
  getMulticastFilterChainName,
} from '../../host/firewall/multicast-source-filter.ts';
import type { PodBridgePort } from '../../host/firewall/port-security-set-elements.ts';
import type { HostDeps } from '../../host/linux/host-deps.ts';
import {
  derivePodVethName,
  deriveWorkloadVethName,
  WORKLOAD_INTERFACE_GROUP,
} from '../../host/linux/interface-names.ts';
import type { LinkState } from '../../host/linux/link-state.ts';
import type { NetnsHandle } from '../../host/linux/netns-manager.ts';
import type { PortSecurity } from '../../host/port-security.ts';
import { CNI_ATTACHMENT_ID_PREFIX } from '../../lib/api/cni-endpoint.ts';
import { NFT_TABLE } from '../../lib/api/host-resource-names.ts';
import {
  cidrListIncludesAddress,
  cidrListIncludesCidr,
  MULTICAST_NETWORK,
} from '../../lib/core/cidr-validation.ts';
import { errorCode, errorText, RequestError, WeaveError } from '../../lib/core/errors.ts';
import { type Cidr, formatCidr, type Ip, ipFamily, parseCidr, parseIp } from '../../lib/core/ip.ts';
import { type Mac, parseMac } from '../../lib/core/mac.ts';
import { SerialQueue } from '../../lib/core/promises.ts';
import type { GatewayRoute } from './workload-registry.ts';

/**
 * Maximum number of addresses per workload. Each one may add a firewall rule in the workload's
 * namespace.
 */
export const MAX_WORKLOAD_ADDRESSES = 256;

export interface PlannedRoute {
  readonly destination: Cidr;
  /** The next hop, or null for an on-link route. */
  readonly gateway: Ip | null;
}

export const MULTICAST_ROUTE: PlannedRoute = {
  destination: parseCidr(MULTICAST_NETWORK),
  gateway: null,
};

export interface WorkloadInterfaceSpec {
  /**
   * The network namespace in which to create the interface. This is the workload's namespace, or
   * the host's namespace if a container engine will move the interface later.
   */
  readonly netns: NetnsHandle;
  /** The name of the interface inside the workload. */
  readonly interfaceName: string;
  /**
   * The name of the host end of the veth pair. By default, it is derived from the pod's attachment
   * ID or the namespace's inode number.
   */
  readonly portName?: string;
  /**
   * The interface alias of the host end of the veth pair. It is `cni:…` for a pod. For other
   * workloads, it is the name that `weave ps` shows, or an empty string.
   */
  readonly alias: string;
  /** The IPv4 and IPv6 addresses to add. Existing addresses are kept. */
  readonly addresses: readonly Cidr[];
  /**
   * The routes to add inside the workload, in order. The order matters, because an application may
   * start using the network as soon as the last route appears.
   */
  readonly routes: readonly PlannedRoute[];
  /** The MAC address for a new interface, or null for a random one. */
  readonly mac: Mac | null;
  /** The MTU for a new interface, or null to use the bridge's MTU. */
  readonly mtu: number | null;
  /** Whether to enable hairpin mode, which lets a pod reach itself through a Service. */
  readonly hairpin: boolean;
  /**
   * The pod's UID or `NAMESPACE/NAME`, or null if the workload is not a pod. Port security is only
   * enabled for pods.
   */
  readonly pod: string | null;
  /** Whether the workload only accepts multicast from its own subnets. */
  readonly guardsMulticast: boolean;
}

/** Both ends of a workload's veth pair. */
export interface WorkloadVeth {
  /** The host end, which is attached to the bridge. */
  readonly port: Port;
  /** The end inside the workload. */
  readonly link: LinkState;
}

type Port = Pick<LinkState, 'index' | 'name' | 'mac' | 'alias' | 'master' | 'up'>;
type InterfaceRef = Pick<WorkloadInterfaceSpec, 'netns' | 'interfaceName' | 'guardsMulticast'> & {
  readonly port: Port;
};

export type WorkloadConnectorDeps = Pick<
  HostDeps,
  'ip' | 'nft' | 'offloadGuard' | 'netns' | 'sysctl' | 'ipv6Mapping' | 'env'
> & {
  readonly portSecurity: Pick<PortSecurity, 'add' | 'delete' | 'ports'>;
  /** Called before the port of a workload that is not a pod is brought up. */
  readonly beforePortOpens: () => Promise<void>;
};

/**
 * Creates and removes workload interfaces. Calls for the same workload must be serialised, but
 * different workloads may be handled concurrently.
 */
export class WorkloadConnector {
  readonly #bridge: string;
  readonly #deps: WorkloadConnectorDeps;
  /**
   * A queue that resumes at most one attach per event loop iteration, so that a burst of attaches
   * does not block the router. The queue's length is bounded by the number of `attach` calls in
   * progress.
   */
  readonly #attachQueue = new SerialQueue();

  constructor(bridge: string, deps: WorkloadConnectorDeps) {
    this.#bridge = bridge;
    this.#deps = deps;
  }

  /**
   * Creates a workload's veth pair and configures it. If the pair already exists, any missing
   * configuration is added.
   * @returns Both ends of the pair. `routedElsewhere` lists the requested routes that were skipped
   *   because they already exist on another interface. `changed` is false if the pair was up and
   *   had all the addresses and routes.
   * @throws {RequestError} `interface-foreign` if an interface name is taken.
   * @throws {WeaveError} `bridge-missing` or `ip-failed`.
   */
  async attach(
    plan: WorkloadInterfaceSpec,
  ): Promise<
    WorkloadVeth & { readonly routedElsewhere: readonly Cidr[]; readonly changed: boolean }
  > {
    await this.#waitForTurn();
    const { log } = this.#deps.env;
    const { netns, interfaceName, alias, routes } = plan;
    const before = this.find(netns, interfaceName, alias);
    const present = before?.link.addresses ?? [];
    const missing = this.#missingAddresses(present, plan.addresses);
    const port = before?.port ?? (await this.#addVethPair(plan));
    try {
      const link = before?.link ?? this.#createdLink(plan);
      const addresses = [...present, ...missing];
      await this.#openPort(plan, { port, link });
      // If there are no addresses to add, leave the interface down. The container engine renames
      // the interface and then brings it up.
      if (plan.addresses.length > 0) await this.#setUp(plan, addresses, missing);
      const { added, routedElsewhere } = this.addRoutes(netns, interfaceName, routes);
      const wasConnected = port.up && port.master !== null && link.up;
      const changed = !wasConnected || missing.length > 0 || added.length > 0;
      return { port, link: { ...link, addresses }, routedElsewhere, changed };
    } catch (error) {
      await this.#removeFrom({ ...plan, port }, present, missing).catch((second: unknown) => {
        log.debug('failed to roll back an unsuccessful workload attach', {
          port: port.name,
          error: errorText(second),
        });
      });
      throw error;
    }
  }

  /**
   * Yields to the event loop, and to the attaches that are already waiting. Dozens of requests
   * arrive together after a boot, and each blocks the loop for several milliseconds.
   */
  #waitForTurn(): Promise<void> {
    return this.#attachQueue.run('', () => nextTurn());
  }

  /**
   * Looks up the veth pair whose workload end is `interfaceName`. Returns null if the interface
   * does not exist, is not connected to the Weave bridge, or belongs to a different attachment.
   * @param alias The alias of the host end. For a pod, this identifies the CNI attachment.
   */
  find(netns: NetnsHandle, interfaceName: string, alias: string): WorkloadVeth | null {
    const { ip, netns: namespaces } = this.#deps;
    const link = ip.link(netns, interfaceName);
    const port = link?.peerIndex == null ? null : ip.link(namespaces.host, link.peerIndex);
    if (link === null || port?.peerIndex !== link.index || !this.#hasPeerIn(port, netns))
      return null;
    const isOnBridge = port.master === this.#bridge || isDetachedWorkloadPort(port);
    return isOnBridge && ownsPort(alias, port) ? { port, link } : null;
  }

  /** Returns the ports of local pods that are covered by port security. */
  podPorts(): readonly PodBridgePort[] {
    return this.#deps.portSecurity.ports() ?? [];
  }

  /**
   * Adds the routes that are missing. Returns the destinations that were added, and those that were
   * skipped because another interface already has a route to them.
   */
  addRoutes(netns: NetnsHandle, dev: string, routes: readonly PlannedRoute[]) {
    const { ip } = this.#deps;
    const added: Cidr[] = [];
    const routedElsewhere: Cidr[] = [];
    // Rereading the routing table for each route is cheap, because most workloads need only one
    // route.
    for (const { destination, gateway } of routes) {
      const text = formatCidr(destination);
      const same = ip
        .routes(netns, ipFamily(destination.address))
        .filter((route) => formatCidr(route.destination) === text);
      if (same.length === 0) {
        ip.change(netns, [{ addRoute: destination, gateway, dev }]);
        added.push(destination);
      } else if (!same.some(({ device }) => device === dev)) routedElsewhere.push(destination);
    }
    return { added, routedElsewhere };
  }

  /**
   * Changes the gateway of a workload's routes after this host's overlay address has changed.
   * `former` lists the routes that were installed before, and `wanted` lists their replacements.
   * Routes that other software added are left alone.
   */
  moveRoutes(
    netns: NetnsHandle,
    dev: string,
    former: readonly GatewayRoute[],
    wanted: readonly GatewayRoute[],
  ): void {
    const { ip } = this.#deps;
    for (const { destination: text, gateway } of wanted) {
      const destination = parseCidr(text);
      const before = former.find((route) => route.destination === text)?.gateway ?? '';
      const same = ip
        .routes(netns, ipFamily(destination.address))
        .filter((route) => formatCidr(route.destination) === text && route.device !== '');
      const managedRoute = same.find((route) => route.device === dev && route.gateway === before);
      if (gateway === managedRoute?.gateway || (managedRoute === undefined && same.length > 0))
        continue;
      ip.change(netns, [
        ...(managedRoute === undefined
          ? []
          : [{ deleteRoute: destination, gateway: managedRoute.gateway, dev }]),
        ...(gateway === null ? [] : [{ addRoute: destination, gateway: parseIp(gateway), dev }]),
      ]);
    }
  }

  /**
   * Adds and removes IPv6 addresses on a workload's interface, so that they match the overlay's
   * current IPv6 prefix. Each IPv6 address is derived from that prefix and one of the workload's
   * IPv4 addresses.
   */
  async syncDerivedIpv6(
    netns: NetnsHandle,
    { port, link }: WorkloadVeth,
    requested: readonly Cidr[],
  ): Promise<void> {
    const { missing, stale } = this.#deps.ipv6Mapping.diffDerived(link.addresses, requested);
    const place = { netns, interfaceName: link.name, port, guardsMulticast: true };
    const all = [...link.addresses, ...missing];
    if (missing.length > 0) await this.#setUp(place, all, missing);
    const rest = all.filter((cidr) => !stale.includes(cidr));
    if (stale.length > 0) await this.#removeFrom(place, rest, stale);
  }

  /**
   * Removes IPv4 and IPv6 addresses from a workload. The interface is deleted along with its last
   * address.
   */
  async removeAddresses(
    netns: NetnsHandle,
    { port, link }: WorkloadVeth,
    removed: readonly Cidr[],
  ): Promise<void> {
    const gone = link.addresses.filter((cidr) => cidrListIncludesCidr(removed, cidr));
    const rest = link.addresses.filter((cidr) => !gone.includes(cidr));
    const place = { netns, interfaceName: link.name, port, guardsMulticast: true };
    await this.#removeFrom(place, rest, gone);
  }

  async #removeFrom(
    { netns, interfaceName: dev, port, guardsMulticast }: InterfaceRef,
    rest: readonly Cidr[],
    removed: readonly Cidr[],
  ): Promise<void> {
    const { ip, nft, sysctl, ipv6Mapping } = this.#deps;
    // Delete the interface if it has no addresses left. IPv6 addresses that were derived from an
    // IPv4 address are not counted.
    if (ipv6Mapping.withoutDerived(rest).length === 0) {
      await this.detach(port);
      if (guardsMulticast) nft.removeChain(netns, NFT_TABLE, getMulticastFilterChainName(dev));
      // Routing rules outlive the interface (see features/gateway/lan/workload-routes.ts). Those
      // in the host's namespace, where a Docker endpoint starts out, belong to the host.
      if (netns.inode !== this.#deps.netns.host.inode)
        ip.syncLanRoutes(netns, { routes: [], sources: [] });
      return;
    }
    // Enable the `promote_secondaries` sysctl, which is not set on interfaces that Weave Net 2
    // created. Without it, deleting a primary address also deletes the other addresses in its
    // subnet.
    sysctl.writeAll(netns, buildNeighbourSysctls(dev));
    ip.change(
      netns,
      removed.map((cidr) => ({ deleteAddress: cidr, dev })),
    );
    if (guardsMulticast) nft.guardMulticast(netns, buildMulticastSourceFilter(dev, rest));
  }

  /**
   * Deletes the veth pair and its port security entry. Idempotent, and works even if the namespace
   * is gone.
   */
  async detach({ index, name }: Pick<Port, 'index' | 'name'>): Promise<void> {
    await this.#deps.ip.remove(index);
    await this.#deps.portSecurity.delete(name);
  }

  /**
   * Returns the wanted addresses that are not yet present. An address that is present with a
   * different prefix length is left unchanged.
   */
  #missingAddresses(present: readonly Cidr[], wanted: readonly Cidr[]): readonly Cidr[] {
    const missing: Cidr[] = [];
    for (const cidr of wanted) {
      if (!cidrListIncludesAddress(present, cidr) && !cidrListIncludesAddress(missing, cidr))
        missing.push(cidr);
    }
    const count = this.#deps.ipv6Mapping.withoutDerived([...present, ...missing]).length;
    if (count <= MAX_WORKLOAD_ADDRESSES) return missing;
    const text = `a workload may have at most ${MAX_WORKLOAD_ADDRESSES} addresses`;
    throw new RequestError('too-many-addresses', text);
  }

  #hasPeerIn(port: LinkState, netns: NetnsHandle): boolean {
    const { netns: namespaces } = this.#deps;
    if (netns.inode === namespaces.host.inode) return port.peerNetnsId === null;
    return port.peerNetnsId !== null && port.peerNetnsId === namespaces.idOf(netns);
  }

  async #addVethPair(plan: WorkloadInterfaceSpec): Promise<Port> {
    const { ip, netns: namespaces } = this.#deps;
    const { netns, interfaceName, mac, mtu, alias } = plan;
    const name = plan.portName ?? portNameFor(alias, netns);
    const pair = {
      portName: name,
      bridge: this.#bridge,
      name: interfaceName,
      netns,
      mac,
      mtu,
      ...(alias === '' ? {} : { alias }),
    };
    const add = (): Port => {
      const made = ip.addVethPair(pair);
      return { name, index: made.index, mac: made.mac, alias, master: this.#bridge, up: false };
    };
    try {
      return add();
    } catch (error) {
      if (errorCode(error) !== 'EEXIST') throw error;
    }
    const former = ip.link(namespaces.host, name);
    const isTaken = ip.link(netns, interfaceName) !== null;
    if (isTaken || (former !== null && !this.#hasPeerIn(former, netns))) {
      throw new RequestError(
        'interface-foreign',
        `interface "${isTaken ? interfaceName : name}" already exists but does not connect this workload to the bridge "${this.#bridge}"; remove or rename it`,
        409,
      );
    }
    // The veth pair already exists, but the end inside the workload has been renamed. Recreate the
    // pair.
    if (former !== null) await ip.remove(former.index);
    return add();
  }

  #createdLink({ netns, interfaceName }: WorkloadInterfaceSpec): LinkState {
    const link = this.#deps.ip.link(netns, interfaceName);
    if (link !== null) return link;
    throw new WeaveError(
      'ip-failed',
      `interface "${interfaceName}" was deleted by another program during setup`,
    );
  }

  async #openPort(plan: WorkloadInterfaceSpec, { port, link }: WorkloadVeth): Promise<void> {
    const { ip, netns, sysctl, portSecurity, offloadGuard } = this.#deps;
    const { pod, alias, hairpin } = plan;
    const { name } = port;
    if (pod !== null) {
      // Install the anti-spoofing rules before the bridge port comes up, so that the pod can never
      // send unfiltered traffic. Let the pods in the queue add their ports first, so that they all
      // share this transaction, and the one that applies their network policies.
      const addresses = plan.addresses.map(({ address }) => address);
      const podPort = { name, mac: parseMac(link.mac), addresses, pod };
      await portSecurity.add(podPort, () => this.#waitForTurn());
    } else await this.#deps.beforePortOpens();
    offloadGuard.attach(port);
    sysctl.writeAll(netns.host, buildBridgePortSysctls(name));
    ip.change(netns.host, [
      {
        setLink: name,
        group: WORKLOAD_INTERFACE_GROUP,
        hairpin,
        up: true,
        ...(port.master === null ? { master: this.#bridge } : {}),
        // Restore the alias in case another program changed it or the router was killed before
        // setting it.
        ...(port.alias !== alias && isPodAlias(alias) ? { alias } : {}),
      },
    ]);
  }

  async #setUp(
    { netns, interfaceName: dev, guardsMulticast }: Omit<InterfaceRef, 'port'>,
    addresses: readonly Cidr[],
    missing: readonly Cidr[],
  ): Promise<void> {
    const { ip, nft, sysctl, netns: namespaces } = this.#deps;
    const { log } = this.#deps.env;
    sysctl.writeAll(netns, buildNeighbourSysctls(dev, missing));
    if (guardsMulticast) nft.guardMulticast(netns, buildMulticastSourceFilter(dev, addresses));
    const added = missing.map((cidr) => ({ addAddress: cidr, dev }));
    ip.change(netns, [...added, { setLink: dev, up: true }]);
    try {
      await namespaces.announceAddresses(netns, dev);
    } catch (error) {
      // A failed gratuitous ARP is not fatal, because neighbours eventually refresh their ARP
      // entries anyway.
      const fields = { addresses: addresses.map(formatCidr).join(' '), error: errorText(error) };
      log.warn('failed to announce workload addresses', fields);
    }
  }
}

const isPodAlias = (alias: string): boolean => alias.startsWith(CNI_ATTACHMENT_ID_PREFIX);

const portNameFor = (alias: string, netns: NetnsHandle): string =>
  isPodAlias(alias) ? derivePodVethName(alias) : deriveWorkloadVethName(netns.inode);

/**
 * Returns whether a bridge port belongs to the workload that has the given interface alias. For a
 * pod, the port's name must be derived from the alias. For any other workload, the result is true
 * unless the port belongs to a pod.
 */
const ownsPort = (alias: string, port: LinkState): boolean =>
  isPodAlias(alias) ? port.name === derivePodVethName(alias) : !isPodAlias(port.alias);
