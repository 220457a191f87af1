/**
 * The plugin's network driver, which connects containers to the bridge on behalf of their engine.
 *
 *   CreateEndpoint          creates a veth pair and attaches one end to the bridge
 *   Join                    the engine moves the other end into the container as eth0 or ethwe0
 *   Leave, DeleteEndpoint   removes the veth pair
 *
 * Source: spec/weave-net-2/docker.md 1 "Routes"; libnetwork, docs/remote.md.
 */

import { RequestError } from '../../lib/core/errors.ts';
import { cidrsOverlap, networkOf, parseCidr } from '../../lib/core/ip.ts';
import { deriveMac } from './container-macs.ts';
import { type DockerContext, getNetworkKind, isOpen } from './context.ts';
import type { HostPort } from './engine-client.ts';
import type { IpamDriver } from './ipam-driver.ts';
import { DualStackGateway } from './ipv6/dual-stack-gateway.ts';
import { assertUsablePools } from './ipv6/ipv6-pools.ts';
import { toPublishedPorts } from './ipv6/published-ports.ts';
import type { DockerLease } from './leases.ts';
import {
  createDockerIpamError,
  createNeedsSubnetError,
  createOpenInternalError,
  createOverlapError,
} from './network-advice.ts';
import { MTU_OPTION, MULTICAST_OPTION, parseNetworkOptions } from './network-manager.ts';
import type { NetworkCoordinator } from './networks/network-coordinator.ts';
import type { PortBinder } from './networks/port-binder.ts';
import type { PlacementGuard } from './placements/placement-guard.ts';
import type { ResolverManager } from './resolver/resolver-manager.ts';
import type { DockerEndpoint } from './state.ts';
import { getContainerVethName } from './veth-manager.ts';

interface DockerPool {
  readonly AddressSpace: string;
  readonly Pool: string;
  readonly Gateway: string;
}

export interface DockerCreateNetworkRequest {
  readonly NetworkID: string;
  readonly Options: Readonly<Record<string, unknown>>;
  readonly IPv4Data: readonly DockerPool[];
  readonly IPv6Data: readonly DockerPool[];
}

export interface DockerEndpointRequest {
  readonly NetworkID: string;
  readonly EndpointID: string;
}

export interface DockerInterfaceAddresses {
  readonly Address: string;
  readonly AddressIPv6: string;
  readonly MacAddress: string;
}

/** The address spaces of Docker's built-in IPAM driver. */
const DOCKER_ADDRESS_SPACES = ['LocalDefault', 'GlobalDefault'];
const USER_OPTIONS = 'com.docker.network.generic';
const INTERNAL_OPTION = 'com.docker.network.internal';
/** The libnetwork route type for a directly connected route, which has no next hop. */
const ROUTE_TYPE_CONNECTED = 1;

export class NetworkDriver {
  readonly #context: DockerContext;
  readonly #ipamDriver: IpamDriver;
  readonly #coordinator: NetworkCoordinator;
  readonly #binder: PortBinder;
  readonly #placementGuard: Pick<PlacementGuard, 'assertMayJoin' | 'isStandIn'>;
  readonly #resolvers: ResolverManager;
  readonly #gateway: DualStackGateway;

  constructor(
    context: DockerContext,
    ipamDriver: IpamDriver,
    coordinator: NetworkCoordinator,
    binder: PortBinder,
    placementGuard: Pick<PlacementGuard, 'assertMayJoin' | 'isStandIn'>,
    resolvers: ResolverManager,
  ) {
    this.#context = context;
    this.#ipamDriver = ipamDriver;
    this.#coordinator = coordinator;
    this.#binder = binder;
    this.#placementGuard = placementGuard;
    this.#resolvers = resolvers;
    this.#gateway = new DualStackGateway(context);
  }

