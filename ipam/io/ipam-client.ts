/**
 * The allocator's interface for the rest of the router. It probes new addresses with ARP, and rolls
 * back the allocations that cannot be delivered. Every release names the workload that is expected
 * to own the address, so a late release cannot free an address that has been reallocated.
 *
 * It accepts both IPv4 and derived IPv6 addresses. The state machine only sees the IPv4 addresses.
 */
import { strict as assert } from 'node:assert';
import { assertAssignableAddress } from '../../lib/core/cidr-validation.ts';
import type { Clock } from '../../lib/core/clock.ts';
import { errorCode, RequestError } from '../../lib/core/errors.ts';
import { dependOn } from '../../lib/core/facts.ts';
import { type Cidr, formatCidr, type Ip, isIpv6 } from '../../lib/core/ip.ts';
import { Ipv4ToIpv6Mapping } from '../../lib/core/ipv6-mapping.ts';
import type { Mac } from '../../lib/core/mac.ts';
import {
  formatIpv4,
  fromNumericIpv4Cidr,
  toIpv4,
  toIpv4Cidr,
} from '../../lib/core/numeric-ipv4.ts';
import { formatProblem, type Problem } from '../../lib/core/problem.ts';
import type { IpamStateMachine } from '../allocator.ts';
import {
  type AllocateAddressRequest,
  ANONYMOUS_OWNER_ID,
  type ClaimAddressRequest,
  type IpamRequestId,
  type IpamStatus,
  type LocalConflictStatus,
  type OwnedAddresses,
  type PeerRemovalOptions,
  type RangeState,
  type RangeVerdict,
} from '../allocator-types.ts';
import type { IpamAnswer, IpamRunner } from './ipam-runner.ts';

/** Advice that follows the allocator's error message, whose wording is that of Weave Net 2. */
const UNREACHABLE_OWNER_ADVICE =
  "; that peer is unreachable and may be using the address, so reconnect it, choose another address, or run 'weave ipam check' to see how to reclaim its addresses";

/** Probes the network to find out whether an address is already in use. */
interface AddressProber {
  /**
   * Returns the MAC address of the device that uses the address, or null if no device replies.
   * @param next Returns up to `count` addresses that are likely to be allocated next.
   */
  findOwner(address: Ip, next: (count: number) => readonly Ip[]): Promise<Mac | null>;
  /**
   * Checks that no device uses the address.
   * @throws {RequestError} `address-in-use` if a device replies.
   */
  expectUnused(cidr: Cidr): Promise<void>;
}

export interface IpamClientDeps {
  /** The state machine that `runner` drives. Every change to it must go through `runner`. */
  readonly allocator: IpamStateMachine;
  readonly runner: IpamRunner;
  readonly clock: Clock;
  /** If omitted, addresses are allocated without probing the network first. */
  readonly prober?: AddressProber;
  /** Maps IPv4 addresses to derived IPv6 addresses. If omitted, only IPv4 is supported. */
  readonly ipv6Mapping?: Ipv4ToIpv6Mapping;
  /**
   * Returns why this host has lost its ranges together with its membership, or null if it has not.
   * The result blocks new addresses, so it must rest on signed records, never on a close reason.
   */
  readonly explainRevocation?: () => Problem | null;
}

/**
 * Per-request options. Aborting `signal` cancels the request and releases any address that it
 * obtained.
 */
export interface IpamRequestOptions {
  readonly signal?: AbortSignal;
}

/** An `AllocateAddressRequest` whose subnet is in string form and may be IPv4 or IPv6. */
export type AddressAllocationRequest = Omit<AllocateAddressRequest, 'subnet'> & {
  readonly subnet: Cidr | null;
};
/**
 * The addresses allocated to one workload. This is the same as `OwnedAddresses`, except that the
 * addresses are strings rather than numbers.
 */
