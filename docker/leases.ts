/**
 * The addresses that container engines have for their containers. An engine gives an address back
 * whenever a container stops, and asks for one when it starts again. The address stays reserved in
 * between, so that the container can get it again, for as long as the container exists.
 *
 *             reuse
 *          ┌────────┐
 *   add ─> used ─> released ─> drop      container removed, or the address is needed
 *            └────────────────> drop     given back before any container was seen with it
 */
import type { Clock } from '../core/clock.js';
import { type Cidr, cidrContains, type Ip } from '../core/ip.js';

/** Engines need at most this long from an address to the interface that has it. */
const SET_UP_MS = 60_000;

/** An interface as the engine names it. */
export interface Endpoint {
  readonly id: string;
  readonly network: string;
  /** Path of the container's network namespace, as the engine sees it; empty until it joins. */
  readonly sandbox: string;
  /** The container's route for multicast leads over this interface. */
  readonly hasMulticastRoute: boolean;
}

export interface LeasedContainer {
  /** Full id. */
  readonly id: string;
  readonly name: string;
  /** Socket of its engine. */
  readonly engine: string;
}

export interface Lease {
  readonly cidr: Cidr;
  readonly isReleased: boolean;
  /** null: none yet, or the address belongs to the network itself. */
  readonly endpoint: Endpoint | null;
  /** The container that has it, or had it last; null: not known. */
  readonly container: LeasedContainer | null;
  /** The engine's own allocator chose it, and will not tell when it is free. */
  readonly isForeign: boolean;
  /** When the engine last asked for it, as far as this run of the router knows. */
  readonly takenMs: number;
}

export class Leases {
  /** In the order of their last change. BOUNDED by the address range. */
  readonly #leases = new Map<Ip, Lease>();
  readonly #clock: Clock;
  readonly #onChange: () => void;

  constructor(stored: readonly Omit<Lease, 'takenMs'>[], clock: Clock, onChange: () => void) {
    for (const lease of stored) {
      this.#leases.set(lease.cidr.address, { ...lease, takenMs: Number.NEGATIVE_INFINITY });
    }
    this.#clock = clock;
    this.#onChange = onChange;
  }

  list(): readonly Lease[] {
    return [...this.#leases.values()];
  }

  at(address: Ip): Lease | null {
    return this.#leases.get(address) ?? null;
  }

  ofEndpoint(id: string): Lease | null {
    return this.list().find(({ endpoint }) => endpoint?.id === id) ?? null;
  }

  /** Addresses that are reserved for stopped containers, the longest released first. */
  released(range: Cidr): readonly Lease[] {
    return this.list().filter(
      ({ isReleased, cidr }) => isReleased && cidrContains(range, cidr.address),
    );
  }

  /** @returns whether the container may still be waiting for the interface with this address. */
  isNew(address: Ip): boolean {
    const lease = this.at(address);
    return lease !== null && this.#clock.nowMs() - lease.takenMs < SET_UP_MS;
  }

  /** A new address, or one that a container gets again. */
  use(cidr: Cidr, { isForeign } = { isForeign: false }): void {
    const container = this.at(cidr.address)?.container ?? null;
    const takenMs = this.#clock.nowMs();
    this.#set({ cidr, isReleased: false, endpoint: null, container, isForeign, takenMs });
  }

  /** @param change fields that have other values now. */
  update(address: Ip, change: Partial<Omit<Lease, 'cidr'>>): void {
    const lease = this.at(address);
    if (lease !== null) this.#set({ ...lease, ...change });
  }

  drop(address: Ip): void {
    if (this.#leases.delete(address)) this.#onChange();
  }

  #set(lease: Lease): void {
    this.#leases.delete(lease.cidr.address);
    this.#leases.set(lease.cidr.address, lease);
    this.#onChange();
  }
}
