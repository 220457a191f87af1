/**
 * The plugin's IPAM driver, which gives container engines addresses from the router's allocator.
 *
 *   RequestAddress ─┬─ specific address ────────────────────> claim it
 *                   └─ any ─ reserved for it? ─ yes ─> reuse its previous address
 *                                             └ no ──> allocate
 *
 * Source: spec/weave-net-2/docker.md 1 "Routes"; libnetwork, docs/ipam.md.
 */

import { ANONYMOUS_OWNER_ID } from '../../ipam/allocator-types.ts';
import { errorCode, errorText, RequestError } from '../../lib/core/errors.ts';
import {
  type Cidr,
  cidrContains,
  formatCidr,
  type Ip,
  isIpv6,
  parseIp,
} from '../../lib/core/ip.ts';
import { formatIpv4, type Ipv4, toIpv4, toIpv4Cidr } from '../../lib/core/numeric-ipv4.ts';
import { SerialQueue } from '../../lib/core/promises.ts';
import type { AddressService } from '../../workloads/addresses/address-service.ts';
import {
  type AddressPool,
  createAddressPool,
  createPoolToken,
  findTokenInPoolId,
  formatAutomaticPoolId,
  formatPoolId,
  parsePoolId,
} from './address-pool.ts';
import type { DockerContext } from './context.ts';
import { type DeferredStarts, matchReservations } from './deferred-starts.ts';
import { chooseIpv6Address, createIpv6Pool, isIpv6PoolId } from './ipv6/ipv6-pools.ts';
import { type DockerLease, formatLeasedCidrs, getAllocatedAddress } from './leases.ts';
import { createBridgeDriverError, createNeedsSubnetError } from './network-advice.ts';
import { addStandIns, toAllocatedAddress } from './networks/automatic-subnets.ts';
import type { NetworkCoordinator } from './networks/network-coordinator.ts';
import type { PlacementGuard } from './placements/placement-guard.ts';

/**
 * The allocator needs an owner ID for each address, but Docker's requests don't identify the
 * container. The IP address itself is therefore used as the owner ID.
 */
const ANONYMOUS_OWNER = { ident: ANONYMOUS_OWNER_ID, watched: false };

export interface DockerPoolRequest {
  readonly Pool: string;
  readonly SubPool: string;
  readonly V6: boolean;
}

export interface DockerAddressRequest {
  readonly PoolID: string;
  readonly Address: string;
  readonly Options: Readonly<Record<string, unknown>>;
}

const GATEWAY = 'com.docker.network.gateway';
/** The option in which Docker 29 and later send the name of the requesting container. */
const ENDPOINT_NAME = 'com.docker.network.endpoint.name';
/**
 * The only pool that Docker does not check against the host's routes. Docker keeps asking for as
 * long as pools overlap a route, and older versions count a VPN's 0.0.0.0/1. This ends that loop.
 * Source: libnetwork, ipams/remote/remote.go.
 */
const UNSPECIFIED_POOL = '0.0.0.0/0';
/**
 * Timeout for an address request. It is shorter than the engine's 30 s timeout, so that the user
 * sees the plugin's more specific error message.
 */
const REQUEST_TIMEOUT_MS = 20_000;
/**
 * How long to wait for the allocator to find a free address. After this timeout, the driver takes
 * an address that was reserved for a stopped container.
 */
const SEARCH_TIMEOUT_MS = 2_000;
const MAX_NEW_POOLS = 256;

export class IpamDriver {
  readonly #context: DockerContext;
  readonly #coordinator: NetworkCoordinator;
  readonly #deferredStarts: DeferredStarts;
  readonly #placementGuard: Pick<PlacementGuard, 'assertMayStart'>;
  /**
   * Serialises requests for the same address. The queue length is limited by the number of
   * connections to the plugin.
   */
  readonly #queue = new SerialQueue();
  /**
   * The subnets, by pool ID, for which the network driver has not been asked to create a network.
   * Either the engine is about to ask, or the network uses another driver.
   */
  readonly #newPools = new Map<string, string>();
  /** The ranges of the allocations in progress, whose networks may not be published yet. */
  readonly #pendingRanges = new Set<Cidr>();