  /**
   * Validates and stores the options of a new network.
   * @param scope The driver's scope. If it is global, a Docker cluster can coordinate addresses.
   * @throws {RequestError} `option-invalid`, `pool-invalid` or `ipam-driver-missing`.
   */
  async createNetwork(
    { NetworkID, Options, IPv4Data, IPv6Data }: DockerCreateNetworkRequest,
    scope: 'local' | 'global',
  ): Promise<void> {
    const { ipam, engines, networks, env } = this.#context;
    const usesDockerIpam = IPv4Data.some((data) =>
      DOCKER_ADDRESS_SPACES.includes(data.AddressSpace),
    );
    if (usesDockerIpam && ipam !== null && (scope === 'local' || (await engines.isStandalone())))
      throw createDockerIpamError();
    const given = Object(Options[USER_OPTIONS] ?? {}) as Readonly<Record<string, unknown>>;
    const isInternal = Options[INTERNAL_OPTION] === true;
    if (isInternal && IPv4Data.some(({ Pool }) => isOpen(this.#context, { cidr: parseCidr(Pool) })))
      throw createOpenInternalError();
    const pools = [...IPv4Data, ...IPv6Data].map(({ Pool, Gateway }) => ({
      Subnet: Pool,
      Gateway,
    }));
    const settings = { ...parseNetworkOptions(given, pools), isInternal };
    if (settings.dualStackPools !== undefined && !usesDockerIpam) {
      assertUsablePools(this.#context, settings.dualStackPools);
      // The project's other containers could occupy the gateway first. An endpoint reports a failure.
      if (!isInternal) await this.#gateway.prepare().catch(() => {});
    }
    for (const option of Object.keys(given)) {
      if (option === MULTICAST_OPTION || option === MTU_OPTION) continue;
      env.log.warn('ignoring an unknown Docker network option', { option });
    }
    networks.set(NetworkID, settings);
    for (const { Pool } of IPv4Data) this.#ipamDriver.handleNetworkCreated(Pool);
  }

  /**
   * Handles Docker's CreateEndpoint request by creating a veth pair.
   *
   * The engine must not learn the MAC address that is derived from the IP address. Updaters such as
   * Watchtower copy it from `docker inspect` to a container's successor, which may get another IP
   * address. The isolation rules would drop that MAC address, or a later container would share it.
   * @param wanted The addresses that Docker chose. It is null if the network has no IPAM driver,
   *   and the request then fails.
   * @throws {RequestError} If the address is in use or the interface cannot be created.
   */
  async createEndpoint(
    { NetworkID, EndpointID }: DockerEndpointRequest,
    wanted: DockerInterfaceAddresses | null,
  ): Promise<void> {
    const { leases, veths, networks } = this.#context;
    if (wanted === null) {
      const text =
        'the request has no Interface field; create the network with an IPAM driver, such as weavemesh';
      throw new RequestError('interface-missing', text);
    }
    const cidr = wanted.Address === '' ? null : parseCidr(wanted.Address);
    const lease = cidr === null ? null : leases.findByAddress(cidr.address);
    const isAllocated = lease !== null && !lease.isReleased && lease.endpoint === null;
    if (cidr !== null && !isAllocated) await this.#ipamDriver.useExternalAddress(cidr);
    try {
      const given = wanted.MacAddress === '' ? null : wanted.MacAddress;
      const mtu = networks.get(NetworkID)?.mtu ?? null;
      const ipv6 = wanted.AddressIPv6 === '' ? undefined : parseCidr(wanted.AddressIPv6);
      const own = cidr && leases.findByAddress(cidr.address);
      // A stand-in replaces a local bridge, for which a worker would need no grant.
      if (own !== null && !this.#placementGuard.isStandIn(NetworkID))
        await this.#coordinator.assertMayJoin(NetworkID, { ...own, ipv6 });
      if (ipv6 !== undefined && isAllocated && !networks.get(NetworkID)?.isInternal)
        await this.#gateway.prepare();
      const mac = await veths.create(
        EndpointID,
        own === null ? given : this.#chooseMac(NetworkID, own, given),
        mtu,
      );
      if (cidr !== null) {
        leases.update(cidr.address, {
          ipv6,
          endpoint: {
            id: EndpointID,
            network: NetworkID,
            mac,
            sandbox: '',
            hasMulticastRoute: false,
          },
        });
      }
      const bound = this.#binder.waitUntilBound().catch((error: unknown) => {
        // The open network also works on a kernel without bridge tables, with a fault.
        if (own === null || !isOpen(this.#context, own)) throw error;
      });
      await Promise.all([bound, this.#coordinator.waitUntilIsolated()]);
    } catch (error) {
      await this.deleteEndpoint(EndpointID);
      if (cidr !== null && !isAllocated) await this.#ipamDriver.release(cidr.address);
      throw error;
    }
  }

  /** @throws {RequestError} `subnet-missing` if the isolation rules would drop the given MAC. */
  #chooseMac(networkId: string, lease: DockerLease, given: string | null): string {
    const { networks, ipam } = this.#context;
    const kind = getNetworkKind(this.#context, lease);
    const derived = deriveMac(
      { kind, network: networks.get(networkId)?.name ?? null },
      lease.cidr.address,
    );
    if (kind === 'automatic' && ipam !== null && (given ?? derived).toLowerCase() !== derived)
      throw createNeedsSubnetError('a fixed MAC address', ipam.universe);
    return given ?? derived;
  }

  /** Removes an endpoint, if it exists. */
  async deleteEndpoint(id: string): Promise<void> {
    const { leases, veths } = this.#context;
    await veths.remove(id);
    const lease = leases.findByEndpoint(id);
    if (lease === null) return;
    if (lease.isExternal) await this.#ipamDriver.release(lease.cidr.address);
    else leases.update(lease.cidr.address, { endpoint: null });
  }

  /** @throws {RequestError} `service-misplaced` or `subnets-overlap`. */
  async join(
    { NetworkID, EndpointID }: DockerEndpointRequest,
    sandbox: string,
    hostPorts: readonly HostPort[],
  ) {
    const { leases, networks } = this.#context;
    await this.#placementGuard.assertMayJoin(NetworkID, EndpointID);
    this.#assertNoOverlap(EndpointID, sandbox);
    const others = leases.listEndpoints().filter(({ id }) => id !== EndpointID);
    // A container can join several of the plugin's networks, but the multicast route may be added
    // for only one of those networks. Docker would fail to add the same route twice.
    const isTaken = others.some((other) => other.sandbox === sandbox && other.hasMulticastRoute);
    const hasMulticastRoute = (networks.get(NetworkID)?.hasMulticast ?? true) && !isTaken;
    // Docker publishes no ports through an internal network.
    const ports = networks.get(NetworkID)?.isInternal ? [] : toPublishedPorts(hostPorts);
    this.#updateEndpoint(EndpointID, { sandbox, hasMulticastRoute, ports });
    this.#resolvers.catchUp();
    const route = { Destination: '224.0.0.0/4', RouteType: ROUTE_TYPE_CONNECTED, NextHop: '' };
    const lease = leases.findByEndpoint(EndpointID);
    if (lease?.ipv6 !== undefined && ports.length > 0) await this.#binder.waitUntilBound();
    return {
      InterfaceName: {
        SrcName: getContainerVethName(EndpointID),
        DstName: '',
        // The engine appends a number, and adds the gateway bridge after the first network. The
        // open network keeps the name that it has in Weave Net 2.
        DstPrefix: lease !== null && isOpen(this.#context, lease) ? 'ethwe' : 'eth',
      },
      Gateway: '',
      GatewayIPv6: '',
      StaticRoutes: hasMulticastRoute ? [route] : null,
      DisableGatewayService: false,
    };
  }

  /** Fails with advice where Docker would fail with a route conflict. */
  #assertNoOverlap(id: string, sandbox: string): void {
    const { leases } = this.#context;
    const joining = leases.findByEndpoint(id);
    if (joining === null || sandbox === '') return;
    for (const { cidr, endpoint } of leases.list()) {
      if (endpoint?.sandbox === sandbox && endpoint.id !== id && cidrsOverlap(cidr, joining.cidr))
        throw createOverlapError(networkOf(cidr), networkOf(joining.cidr));
    }
  }

  leave(id: string): void {
    this.#updateEndpoint(id, { sandbox: '', hasMulticastRoute: false, dns: undefined, ports: [] });
  }

  #updateEndpoint(id: string, change: Partial<DockerEndpoint>): void {
    const { leases } = this.#context;
    const lease = leases.findByEndpoint(id);
    if (lease?.endpoint == null) return;
    leases.update(lease.cidr.address, { endpoint: { ...lease.endpoint, ...change } });
  }
}
