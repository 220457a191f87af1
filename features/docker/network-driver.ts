/**
 * The plugin's network driver, which connects containers to the bridge on behalf of their engine.
 *
 *   CreateEndpoint          creates a veth pair and attaches one end to the bridge
 *   Join                    the engine moves the other end into the container as ethwe0
 *   Leave, DeleteEndpoint   removes the veth pair
 *
 * Source: docs/weave-net-2/docker.md 1 "Routes"; libnetwork, docs/remote.md.
 */

import { MIN_BRIDGE_MTU } from '../../host/bridge/bridge-plan.js';
import type { Env } from '../../lib/core/env.js';
import { RequestError } from '../../lib/core/errors.js';
import { type Cidr, cidrsOverlap, networkOf, parseCidr } from '../../lib/core/ip.js';
import type { IpamDriver } from './ipam-driver.js';
import type { DockerEndpoint, DockerLeases } from './leases.js';
import { createDockerIpamError, createOverlapError } from './network-advice.js';

export interface NetworkDriverDeps {
  readonly leases: DockerLeases;
  readonly ipam: Pick<IpamDriver, 'useExternalAddress' | 'release' | 'handleNetworkCreated'>;
  /** The router's allocation range, or null if IPAM is disabled. */
  readonly universe: Cidr | null;
  /** Reports whether the engine is known to have neither a swarm nor a cluster store. */
  readonly isEngineStandalone: () => Promise<boolean>;
  readonly veths: EndpointVethManager;
  readonly networks: NetworkSettingsStore;
  readonly env: Env;
}

/** Manages the veth pairs between the bridge and containers. */
export interface EndpointVethManager {
  /**
   * Creates an endpoint's veth pair, and returns the MAC address of the container's end.
   * @param mac The MAC address to use, or null for a random one.
   * @param mtu The MTU, which is capped at the bridge's. Null selects the bridge's MTU.
   * @throws {RequestError} `interface-foreign`
   */
  create(endpoint: string, mac: string | null, mtu: number | null): Promise<string>;
  /**
   * Returns the temporary name of the container-side veth interface. The engine renames the
   * interface when it moves it into the container.
   */
  containerVethName(endpoint: string): string;
  /** Removes an endpoint's veth pair, if it exists. */
  remove(endpoint: string): Promise<void>;
}

export interface DockerNetworkSettings {
  readonly hasMulticast: boolean;
  /** The network's MTU, or null to use the bridge's MTU. */
  readonly mtu: number | null;
}

/** Stores the user's settings for each Docker network. */
export interface NetworkSettingsStore {
  /** Returns a network's settings, or null if the network is unknown. */
  get(network: string): DockerNetworkSettings | null;
  set(network: string, settings: DockerNetworkSettings): void;
  delete(network: string): void;
}

export interface DockerCreateNetworkRequest {
  readonly NetworkID: string;
  readonly Options: Readonly<Record<string, unknown>>;
  readonly IPv4Data: readonly { readonly AddressSpace: string; readonly Pool: string }[];
}

export interface DockerEndpointRequest {
  readonly NetworkID: string;
  readonly EndpointID: string;
}

export interface DockerInterfaceAddresses {
  readonly Address: string;
  readonly MacAddress: string;
}

/** The address spaces of Docker's built-in IPAM driver. */
const DOCKER_ADDRESS_SPACES = ['LocalDefault', 'GlobalDefault'];
const USER_OPTIONS = 'com.docker.network.generic';
export const MULTICAST_OPTION = 'works.weave.multicast';
/**
 * The name of the network option that sets the MTU. Docker's built-in drivers use the same name.
 */
const MTU_OPTION = 'com.docker.network.driver.mtu';
/** The prefix of the interface name in the container. The engine appends a number. */
const INTERFACE_PREFIX = 'ethwe';
/** The libnetwork route type for a directly connected route, which has no next hop. */
const ROUTE_TYPE_CONNECTED = 1;
const TRUE = /^(|1|t|true)$/i;
const FALSE = /^(0|f|false)$/i;

