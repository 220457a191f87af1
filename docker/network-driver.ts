/**
 * Connects containers with the bridge on behalf of their engine: the network driver of the plugin.
 *
 *   CreateEndpoint: veth pair, near end on the bridge
 *   Join: the engine moves the far end into the container, with its address, and calls it ethwe0
 *   Leave, DeleteEndpoint: pair removed
 *
 * Source: docs/reference/docker.md 1 "Routes"; libnetwork, docs/remote.md.
 */
import type { Env } from '../core/env.js';
import { errorText, RequestError } from '../core/errors.js';
import { type Cidr, formatCidr, parseCidr } from '../core/ip.js';
import type { Ipv6Twins } from '../core/ipv6-twins.js';
import { IPV6_MIN_MTU } from '../core/limits.js';
import { MIN_BRIDGE_MTU } from '../host/bridge/bridge-plan.js';
import { HOSTS_OPTION, parseHostsOption, withoutOthers } from './container-etc-hosts.js';
import type { IpamDriver } from './ipam-driver.js';
import type { Endpoint, Leases } from './leases.js';

export interface NetworkDriverDeps {
  readonly leases: Leases;
  readonly ipam: Pick<IpamDriver, 'useForeign' | 'release'>;
  readonly links: EndpointLinks;
  readonly networks: NetworkOptions;
  readonly twins: Ipv6Twins;
  /** Changes a file of this host in place. @throws {Error} of the file system */
  readonly editFile: (path: string, edit: (text: string) => string) => void;
  readonly env: Env;
}

/** Veth pairs between the bridge and containers. */
export interface EndpointLinks {
  /**
   * @param mac `aa:bb:…` for the container's end; null: any.
   * @param mtu at most that of the bridge; null: the same.
   * @returns its MAC address. @throws {RequestError} `interface-foreign`
   */
  create(endpoint: string, mac: string | null, mtu: number | null): Promise<string>;
  /** The name of the container's end, until the engine renames it. */
  farEnd(endpoint: string): string;
  /** Idempotent. */
  remove(endpoint: string): Promise<void>;
}

export interface NetworkSettings {
  readonly hasMulticast: boolean;
  /** null: that of the bridge. */
  readonly mtu: number | null;
}

/** What users have set for each network. */
export interface NetworkOptions {
  /** null: the network is not known. */
  get(network: string): NetworkSettings | null;
  set(network: string, settings: NetworkSettings): void;
  delete(network: string): void;
}

export interface NetworkRequest {
  readonly NetworkID: string;
  readonly Options: Readonly<Record<string, unknown>>;
}

export interface EndpointRequest {
  readonly NetworkID: string;
  readonly EndpointID: string;
}

export interface InterfaceRequest {
  readonly Address: string;
  /** Of a network with IPv6 and another IPAM driver. */
  readonly AddressIPv6: string;
  readonly MacAddress: string;
}

const USER_OPTIONS = 'com.docker.network.generic';
export const MULTICAST_OPTION = 'works.weave.multicast';
/** Docker's own drivers know it, too. */
const MTU_OPTION = 'com.docker.network.driver.mtu';
/** Engines append a number. */
const INTERFACE_PREFIX = 'ethwe';
/** The route leads directly over the interface. */
const CONNECTED = 1;
const TRUE = /^(|1|t|true)$/i;
const FALSE = /^(0|f|false)$/i;

export class NetworkDriver {
  readonly #deps: NetworkDriverDeps;

  constructor(deps: NetworkDriverDeps) {
    this.#deps = deps;
  }

  /** @throws {RequestError} `option-invalid` */
  createNetwork({ NetworkID, Options }: NetworkRequest): void {
    const given = Object(Options[USER_OPTIONS] ?? {}) as Readonly<Record<string, unknown>>;
    const settings = parseNetworkOptions(given);
    for (const option of Object.keys(given)) {
      if (option === MULTICAST_OPTION || option === MTU_OPTION) continue;
      this.#deps.env.log.warn('unknown option of a Docker network has no effect', { option });
    }
    this.#deps.networks.set(NetworkID, settings);
  }

  deleteNetwork(id: string): void {
    this.#deps.networks.delete(id);
  }

