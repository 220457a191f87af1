/**
 * Creates and removes the veth pairs for Docker endpoints. The engine moves one end of each pair
 * into the container.
 */

import { buildNeighbourSysctls } from '../../host/bridge/sysctls.ts';
import { DOCKER_VETH_NAME_PREFIXES } from '../../host/linux/interface-names.ts';
import type { AttachedWorkload } from '../../host/linux/link-state.ts';
import { WEAVE_INTERFACE_NAME_PREFIX } from '../../lib/api/host-resource-names.ts';
import { type Cidr, formatCidr, isIpv6, parseCidr } from '../../lib/core/ip.ts';
import { IPV6_MIN_MTU } from '../../lib/core/limits.ts';
import { parseMac } from '../../lib/core/mac.ts';
import type { FeatureContext } from '../../workloads/context.ts';
import { MULTICAST_ROUTE } from '../../workloads/registry/workload-connector.ts';

/** The number of characters of an endpoint ID that are used in an interface name. */
const ID_CHARS = 8;
/**
 * The name prefixes of the host-side veth interfaces for Docker endpoints. A current name is
 * PORT_PREFIX followed by eight characters of the endpoint ID. Weave Net 2 used LEGACY_PORT_PREFIX
 * followed by nine characters.
 */
const [PORT_PREFIX, LEGACY_PORT_PREFIX] = DOCKER_VETH_NAME_PREFIXES;
const LEGACY_ID_CHARS = 9;

export class VethManager {
  readonly #context: FeatureContext;

  constructor(context: FeatureContext) {
    this.#context = context;
  }

  /**
   * Creates an endpoint's veth pair, and returns the MAC address of the container's end.
   * @param mac The MAC address to use, or null for a random one.
   * @param mtu The MTU, which is capped at the bridge's. Null selects the bridge's MTU.
   * @throws {RequestError} `interface-foreign`
   */
  async create(endpoint: string, mac: string | null, mtu: number | null): Promise<string> {
    const { ip, netns } = this.#context.hostDeps;
    // Ignore an MTU above the bridge's, because the bridge would drop the larger frames.
    const isBelowBridgeMtu =
      mtu !== null && mtu < (ip.link(netns.host, this.#context.config.bridge)?.mtu ?? 0);
    const { link } = await this.#context.connector.attach({
      netns: netns.host,
      interfaceName: getContainerVethName(endpoint),
      portName: getEndpointHostVethName(endpoint),
      alias: '',
      addresses: [],
      routes: [],
      hairpin: false,
      pod: null,
      guardsMulticast: false,
      mac: mac === null ? null : parseMac(mac),
      mtu: isBelowBridgeMtu ? mtu : null,
    });
    return link.mac;
  }

  /** Removes an endpoint's veth pair, if it exists. */
  async remove(endpoint: string): Promise<void> {
    const { ip, netns } = this.#context.hostDeps;
    for (const name of listPossiblePortNames(endpoint)) {
      const port = ip.link(netns.host, name);
      if (port !== null) await this.#context.connector.detach(port);
    }
  }

  exists(endpoint: string): boolean {
    const { ip, netns } = this.#context.hostDeps;
    return ip.link(netns.host, getEndpointHostVethName(endpoint)) !== null;
  }

  /**
   * Finishes configuring an interface after Docker has moved it into the container. It sets the
   * alias of the bridge port, which `weave ps` reads. It then tunes the container's neighbour
   * cache, adds the IPv6 address that is derived from `leased` unless that is null, and announces
   * the container's addresses to the network. Returns the interface's addresses.
   *
   * Docker must not learn of the IPv6 address. It would add it to /etc/hosts, and the many entry
   * points that use `$(hostname -i)` would get two addresses.
   */
  async finishSetup(
    { portName, netnsPath, interfaceName, cidrs }: AttachedWorkload,
    alias: string,
    leased: Cidr | null,
  ): Promise<readonly string[]> {
    const { ip, netns, sysctl, ipv6Mapping } = this.#context.hostDeps;
    ip.change(netns.host, [{ setLink: portName, alias }]);
    using inside = netns.open(netnsPath);
    const present = cidrs.map(parseCidr);
    const needsIpv6 =
      !present.some(({ address }) => isIpv6(address)) &&
      (ip.link(inside, interfaceName)?.mtu ?? 0) >= IPV6_MIN_MTU;
    const derived = needsIpv6 && leased !== null ? ipv6Mapping.toIpv6(leased) : null;
    let addresses = derived === null ? present : [...present, derived];
    sysctl.writeAll(inside, buildNeighbourSysctls(interfaceName, addresses));
    try {
      if (derived !== null) ip.change(inside, [{ addAddress: derived, dev: interfaceName }]);
    } catch {
      // IPv6 is disabled in the container. It still needs its IPv4 names.
      addresses = present;
    }
    await netns.announceAddresses(inside, interfaceName);
    return addresses.map(formatCidr);
  }

  addMulticastRoute({ netnsPath, interfaceName }: AttachedWorkload): void {
    const { netns } = this.#context.hostDeps;
    using inside = netns.open(netnsPath);
    this.#context.connector.addRoutes(inside, interfaceName, [MULTICAST_ROUTE]);
  }
}

/** Returns whether this version of the plugin, rather than Weave Net 2, created a bridge port. */
export const isEndpointPort = (name: string): boolean => name.startsWith(PORT_PREFIX);

/** Returns the names that this version and Weave Net 2 give to an endpoint's bridge port. */
export const listPossiblePortNames = (endpoint: string): string[] => [
  getEndpointHostVethName(endpoint),
  LEGACY_PORT_PREFIX + endpoint.slice(0, LEGACY_ID_CHARS),
];

/** Returns the name of the bridge-side end of an endpoint's veth pair. */
export const getEndpointHostVethName = (endpoint: string): string =>
  `${PORT_PREFIX}${endpoint.slice(0, ID_CHARS)}`;

/**
 * Returns the temporary name of the container-side veth interface. The engine renames the
 * interface when it moves it into the container.
 */
export const getContainerVethName = (endpoint: string): string =>
  `${WEAVE_INTERFACE_NAME_PREFIX}g${endpoint.slice(0, ID_CHARS)}`;