export class NetworkDriver {
  readonly #deps: NetworkDriverDeps;

  constructor(deps: NetworkDriverDeps) {
    this.#deps = deps;
  }

  /**
   * Validates and stores the options of a new network.
   * @param scope The driver's scope. If it is global, a Docker cluster can coordinate addresses.
   * @throws {RequestError} `option-invalid`, `ipam-driver-missing`
   */
  async createNetwork(
    { NetworkID, Options, IPv4Data }: DockerCreateNetworkRequest,
    scope: 'local' | 'global',
  ): Promise<void> {
    const { universe, isEngineStandalone } = this.#deps;
    const usesDockerIpam = IPv4Data.some((data) =>
      DOCKER_ADDRESS_SPACES.includes(data.AddressSpace),
    );
    if (usesDockerIpam && universe !== null && (scope === 'local' || (await isEngineStandalone())))
      throw createDockerIpamError();
    const given = Object(Options[USER_OPTIONS] ?? {}) as Readonly<Record<string, unknown>>;
    const settings = parseNetworkOptions(given);
    for (const option of Object.keys(given)) {
      if (option === MULTICAST_OPTION || option === MTU_OPTION) continue;
      this.#deps.env.log.warn('ignoring an unknown Docker network option', { option });
    }
    this.#deps.networks.set(NetworkID, settings);
    for (const { Pool } of IPv4Data) this.#deps.ipam.handleNetworkCreated(Pool);
  }

  deleteNetwork(id: string): void {
    this.#deps.networks.delete(id);
  }

  /**
   * Handles Docker's CreateEndpoint request by creating a veth pair. Returns the MAC address of the
   * new interface, unless Docker has already chosen it.
   * @param wanted The addresses that Docker chose. It is null if the network has no IPAM driver,
   *   and the request then fails.
   * @throws {RequestError} If the address is in use or the interface cannot be created.
   */
  async createEndpoint(
    { NetworkID, EndpointID }: DockerEndpointRequest,
    wanted: DockerInterfaceAddresses | null,
  ): Promise<{ readonly MacAddress?: string }> {
    const { leases, ipam, veths, networks } = this.#deps;
    if (wanted === null) {
      const text =
        'the request has no Interface field; create the network with an IPAM driver, such as weavemesh';
      throw new RequestError('interface-missing', text);
    }
    const cidr = wanted.Address === '' ? null : parseCidr(wanted.Address);
    const lease = cidr === null ? null : leases.findByAddress(cidr.address);
    const isAllocated = lease !== null && !lease.isReleased && lease.endpoint === null;
    if (cidr !== null && !isAllocated) await ipam.useExternalAddress(cidr);
    try {
      const given = wanted.MacAddress === '' ? null : wanted.MacAddress;
      const mtu = networks.get(NetworkID)?.mtu ?? null;
      const mac = await veths.create(EndpointID, given ?? (cidr && deriveMac(cidr)), mtu);
      if (cidr !== null) {
        const endpoint = { id: EndpointID, network: NetworkID };
        leases.update(cidr.address, {
          endpoint: { ...endpoint, sandbox: '', hasMulticastRoute: false },
        });
      }
      // The engine rejects a response that includes a field that the engine has already set.
      return given === null ? { MacAddress: mac } : {};
    } catch (error) {
      if (cidr !== null && !isAllocated) await ipam.release(cidr.address);
      throw error;
    }
  }

  /** Removes an endpoint, if it exists. */
  async deleteEndpoint(id: string): Promise<void> {
    const { leases, ipam, veths } = this.#deps;
    await veths.remove(id);
    const lease = leases.findByEndpoint(id);
    if (lease === null) return;
    if (lease.isExternal) await ipam.release(lease.cidr.address);
    else leases.update(lease.cidr.address, { endpoint: null });
  }