export type AllocatedAddresses = Omit<OwnedAddresses, 'cidrs'> & {
  readonly cidrs: readonly Cidr[];
};
export type AddressClaim = Omit<ClaimAddressRequest, 'cidr'> & { readonly cidr: Cidr };

/**
 * The result of a successful allocation. `fresh` is true if the address was newly allocated, and
 * false if the workload already had it.
 */
export interface GrantedAddress {
  readonly cidr: Cidr;
  readonly fresh: boolean;
}

/** An address that the allocator has granted, but that the caller has not received yet. */
interface PendingGrant extends GrantedAddress {
  readonly ident: string;
  readonly answer: IpamAnswer;
  readonly signal: AbortSignal;
}

export class IpamClient {
  readonly #deps: IpamClientDeps;
  readonly #allocator: IpamStateMachine;
  readonly #runner: IpamRunner;
  readonly #ipv6Mapping: Ipv4ToIpv6Mapping;
  /**
   * The results of `#checkNewAddress` that are still pending. Their number is capped by the
   * allocator's limit on pending requests.
   */
  readonly #pendingAddressChecks = new Map<Ip, Promise<boolean>>();

  constructor(deps: IpamClientDeps) {
    this.#deps = deps;
    this.#allocator = deps.allocator;
    this.#runner = deps.runner;
    this.#ipv6Mapping = deps.ipv6Mapping ?? new Ipv4ToIpv6Mapping(null);
  }

  /**
   * Allocates an address from the subnet, and returns it with the subnet's prefix length.
   * @throws {RequestError} If the request fails or is cancelled.
   */
  async allocate(
    spec: AddressAllocationRequest,
    options: IpamRequestOptions = {},
  ): Promise<GrantedAddress> {
    const subnet = spec.subnet && toIpv4Cidr(this.#ipv6Mapping.requireIpv4Cidr(spec.subnet));
    const request = { ...spec, subnet };
    if (this.#allocator.lookup(spec.ident, subnet).length === 0) this.#assertNotRevoked();
    const granted = await this.#runner.runUnlessDiskFails(options.signal, (signal) =>
      this.#allocate(request, signal),
    );
    const wantsIpv6 = spec.subnet !== null && isIpv6(spec.subnet.address);
    return wantsIpv6
      ? { ...granted, cidr: this.#ipv6Mapping.toIpv6(granted.cidr) as Cidr }
      : granted;
  }

  async #allocate(request: AllocateAddressRequest, signal: AbortSignal): Promise<GrantedAddress> {
    for (;;) {
      const start = (nowMs: number): IpamRequestId => this.#allocator.allocate(request, nowMs);
      const answer = await this.#request(start, signal);
      const { result } = answer;
      assert(result.status === 'granted' && result.request === 'allocate');
      const { fresh } = result;
      const cidr = fromNumericIpv4Cidr(result.cidr);
      const grant = { ident: request.ident, cidr, fresh, answer, signal };
      if (await this.#isDeliverable(grant, () => this.#probeWithArp(cidr))) return { cidr, fresh };
    }
  }

  /**
   * Decides whether a granted address may be returned to the caller. If the result is false, the
   * request must be repeated.
   * @param probe Resolves to whether no device uses the address. It only runs for a new address.
   */
  async #isDeliverable(grant: PendingGrant, probe: () => Promise<boolean>): Promise<boolean> {
    const { address } = grant.cidr;
    if (!grant.fresh) {
      // The earlier request that obtained the address may still roll it back.
      await this.#pendingAddressChecks.get(address)?.catch(() => false);
      return this.#isStillAllocated(grant);
    }
    const check = this.#checkNewAddress(grant, probe);
    this.#pendingAddressChecks.set(address, check);
    try {
      return await check;
    } finally {
      if (this.#pendingAddressChecks.get(address) === check)
        this.#pendingAddressChecks.delete(address);
    }
  }

  /** Returns true if a new address is safe to use. In every other case, it is rolled back. */
  async #checkNewAddress(grant: PendingGrant, probe: () => Promise<boolean>): Promise<boolean> {
    const { ident, cidr, answer, signal } = grant;
    try {
      const isUnused = !signal.aborted && (await probe());
      if (signal.aborted)
        throw new RequestError('ipam-cancelled', `request for ${ident} cancelled`);
      // The request may have been waiting when the revocation arrived.
      this.#assertNotRevoked();
      if (!this.#isStillAllocated(grant)) {
        const text = `address ${formatCidr(cidr)} was released by a concurrent request; try again`;
        throw new RequestError('address-released', text, 409);
      }
      if (isUnused && !this.#runner.isOutdated(answer)) return true;
    } catch (error) {
      this.rollBack(ident, cidr);
      throw error;
    }
    this.rollBack(ident, cidr);
    return false;
  }

  #assertNotRevoked(): void {
    const problem = this.#deps.explainRevocation?.() ?? null;
    if (problem === null) return;
    const text = `cannot assign a new address, because ${formatProblem(problem)}`;
    throw new RequestError('not-a-member', text, 409);
  }

  #isStillAllocated({ ident, cidr }: PendingGrant): boolean {
    const owner = this.findOwner(cidr.address);
    return ident === ANONYMOUS_OWNER_ID ? owner !== null : owner === ident;
  }

