/** Detects when an address passes from one pod to another, on any node. */
import { LRUCache } from 'lru-cache';
import type { Ip } from '../../../lib/core/ip.js';
import type { PortOwnership } from './compiler/remote-pod-ports.js';

/**
 * How long a released address stays unusable for another pod, so that every node has removed it
 * from the former pod's sets. IPAM avoids such addresses unless they are requested or the last ones.
 */
const HOLD_DOWN_MS = 5000;
/** How long a former owner's idle conntrack entries can last (`nf_conntrack_generic_timeout`). */
const MEMORY_MS = 600_000;
const MAX_RELEASED_ADDRESSES = 16_384;

/** Returns the pod that owns each address. */
export const ownersOf = (ports: readonly PortOwnership[]): ReadonlyMap<Ip, string> =>
  new Map(ports.flatMap(({ pod, addresses }) => addresses.map((address) => [address, pod])));

export class AddressReuseTracker {
  readonly #released = new LRUCache<Ip, { readonly pod: string; readonly atMs: number }>({
    max: MAX_RELEASED_ADDRESSES,
  });

  /** Records a change of one node's ports, and returns the addresses that have changed owner. */
  update(
    before: readonly PortOwnership[],
    after: readonly PortOwnership[],
    nowMs: number,
  ): ReadonlySet<Ip> {
    const oldOwners = ownersOf(before);
    const newOwners = ownersOf(after);
    for (const [address, pod] of oldOwners) {
      if (newOwners.get(address) !== pod) this.release(address, pod, nowMs);
    }
    const reused = [...newOwners].filter(
      ([address, pod]) =>
        oldOwners.get(address) !== pod && this.#msSinceOtherOwner(address, pod, nowMs) < MEMORY_MS,
    );
    return new Set(reused.map(([address]) => address));
  }

  release(address: Ip, pod: string, nowMs: number): void {
    this.#released.set(address, { pod, atMs: nowMs });
  }

  /** Reports whether other nodes may still take one of the port's addresses for another pod's. */
  isHeldDown({ pod, addresses }: PortOwnership, nowMs: number): boolean {
    return addresses.some((address) => this.#msSinceOtherOwner(address, pod, nowMs) < HOLD_DOWN_MS);
  }

  #msSinceOtherOwner(address: Ip, pod: string, nowMs: number): number {
    const released = this.#released.get(address);
    return released === undefined || released.pod === pod ? Infinity : nowMs - released.atMs;
  }
}