  constructor(
    context: DockerContext,
    coordinator: NetworkCoordinator,
    deferredStarts: DeferredStarts,
    placementGuard: Pick<PlacementGuard, 'assertMayStart'>,
  ) {
    this.#context = context;
    this.#coordinator = coordinator;
    this.#deferredStarts = deferredStarts;
    this.#placementGuard = placementGuard;
  }

  requestPool({ Pool, SubPool, V6 }: DockerPoolRequest) {
    if (this.#context.ipam === null) throw createIpamOffError();
    if (V6) {
      const { id, subnet } = createIpv6Pool(this.#context, Pool, SubPool);
      return { PoolID: id, Pool: subnet, Data: { [GATEWAY]: subnet } };
    }
    if (Pool === '') {
      const token = createPoolToken();
      const PoolID = formatAutomaticPoolId(token);
      // The real subnet is chosen later, but `docker network inspect` shows this pool for ever.
      // Users copy it into lists of trusted proxies, so it must match no client.
      const placeholder = `${token}/32`;
      const Data = { [GATEWAY]: placeholder };
      if (this.#newPools.size >= MAX_NEW_POOLS) return { PoolID, Pool: UNSPECIFIED_POOL, Data };
      this.#newPools.set(PoolID, placeholder);
      return { PoolID, Pool: placeholder, Data };
    }
    const pool = createAddressPool(Pool, SubPool);
    const PoolID = formatPoolId(pool);
    const subnet = formatCidr(pool.subnet);
    if (this.#newPools.size < MAX_NEW_POOLS) this.#newPools.set(PoolID, subnet);
    // Docker allocates a gateway address unless the driver supplies one. The overlay needs no
    // gateway, so supply the subnet's network address as a placeholder.
    return { PoolID, Pool: subnet, Data: { [GATEWAY]: subnet } };
  }

  releasePool(id: string): void {
    this.#newPools.delete(id);
  }

  /** Records that the network driver has created a network with this subnet. */
  handleNetworkCreated(subnet: string): void {
    for (const [id, each] of this.#newPools) if (each === subnet) this.#newPools.delete(id);
  }

  /**
   * Allocates or claims an address, and returns it in CIDR notation.
   * @throws {RequestError} If the address is invalid or in use, or if the request times out.
   */
  async requestAddress({ PoolID, Address, Options }: DockerAddressRequest): Promise<string> {
    if (isIpv6PoolId(PoolID)) return formatCidr(chooseIpv6Address(this.#context, PoolID, Address));
    const signal = AbortSignal.timeout(REQUEST_TIMEOUT_MS);
    if (Address !== '' && findTokenInPoolId(PoolID) !== null)
      throw createNeedsSubnetError('a fixed IP address', this.#requireAllocator.universe);
    const option = Options[ENDPOINT_NAME];
    const name = typeof option === 'string' ? option : null;
    if (name !== null) await this.#placementGuard.assertMayStart(name);
    const isGateway = Options['RequestAddressType'] === GATEWAY;
    const isForNetwork = isGateway || (await this.#isNetworkBeingCreated(PoolID));
    const pool = await this.#findPool(PoolID, signal);
    if (Address === '') {
      try {
        return formatCidr(await this.#leaseAnyAddress(pool, name, signal));
      } catch (error) {
        // An automatic subnet may have been chosen before its owner was known to be unreachable.
        if (errorCode(error) !== 'ipam-owner-absent') throw error;
        const other = await this.#findPool(PoolID, signal);
        if (other.subnet.address === pool.subnet.address) throw error;
        return formatCidr(await this.#leaseAnyAddress(other, name, signal));
      }
    }
    const cidr = { address: parseIp(Address), prefixLength: pool.subnet.prefixLength };
    if (!cidrContains(pool.subnet, cidr.address)) {
      const text = `${Address} is outside the network's subnet ${formatCidr(pool.subnet)}`;
      throw new RequestError('address-outside', text);
    }
    // This is the placeholder gateway that `requestPool` returns.
    if (cidr.address === pool.subnet.address) return formatCidr(cidr);
    const limit = isForNetwork ? AbortSignal.timeout(SEARCH_TIMEOUT_MS) : signal;
    try {
      await this.#queue.run(Address, () => this.#leaseExactAddress(pool, cidr, limit));
    } catch (error) {
      // Every host asks for a network's gateway and auxiliary addresses. One claim keeps
      // them from containers. If a container made this request, CreateEndpoint repeats the claim.
      if (!isForNetwork) throw error;
    }
    return formatCidr(cidr);
  }

  async #findPool(id: string, signal: AbortSignal): Promise<AddressPool> {
    const { defaultSubnet, universe } = this.#requireAllocator;
    const token = findTokenInPoolId(id);
    if (token === null) return addStandIns(parsePoolId(id, defaultSubnet), universe);
    const subnet = await this.#coordinator.chooseSubnet(token, signal);
    const allocatedFrom = { ...subnet, address: toAllocatedAddress(subnet.address, universe) };
    return { subnet, range: subnet, allocatedFrom };
  }

  /**
   * Reports whether the engine is still creating the pool's network.
   * @throws {RequestError} If the network was created with the bridge driver.
   */
  async #isNetworkBeingCreated(id: string): Promise<boolean> {
    const subnet = this.#newPools.get(id);
    if (subnet === undefined) return false;
    const foreign = await this.#context.networks.findForeign(subnet);
    if (foreign?.Driver === 'bridge') throw createBridgeDriverError(foreign.Name);
    if (foreign !== null) this.#newPools.delete(id);
    return foreign === null;
  }

  /**
   * Releases an address. Releasing it twice has no effect.
   * @throws {RequestError} If the pool ID is invalid or IPAM is disabled.
   */
  async releaseAddress({ PoolID, Address }: Omit<DockerAddressRequest, 'Options'>): Promise<void> {
    const address = parseIp(Address);
    // An IPv6 address is not allocated. It ends with the lease of its endpoint's IPv4 address.
    if (isIpv6(address)) return;
    const { defaultSubnet, universe } = this.#requireAllocator;
    const token = findTokenInPoolId(PoolID);
    const pool = token === null ? addStandIns(parsePoolId(PoolID, defaultSubnet), universe) : null;
    if (address === (token ?? pool?.subnet.address)) return;
    // The request names no container. An engine deletes an endpoint before it releases the address,
    // so a request for the address of a live endpoint is a late one from the previous owner.
    const { leases } = this.#context;
    if (leases.findByAddress(address)?.endpoint != null && (await this.#isAddressPresent(address)))
      return;
    const standIn = pool && (await this.#findLostStandIn(pool, address));
    await this.release(address, token === null ? address : toAllocatedAddress(address, universe));
    if (standIn !== null) await this.#free(standIn);
  }

  /** Returns the stand-in of an unused address that is still allocated, but has lost its lease. */
  async #findLostStandIn(pool: AddressPool, address: Ip): Promise<Ip | null> {
    const standIn = findStandIn(pool, address);
    if (standIn === undefined || this.#context.leases.findByAddress(address) !== null) return null;
    // Weave Net 2 took no stand-ins, so this one may be the address of another of its containers.
    for (const each of [address, standIn]) if (await this.#isAddressPresent(each)) return null;
    return this.#requireAllocator.client.findOwner(address) === address ? standIn : null;
  }

  /** @param allocated The address under which the allocator knows it, in case it has no lease. */
  async release(address: Ip, allocated = address): Promise<void> {
    const { leases, names } = this.#context;
    const lease = leases.findByAddress(address);
    if (lease === null) {
      // The address can be allocated without having a lease. This happens if Weave Net 2 allocated
      // it, or if the saved leases were lost. Free the address in the allocator anyway.
      await this.#free(allocated);
      return;
    }
    if (!lease.isReleased && lease.container !== null)
      names?.handleWorkloadDetached(lease.container.id, formatLeasedCidrs(lease));
    if (lease.container === null || lease.isExternal) await this.dropLease(address);
    else leases.update(address, { isReleased: true, endpoint: null });
  }

  /** Deletes the lease on an address and returns the address to the allocator. */
  async dropLease(address: Ip): Promise<void> {
    const { leases } = this.#context;
    const { allocatedAs = address, standIn } = leases.findByAddress(address) ?? {};
    leases.drop(address);
    await Promise.all([this.#free(allocatedAs), standIn && this.#free(standIn)]);
  }

  /**
   * Ends a container's reservations after the engine has removed it. Those of a Compose replica are
   * kept for a while, for the container that replaces it.
   */
  async forgetContainer(id: string): Promise<void> {
    const { leases } = this.#context;
    const reserved = leases
      .list()
      .filter((lease) => lease.isReleased && lease.container?.id === id);
    const isKept = ({ container, isFixed }: DockerLease): boolean =>
      container?.replica?.number != null && isFixed !== true;
    for (const { cidr } of reserved.filter(isKept)) leases.startExpiry(cidr.address);
    await this.#dropLeases(reserved.filter((lease) => !isKept(lease)));
  }

  /** Whether `expireReservations` has anything to do. It is a fact. */
  get hasStaleReservations(): boolean {
    const { leases } = this.#context;
    return (
      [this.#listGoneOwners(), leases.listSuperseded(), leases.listExpired()].flat().length > 0
    );
  }

  /**
   * A replacement that exits before it is identified leaves the lease to its removed predecessor.
   */
  #listGoneOwners(): string[] {
    const { leases, workloads } = this.#context;
    return leases.list().flatMap(({ container, isReleased, expiresAtMs }) => {
      if (!isReleased || expiresAtMs !== undefined || container === null) return [];
      return workloads.containerState(container.id, container.engine) === 'gone'
        ? container.id
        : [];
    });
  }

  /** Frees the reservations that are no longer needed. */
  async expireReservations(): Promise<void> {
    const { leases } = this.#context;
    for (const id of this.#listGoneOwners()) await this.forgetContainer(id);
    for (const { cidr } of leases.listSuperseded()) leases.startExpiry(cidr.address);
    await this.#dropLeases(leases.listExpired());
  }

  async #dropLeases(leases: readonly DockerLease[]): Promise<void> {
    // Drop all the leases concurrently. If they were dropped one at a time, Docker could reuse one
    // of the remaining addresses while this function waited for a disk write.
    await Promise.all(leases.map(({ cidr }) => this.dropLease(cidr.address)));
  }

  async #free(address: Ip): Promise<void> {
    // The address may by now stand for one in an automatic subnet, or the other way round.
    if (this.#context.leases.findByAllocatedAddress(address) !== null) return;
    await this.#context.ipam?.client.freeIfOwnedBy(address, address);
  }

  /**
   * Claims an address from the router's allocator after a third-party IPAM driver has assigned it
   * to a container. Such a driver doesn't know about other hosts, so the claim is needed to detect
   * conflicts.
   * @throws {RequestError} If the address is in use.
   */
  async useExternalAddress(cidr: Cidr): Promise<void> {
    const { ipam, leases } = this.#context;
    const text = cidr.address;
    await this.#queue.run(text, async () => {
      if (ipam !== null) await this.#claim(cidr, AbortSignal.timeout(REQUEST_TIMEOUT_MS));
      leases.use(cidr, { isExternal: true });
    });
  }

  /** Reports whether the address is configured on a local workload's interface. */
  async #isAddressPresent(address: Ip): Promise<boolean> {
    const attachments = await this.#context.host.attachments();
    return attachments.some(({ cidrs }) => cidrs.some((cidr) => cidr.startsWith(`${address}/`)));
  }

  get #requireAllocator(): AddressService {
    const { ipam } = this.#context;
    if (ipam !== null) return ipam;
    throw createIpamOffError();
  }

  async #leaseExactAddress(pool: AddressPool, cidr: Cidr, signal: AbortSignal): Promise<void> {
    const { leases } = this.#context;
    const { address } = cidr;
    const owner = this.#requireAllocator.client.findOwner(address);
    if (owner !== null && owner !== address) throw inUse(cidr, owner);
    const lease = leases.findByAddress(address);
    if (owner !== null && lease?.isReleased !== true) {
      // The address is already allocated, but the allocation may be stale. If Docker released the
      // address while the router was down, that request was lost and Docker does not repeat it.
      if (leases.isNew(address) || (await this.#isAddressPresent(address))) {
        throw inUse(cidr, lease?.container?.name ?? owner);
      }
    }
    // Check the owner again, because the address may have been released during the await above.
    const isFree = this.#requireAllocator.client.findOwner(address) === null;
    if (isFree) await this.#claim(cidr, signal);
    const standIn = findStandIn(pool, address);
    try {
      if (standIn !== undefined && !this.#holdsStandIn(address, standIn))
        await this.#claim({ ...this.#requireAllocator.universe, address: standIn }, signal);
    } catch (error) {
      await this.dropLease(address);
      const text = `cannot reserve ${address}, because any host may allocate from ${formatCidr(pool.range)}: ${errorText(error)}; give the network an ip_range (--ip-range) without fixed addresses`;
      throw new RequestError('address-in-use', text);
    }
    leases.use(cidr, { isFixed: true, standIn });
  }

  #holdsStandIn(address: Ip, standIn: Ip): boolean {
    return (
      this.#context.leases.findByAddress(address)?.standIn === standIn &&
      this.#requireAllocator.client.findOwner(standIn) === standIn
    );
  }

  /** Claims a specific address, which requires the approval of the peer that owns its range. */
  async #claim(cidr: Cidr, signal: AbortSignal): Promise<void> {
    const owner = this.#requireAllocator.client.findOwner(cidr.address);
    if (owner !== null) throw inUse(cidr, owner);
    // The allocator knows an address in an automatic subnet under another one.
    const lease = this.#context.leases.findByAddress(cidr.address);
    if (lease?.allocatedAs && !lease.isReleased)
      throw inUse(cidr, lease.container?.name ?? cidr.address);
    const request = { ...ANONYMOUS_OWNER, cidr, optimistic: false };
    const options = { signal, isUnused: true };
    await this.#explainTimeout(signal, cidr, () =>
      this.#requireAllocator.client.claim(request, options),
    );
  }

  async #leaseAnyAddress(
    pool: AddressPool,
    name: string | null,
    signal: AbortSignal,
  ): Promise<Cidr> {
    const { leases } = this.#context;
    const { client } = this.#requireAllocator;
    const source = pool.allocatedFrom ?? pool.range;
    const matches = await matchReservations(
      this.#context,
      this.#deferredStarts,
      leases.listInRange(pool.range),
      name,
    );
    // Choose a reservation and take it without awaiting in between, because a concurrent request
    // may want the same one.
    const previous = matches.find((lease) => {
      const now = leases.findByAddress(lease.cidr.address);
      const isUnchanged = now?.isReleased === true && now.container?.id === lease.container?.id;
      const allocated = getAllocatedAddress(lease);
      return (
        isUnchanged &&
        cidrContains(source, allocated) &&
        client.findOwner(allocated) === allocated &&
        (pool.standIns === undefined ||
          this.#holdsStandIn(allocated, translate(allocated, source, pool.standIns)))
      );
    });
    if (previous === undefined && pool.standIns !== undefined)
      return await this.#leaseWithStandIn(pool, pool.standIns, signal);
    const allocated = previous
      ? getAllocatedAddress(previous)
      : (await this.#allocate(pool, signal)).address;
    const address = translate(allocated, source, pool.range);
    const cidr = { address, prefixLength: pool.subnet.prefixLength };
    leases.use(cidr, { allocatedAs: pool.allocatedFrom && allocated, standIn: previous?.standIn });
    return cidr;
  }

  /** Also claims the address itself, which a VM or an attached workload uses without a stand-in. */
  async #leaseWithStandIn(pool: AddressPool, standIns: Cidr, signal: AbortSignal): Promise<Cidr> {
    const standIn = (await this.#allocate({ ...pool, allocatedFrom: standIns }, signal)).address;
    const cidr = { ...pool.subnet, address: translate(standIn, standIns, pool.range) };
    try {
      await this.#queue.run(cidr.address, async () => {
        await this.#claim(cidr, signal);
        this.#context.leases.use(cidr, { standIn });
      });
      return cidr;
    } catch (error) {
      if (!errorCode(error)?.endsWith('address-in-use')) throw error;
      // This stand-in is still allocated, so the next attempt gets another.
      return await this.#leaseWithStandIn(pool, standIns, signal);
    } finally {
      // This has no effect if the lease holds it.
      await this.#free(standIn);
    }
  }

  async #allocate(
    { range, allocatedFrom = range }: AddressPool,
    signal: AbortSignal,
  ): Promise<Cidr> {
    const { leases } = this.#context;
    const { log } = this.#context.env;
    const allocate = async (signal: AbortSignal): Promise<Cidr> => {
      // A host is given a part of a network's subnet for its first container there. A container on
      // `weave` would use up that part, and would become a member if the subnet is explicit.
      const avoided = [...this.#coordinator.listClosedRanges(), ...this.#pendingRanges]
        .filter(({ prefixLength }) => prefixLength > allocatedFrom.prefixLength)
        .map(toIpv4Cidr);
      const request = { ...ANONYMOUS_OWNER, subnet: allocatedFrom, avoided };
      this.#pendingRanges.add(allocatedFrom);
      try {
        return (await this.#requireAllocator.client.allocate(request, { signal })).cidr;
      } finally {
        this.#pendingRanges.delete(allocatedFrom);
      }
    };
    if (leases.findReclaimable(range) !== null) {
      try {
        return await allocate(AbortSignal.timeout(SEARCH_TIMEOUT_MS));
      } catch (error) {
        const code = errorCode(error);
        if (code !== 'ipam-cancelled' && code !== 'ipam-owner-absent') throw error;
      }
      const oldest = leases.findReclaimable(range);
      if (oldest !== null) {
        log.info('no free addresses; reusing the address of a stopped container', {
          address: formatCidr(oldest.cidr),
          container: oldest.container?.name,
        });
        await this.dropLease(oldest.cidr.address);
      }
    }
    return await this.#explainTimeout(signal, range, () => allocate(signal));
  }

  async #explainTimeout<T>(signal: AbortSignal, wanted: Cidr, work: () => Promise<T>): Promise<T> {
    // The allocator only explains pending requests, so ask before the signal cancels this one.
    let reasons = '';
    const explain = (): void => {
      const problems = this.#requireAllocator.client.listProblems();
      reasons = problems.map(({ message }) => message).join('; ');
    };
    signal.addEventListener('abort', explain);
    try {
      return await work();
    } catch (error) {
      if (!signal.aborted) throw error;
      const text = `timed out after ${REQUEST_TIMEOUT_MS / 1000} s waiting for an address from ${formatCidr(wanted)}`;
      throw new RequestError('ipam-timeout', reasons === '' ? text : `${text}: ${reasons}`);
    } finally {
      signal.removeEventListener('abort', explain);
    }
  }
}

/** Returns the address that has the same offset in another range. */
const translate = (address: Ip, from: Cidr, to: Cidr): Ip =>
  formatIpv4((toIpv4(address) - toIpv4(from.address) + toIpv4(to.address)) as Ipv4);

const findStandIn = ({ range, standIns }: AddressPool, address: Ip): Ip | undefined =>
  standIns && cidrContains(range, address) ? translate(address, range, standIns) : undefined;

const createIpamOffError = (): RequestError =>
  new RequestError(
    'ipam-off',
    'address allocation is disabled on the Weave Net router; start the router with --ipalloc-range',
  );

const inUse = (cidr: Cidr, owner: string): RequestError =>
  new RequestError(
    'address-in-use',
    `address ${formatCidr(cidr)} is already in use on this host by ${owner}`,
  );