  /**
   * Records an address conflict: another device has answered an ARP probe for an address that is
   * allocated to a local workload.
   */
  recordUnmanaged({ address, mac }: { readonly address: Ip; readonly mac: Mac }): void {
    if (this.findOwner(address) === null || this.#pendingAddressChecks.has(address)) return;
    const unmanaged = { address: toIpv4(address), mac };
    this.#runner.run((nowMs) => this.#allocator.recordUnmanaged(unmanaged, nowMs));
  }

  get hasUnmanagedAddresses(): boolean {
    dependOn(this.#runner, 'input');
    return this.#allocator.unmanagedAddresses().length > 0;
  }

  /**
   * Probes all known unmanaged addresses again, and forgets those that no longer answer.
   * @param findAllOwners Returns the MAC addresses that answer ARP probes for an address.
   */
  async reprobeUnmanaged(findAllOwners: (address: Ip) => Promise<readonly Mac[]>): Promise<void> {
    for (const unmanaged of this.#allocator.unmanagedAddresses()) {
      const isThere = (await findAllOwners(formatIpv4(unmanaged.address))).includes(unmanaged.mac);
      this.#runner.run((nowMs) => {
        if (isThere) this.#allocator.recordUnmanaged(unmanaged, nowMs);
        else this.#allocator.forgetUnmanaged(unmanaged.address, nowMs);
      });
    }
  }

  /**
   * Sends an ARP probe for a newly allocated address. Returns false if a device answers, unless the
   * allocator ignores the answer because it has recorded too many of them.
   */
  async #probeWithArp(cidr: Cidr): Promise<boolean> {
    const address = toIpv4(cidr.address);
    const next = (count: number): readonly Ip[] =>
      this.#allocator.nextFree(address, count).map(formatIpv4);
    const mac = (await this.#deps.prober?.findOwner(cidr.address, next)) ?? null;
    if (mac === null) return true;
    return !this.#runner.run((nowMs) => this.#allocator.recordUnmanaged({ address, mac }, nowMs));
  }