  /**
   * @param wanted null: the engine wants this driver to choose the address, too.
   * @param options of the endpoint.
   * @returns what is to be added to the engine's interface. @throws {RequestError}
   */
  async createEndpoint(
    { NetworkID, EndpointID }: EndpointRequest,
    wanted: InterfaceRequest | null,
    options: Readonly<Record<string, unknown>> = {},
  ): Promise<{ readonly MacAddress?: string; readonly AddressIPv6?: string }> {
    const { leases, ipam, links, networks, twins } = this.#deps;
    if (wanted === null) {
      const text = 'Interface is missing: the network needs an IPAM driver, such as weavemesh';
      throw new RequestError('interface-missing', text);
    }
    const cidr = wanted.Address === '' ? null : parseCidr(wanted.Address);
    const lease = cidr === null ? null : leases.at(cidr.address);
    const isAllocated = lease !== null && !lease.isReleased && lease.endpoint === null;
    if (cidr !== null && !isAllocated) await ipam.useForeign(cidr);
    try {
      const given = wanted.MacAddress === '' ? null : wanted.MacAddress;
      const mtu = networks.get(NetworkID)?.mtu ?? null;
      const mac = await links.create(EndpointID, given ?? (cidr && macOf(cidr)), mtu);
      if (cidr !== null) {
        const endpoint = { id: EndpointID, network: NetworkID };
        leases.update(cidr.address, {
          endpoint: { ...endpoint, sandbox: '', hasMulticastRoute: false },
        });
        this.#takeOwnName(options[HOSTS_OPTION]);
      }
      const twin = cidr && (mtu === null || mtu >= IPV6_MIN_MTU) ? twins.of(cidr) : null;
      // Engines refuse to have their own choice confirmed.
      return {
        ...(given === null ? { MacAddress: mac } : {}),
        ...(twin === null || wanted.AddressIPv6 !== '' ? {} : { AddressIPv6: formatCidr(twin) }),
      };
    } catch (error) {
      if (cidr !== null && !isAllocated) await ipam.release(cidr.address);
      throw error;
    }
  }

  /** Idempotent. */
  async deleteEndpoint(id: string): Promise<void> {
    const { leases, ipam, links } = this.#deps;
    await links.remove(id);
    const lease = leases.ofEndpoint(id);
    if (lease === null) return;
    if (lease.isForeign) await ipam.release(lease.cidr.address);
    else leases.update(lease.cidr.address, { endpoint: null });
  }

  join({ NetworkID, EndpointID }: EndpointRequest, sandbox: string) {
    const { leases, links, networks } = this.#deps;
    const others = leases.list().flatMap(({ endpoint }) => endpoint ?? []);
    // A container has only one such route: the engine would fail to add a second one.
    const isTaken = others.some((one) => one.sandbox === sandbox && one.hasMulticastRoute);
    const hasMulticastRoute = (networks.get(NetworkID)?.hasMulticast ?? true) && !isTaken;
    this.#updateEndpoint(EndpointID, { sandbox, hasMulticastRoute });
    const route = { Destination: '224.0.0.0/4', RouteType: CONNECTED, NextHop: '' };
    return {
      InterfaceName: {
        SrcName: links.farEnd(EndpointID),
        DstName: '',
        DstPrefix: INTERFACE_PREFIX,
      },
      Gateway: '',
      GatewayIPv6: '',
      StaticRoutes: hasMulticastRoute ? [route] : null,
      DisableGatewayService: false,
    };
  }

  leave(id: string): void {
    this.#updateEndpoint(id, { sandbox: '', hasMulticastRoute: false });
  }

  /** The container runs in any case. */
  #takeOwnName(option: unknown): void {
    const own = parseHostsOption(option);
    if (own === null) return;
    const { leases, editFile, twins } = this.#deps;
    const { log } = this.#deps.env;
    const leased = twins.complete(leases.list().map(({ cidr }) => cidr));
    const ours = new Set<string>(leased.map(({ address }) => address));
    try {
      editFile(own.path, (text) => withoutOthers(text, own.name, (address) => ours.has(address)));
    } catch (error) {
      log.warn('the name of a container leads to its address in Docker first', {
        name: own.name,
        error: errorText(error),
      });
    }
  }

  #updateEndpoint(id: string, change: Partial<Endpoint>): void {
    const { leases } = this.#deps;
    const lease = leases.ofEndpoint(id);
    if (lease?.endpoint == null) return;
    leases.update(lease.cidr.address, { endpoint: { ...lease.endpoint, ...change } });
  }
}

/** @throws {RequestError} `option-invalid` */
export const parseNetworkOptions = (given: Readonly<Record<string, unknown>>): NetworkSettings => ({
  hasMulticast: parseMulticast(given[MULTICAST_OPTION]),
  mtu: parseMtu(given[MTU_OPTION]),
});

function parseMtu(value: unknown): number | null {
  const text = String(value ?? 0);
  // As for Docker's bridges.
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
 * @param value of the option; an option without value is on.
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

/** The same for the same address, so that neighbours find a restarted container at once. */
function macOf({ address }: Cidr): string {
  const bytes = address.split('.').map(Number);
  // 0e marks an address that was not assigned by a manufacturer.
  return [0x0e, 0x77, ...bytes].map((byte) => byte.toString(16).padStart(2, '0')).join(':');
}