  join({ NetworkID, EndpointID }: DockerEndpointRequest, sandbox: string) {
    const { leases, veths, networks } = this.#deps;
    this.#assertNoOverlap(EndpointID, sandbox);
    const others = leases
      .list()
      .flatMap(({ endpoint }) => endpoint ?? [])
      .filter(({ id }) => id !== EndpointID);
    // A container can join several of the plugin's networks, but the multicast route may be added
    // for only one of those networks. Docker would fail to add the same route twice.
    const isTaken = others.some((other) => other.sandbox === sandbox && other.hasMulticastRoute);
    const hasMulticastRoute = (networks.get(NetworkID)?.hasMulticast ?? true) && !isTaken;
    this.#updateEndpoint(EndpointID, { sandbox, hasMulticastRoute });
    const route = { Destination: '224.0.0.0/4', RouteType: ROUTE_TYPE_CONNECTED, NextHop: '' };
    return {
      InterfaceName: {
        SrcName: veths.containerVethName(EndpointID),
        DstName: '',
        DstPrefix: INTERFACE_PREFIX,
      },
      Gateway: '',
      GatewayIPv6: '',
      StaticRoutes: hasMulticastRoute ? [route] : null,
      DisableGatewayService: false,
    };
  }

  /** Fails with advice where Docker would fail with a route conflict. */
  #assertNoOverlap(id: string, sandbox: string): void {
    const { leases, universe } = this.#deps;
    const joining = leases.findByEndpoint(id);
    if (joining === null || universe === null || sandbox === '') return;
    for (const { cidr, endpoint } of leases.list()) {
      if (endpoint?.sandbox === sandbox && endpoint.id !== id && cidrsOverlap(cidr, joining.cidr))
        throw createOverlapError(networkOf(cidr), networkOf(joining.cidr), universe);
    }
  }

  leave(id: string): void {
    this.#updateEndpoint(id, { sandbox: '', hasMulticastRoute: false });
  }

  #updateEndpoint(id: string, change: Partial<DockerEndpoint>): void {
    const { leases } = this.#deps;
    const lease = leases.findByEndpoint(id);
    if (lease?.endpoint == null) return;
    leases.update(lease.cidr.address, { endpoint: { ...lease.endpoint, ...change } });
  }
}

/**
 * Parses the driver options of `docker network create`.
 * @throws {RequestError} `option-invalid`
 */
export const parseNetworkOptions = (
  given: Readonly<Record<string, unknown>>,
): DockerNetworkSettings => ({
  hasMulticast: parseMulticast(given[MULTICAST_OPTION]),
  mtu: parseMtu(given[MTU_OPTION]),
});

function parseMtu(value: unknown): number | null {
  const text = String(value ?? 0);
  // An MTU of 0 selects the default, as it does for Docker's bridge driver.
  if (text === '0') return null;
  const mtu = /^\d{1,5}$/.test(text) ? Number(text) : 0;
  if (mtu >= MIN_BRIDGE_MTU) return mtu;
  const shown = JSON.stringify(text.slice(0, 64));
  throw new RequestError(
    'option-invalid',
    `unrecognized value ${shown} for option ${MTU_OPTION}; expected ${MIN_BRIDGE_MTU} or more`,
  );
}

/**
 * Parses the value of the `works.weave.multicast` network option. A missing option means false, and
 * an empty string means true.
 * @throws {RequestError} `option-invalid`
 */
function parseMulticast(value: unknown): boolean {
  if (value === undefined) return false;
  const text = String(value);
  if (TRUE.test(text)) return true;
  if (FALSE.test(text)) return false;
  const shown = JSON.stringify(text.slice(0, 64));
  throw new RequestError(
    'option-invalid',
    `unrecognized value ${shown} for option ${MULTICAST_OPTION}; expected true or false`,
  );
}

/**
 * Derives a MAC address from an IPv4 address, so that ARP caches stay valid when a container
 * restarts.
 */
function deriveMac({ address }: Cidr): string {
  const bytes = address.split('.').map(Number);
  // The first byte, 0x0e, makes this a locally administered unicast address.
  return [0x0e, 0x77, ...bytes].map((byte) => byte.toString(16).padStart(2, '0')).join(':');
}