  /**
   * Claims a specific address. Returns whether the address was newly allocated.
   * @param options.isUnused Whether to check a newly allocated address with an ARP probe. The claim
   *   is rolled back if any device answers, including the claiming workload.
   * @throws {RequestError} If the address is unavailable or the request is cancelled.
   */
  async claim(
    spec: AddressClaim,
    options: IpamRequestOptions & { readonly isUnused?: boolean } = {},
  ): Promise<boolean> {
    const request = { ...spec, cidr: this.#ipv6Mapping.requireIpv4Cidr(spec.cidr) };
    assertAssignableAddress(request.cidr);
    const { ident, cidr } = request;
    if (this.findOwner(cidr.address) === null) this.#assertNotRevoked();
    const claim = { ...request, cidr: toIpv4Cidr(cidr) };
    const probe = async (): Promise<boolean> => {
      if (options.isUnused === true) await this.#deps.prober?.expectUnused(cidr);
      return true;
    };
    return await this.#runner.runUnlessDiskFails(options.signal, async (signal) => {
      for (;;) {
        const answer = await this.#request((nowMs) => this.#allocator.claim(claim, nowMs), signal);
        const { result } = answer;
        assert(result.status === 'granted' && result.request === 'claim');
        const { fresh } = result;
        if (await this.#isDeliverable({ ident, cidr, fresh, answer, signal }, probe)) return fresh;
      }
    });
  }

  /** Records an address that was found in use on this host. */
  adopt(ident: string, cidr: Cidr): void {
    const found = { ident, cidr: toIpv4Cidr(cidr), watched: false };
    this.#runner.run((nowMs) => this.#allocator.adopt(found, nowMs));
  }

  /**
   * Resolves once the allocation range has been divided among peers.
   * @throws {RequestError} If the request is cancelled.
   */
  async prime(options: IpamRequestOptions = {}): Promise<boolean> {
    const hadRing = this.status().entries.length > 0;
    await this.#request((nowMs) => this.#allocator.prime(nowMs), options.signal);
    return !hadRing;
  }

  /**
   * Takes over a dead peer's ranges, and returns the number of addresses gained.
   * @throws {RequestError} `ipam-take-over-refused` if a safety check fails or a peer objects.
   */
  async takeOver(peer: string, options: PeerRemovalOptions): Promise<number> {
    const start = (nowMs: number): IpamRequestId => this.#allocator.takeOver(peer, options, nowMs);
    const { result } = await this.#request(start);
    assert(result.status === 'granted' && result.request === 'take-over');
    return result.addresses;
  }

  /**
   * Releases one address.
   * @throws {RequestError} `ipam-not-found` if the address is not allocated to the workload
   *   `ident`.
   */
  async free(ident: string, address: Ip): Promise<void> {
    const ipv4 = this.#ipv6Mapping.toIpv4(address) ?? address;
    this.#runner.run((nowMs) => this.#allocator.free(ident, toIpv4(ipv4), nowMs));
    await this.flush();
  }

  /**
   * Releases all addresses that are allocated to the workload `ident`.
   * @throws {RequestError} `ipam-not-found` if the workload has no addresses.
   */
  async freeAll(ident: string): Promise<void> {
    this.#runner.run((nowMs) => this.#allocator.freeAll(ident, nowMs));
    await this.flush();
  }

  /**
   * Releases all addresses of the workload `ident`. Unlike `freeAll`, it does not throw if the
   * workload has no addresses.
   */
  async release(ident: string): Promise<void> {
    try {
      await this.freeAll(ident);
    } catch (error) {
      if (errorCode(error) !== 'ipam-not-found') throw error;
    }
  }

  /**
   * Releases one address if it is still allocated to the workload `ident`. Pass the workload on
   * whose behalf the address is released. Passing the result of `findOwner` would defeat the check.
   */
  async freeIfOwnedBy(ident: string, address: Ip): Promise<void> {
    this.rollBack(ident, { address });
    await this.flush();
  }

  /** Rolls back a new allocation. Does nothing if the address no longer belongs to `ident`. */
  rollBack(ident: string, cidr: Pick<Cidr, 'address'>): void {
    const address = this.#ipv6Mapping.toIpv4(cidr.address);
    if (address === null) return;
    try {
      this.#runner.run((nowMs) => this.#allocator.free(ident, toIpv4(address), nowMs));
    } catch (error) {
      if (!(error instanceof RequestError)) throw error;
    }
  }

