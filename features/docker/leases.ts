/**
 * Tracks the addresses that are leased to Docker containers. An engine releases an address when a
 * container stops, and requests one when it starts again. In between, the address stays reserved so
 * that the container can get it back. The reservation of a Compose replica outlives its container
 * for a while, because Compose replaces a container in order to update it.
 *
 *             reuse
 *          ┌────────┐
 *   add ─> used ─> released ─> drop      container removed, expired, or the address is needed
 *            └────────────────> drop     released before its container was identified
 */

import type { Clock } from '../../lib/core/clock.ts';
import { createFactMap } from '../../lib/core/facts.ts';
import { hasPassed } from '../../lib/core/io/deadlines.ts';
import { type Cidr, cidrContains, formatCidr, type Ip, networkOf } from '../../lib/core/ip.ts';
import type { DockerEndpoint, LeaseOwnerContainer, StoredLease } from './state.ts';
import { isForIpv6 } from './state.ts';

/**
 * Maximum time that an engine is expected to take between requesting an address and configuring it
 * on an interface.
 */
const SET_UP_MS = 60_000;
/**
 * How long an address stays reserved after its container was removed or received another address.
 * It is short because other hosts cannot reclaim the address when a subnet is full.
 */
const RETENTION_MS = 60 * 60_000;
/** Maximum number of reservations that are waiting to expire. */
const MAX_EXPIRING = 256;

export interface DockerLease extends Omit<StoredLease, 'cidr' | 'ipv6'> {
  readonly cidr: Cidr;
  readonly ipv6?: Cidr | undefined;
  /** The allocated address that stands for `cidr`, if that is in an automatic subnet. */
  readonly allocatedAs?: Ip | undefined;
  /**
   * The time at which the engine last requested the address, or -Infinity if that was before this
   * process started.
   */
  readonly leasedAtMs: number;
}

/** Returns a key that is equal for a container and the containers that replace it. */
export const getOwnerKey = ({
  id,
  replica,
}: Pick<LeaseOwnerContainer, 'id' | 'replica'>): string =>
  replica?.number == null ? id : `${replica.project}/${replica.service}/${replica.number}`;

/** Returns the address under which the allocator knows a lease. */
export const getAllocatedAddress = (lease: Pick<DockerLease, 'cidr' | 'allocatedAs'>): Ip =>
  lease.allocatedAs ?? lease.cidr.address;

/** Returns the addresses that the engine has given to a lease's endpoint. */
export const listLeasedCidrs = ({ cidr, ipv6 }: DockerLease): Cidr[] =>
  ipv6 === undefined ? [cidr] : [cidr, ipv6];

export const formatLeasedCidrs = (lease: DockerLease): string[] =>
  listLeasedCidrs(lease).map(formatCidr);

/** Reports whether a lease's container has IPv6, and publishes ports for IPv6 clients. */
export const publishesOverIpv6 = ({ ipv6, endpoint }: DockerLease): boolean =>
  ipv6 !== undefined && (endpoint?.ports ?? []).some(isForIpv6);

/** Each lease is a fact, and so is their list. */
export class DockerLeases {
  /**
   * The leases, keyed by address and ordered from least to most recently changed. The size of the
   * map is limited by the size of the IP allocation range.
   */
  readonly #leases = createFactMap<Ip, DockerLease>();
  readonly #clock: Clock;
  readonly #markDirty: () => void;

  constructor(
    stored: readonly Omit<DockerLease, 'leasedAtMs'>[],
    clock: Clock,
    markDirty: () => void,
  ) {
    for (const lease of stored) {
      this.#leases.set(lease.cidr.address, { ...lease, leasedAtMs: Number.NEGATIVE_INFINITY });
    }
    this.#clock = clock;
    this.#markDirty = markDirty;
  }

  list(): readonly DockerLease[] {
    return [...this.#leases.values()];
  }

  listEndpoints(): DockerEndpoint[] {
    return this.list().flatMap(({ endpoint }) => endpoint ?? []);
  }

  findByAddress(address: Ip): DockerLease | null {
    return this.#leases.get(address) ?? null;
  }

  findByAllocatedAddress(address: Ip): DockerLease | null {
    return (
      this.list().find((lease) => [getAllocatedAddress(lease), lease.standIn].includes(address)) ??
      null
    );
  }

  findByEndpoint(id: string): DockerLease | null {
    return this.list().find(({ endpoint }) => endpoint?.id === id) ?? null;
  }

  listInRange(range: Cidr): readonly DockerLease[] {
    return this.list().filter(({ cidr }) => cidrContains(range, cidr.address));
  }

  /**
   * Returns the reservation in `range` that is least likely to be missed: the oldest that is
   * expiring, or else the oldest.
   */
  findReclaimable(range: Cidr): DockerLease | null {
    const reserved = this.listInRange(range).filter(({ isReleased }) => isReleased);
    return reserved.find(({ expiresAtMs }) => expiresAtMs !== undefined) ?? reserved[0] ?? null;
  }

  /** Lets a reservation expire, unless it is already expiring. */
  startExpiry(address: Ip): void {
    if (this.findByAddress(address)?.expiresAtMs !== undefined) return;
    this.update(address, { expiresAtMs: this.#clock.wallMs() + RETENTION_MS });
  }

  /** Returns the reservations whose owner has since received another address in the same subnet. */
  listSuperseded(): readonly DockerLease[] {
    const seen = new Set<string>();
    return this.list()
      .toReversed()
      .filter(({ cidr, container, isReleased, expiresAtMs }) => {
        if (container === null || expiresAtMs !== undefined) return false;
        const key = `${getOwnerKey(container)} ${formatCidr(networkOf(cidr))}`;
        const hasNewer = seen.has(key);
        seen.add(key);
        return isReleased && hasNewer;
      });
  }

  listExpired(): readonly DockerLease[] {
    const offsetMs = this.#clock.nowMs() - this.#clock.wallMs();
    const expiring = this.list().filter(({ expiresAtMs }) => expiresAtMs !== undefined);
    return expiring.filter(
      ({ expiresAtMs = 0 }, index) =>
        hasPassed(this.#clock, expiresAtMs + offsetMs) || index < expiring.length - MAX_EXPIRING,
    );
  }

  /** Reports whether the address was requested so recently that its interface may not exist yet. */
  isNew(address: Ip): boolean {
    const lease = this.findByAddress(address);
    return lease !== null && this.#clock.nowMs() - lease.leasedAtMs < SET_UP_MS;
  }

  /** Marks an address as in use, creating its lease if necessary. */
  use(
    cidr: Cidr,
    origin: Partial<Pick<DockerLease, 'isExternal' | 'isFixed' | 'allocatedAs' | 'standIn'>> = {},
  ): void {
    const container = this.findByAddress(cidr.address)?.container ?? null;
    const leasedAtMs = this.#clock.nowMs();
    this.#set({
      cidr,
      isReleased: false,
      endpoint: null,
      container,
      isExternal: false,
      isFixed: false,
      leasedAtMs,
      ...origin,
    });
  }

  /** Updates the given fields of a lease, if the lease exists. */
  update(address: Ip, change: Partial<Omit<DockerLease, 'cidr'>>): void {
    const lease = this.findByAddress(address);
    if (lease !== null) this.#set({ ...lease, ...change });
  }

  drop(address: Ip): void {
    if (this.#leases.delete(address)) this.#markDirty();
  }

  #set(lease: DockerLease): void {
    this.#leases.delete(lease.cidr.address);
    this.#leases.set(lease.cidr.address, lease);
    this.#markDirty();
  }
}