  /**
   * Returns the ID of the workload that the address is allocated to, or null if the address is not
   * allocated on this host.
   */
  findOwner(address: Ip): string | null {
    const ipv4 = this.#ipv6Mapping.toIpv4(address);
    return ipv4 && this.#allocator.findOwner(toIpv4(ipv4));
  }

  /** Returns the IPv4 addresses within the subnet that are allocated to the workload `ident`. */
  lookup(ident: string, subnet: Cidr | null): readonly Cidr[] {
    dependOn(this.#runner, 'allocations');
    const ipv4 = subnet && toIpv4Cidr(this.#ipv6Mapping.requireIpv4Cidr(subnet));
    return this.#allocator.lookup(ident, ipv4).map(fromNumericIpv4Cidr);
  }

  list(): readonly AllocatedAddresses[] {
    dependOn(this.#runner, 'allocations');
    return this.#allocator
      .list()
      .map((owned) => ({ ...owned, cidrs: owned.cidrs.map(fromNumericIpv4Cidr) }));
  }

  /** Cancels the pending requests of a workload that has exited. */
  cancelRequestsFor(ident: string): void {
    this.#runner.run((nowMs) => this.#allocator.cancelRequestsFor(ident, nowMs));
  }

  /**
   * Releases the addresses of a workload that has been removed permanently. This only applies if
   * the addresses were requested with the `watched` option.
   */
  handleWorkloadRemoved(ident: string): void {
    this.#runner.run((nowMs) => this.#allocator.handleWorkloadRemoved(ident, nowMs));
  }

  /**
   * Transfers all of this peer's address ranges to another peer, and resolves once the change is on
   * disk.
   */
  async leave(): Promise<void> {
    this.#runner.run((nowMs) => this.#allocator.leave(nowMs));
    await this.flush();
  }

  get rangeState(): RangeState {
    dependOn(this.#runner, 'input');
    return this.#allocator.rangeState;
  }

  /**
   * Applies the verdict of an outside authority, and resolves once its effect is on disk.
   * @param asOfMs The monotonic time before the authority was asked, for `not-taken-over`.
   */
  async handleVerdict(verdict: RangeVerdict, asOfMs = 0): Promise<void> {
    this.#runner.run((nowMs) => this.#allocator.handleVerdict(verdict, asOfMs, nowMs));
    await this.flush();
  }

  /** The ranges in `entries` and their owners are a fact. */
  status(): IpamStatus {
    dependOn(this.#runner, 'ring');
    return this.#allocator.status(this.#deps.clock.nowMs());
  }

  /** A fact that any input to the allocator may change. */
  localConflicts(): LocalConflictStatus {
    dependOn(this.#runner, 'input');
    return this.#allocator.localConflicts();
  }

  counters(): Readonly<Record<string, number>> {
    return this.#allocator.counters;
  }

  /** Returns the allocator's problems, including any disk write error. */
  listProblems(): readonly Problem[] {
    // After a revocation the local ring is obsolete, and advice that is based on it would mislead.
    const revocation = this.#deps.explainRevocation?.() ?? null;
    if (revocation !== null) return [...this.#runner.problems(), revocation];
    return [...this.#runner.problems(), ...this.#allocator.listProblems(this.#deps.clock.nowMs())];
  }

  /** Resolves when all changes so far are on disk. */
  flush(): Promise<void> {
    return this.#runner.flush();
  }

  async #request(
    start: (nowMs: number) => IpamRequestId,
    signal?: AbortSignal,
  ): Promise<IpamAnswer> {
    const answer = await this.#runner.request(start, signal);
    const { result } = answer;
    if (result.status !== 'failed') return answer;
    const advice = result.code === 'ipam-unreachable-owner' ? UNREACHABLE_OWNER_ADVICE : '';
    throw new RequestError(result.code, result.text + advice);
  }
}
