/**
 * Tracks unmanaged addresses: addresses that answer ARP probes although no allocator assigned them,
 * for example because they were configured manually. They are excluded from allocation until their
 * entry expires.
 */

import type { Mac } from '../../lib/core/mac.ts';
import type { Ipv4 } from '../../lib/core/numeric-ipv4.ts';
import type { UnmanagedAddressStatus } from '../allocator-types.ts';
import type { AddressRange } from './address-range.ts';

const AVOID_MS = 10 * 60_000;
/**
 * Maximum number of unmanaged addresses. Further reports are ignored, so that a device that answers
 * every ARP request cannot block allocation.
 */
export const MAX_UNMANAGED_ADDRESSES = 256;

export class UnmanagedAddresses {
  /**
   * The MAC address and expiry time for each unmanaged address. Holds at most
   * MAX_UNMANAGED_ADDRESSES entries.
   */
  readonly #entries = new Map<Ipv4, { readonly mac: Mac; readonly untilMs: number }>();
  #ranges: readonly AddressRange[] = [];

  get list(): readonly UnmanagedAddressStatus[] {
    return [...this.#entries].map(([address, { mac }]) => ({ address, mac }));
  }

  /** The unmanaged addresses as ranges, which must not be allocated from. */
  get ranges(): readonly AddressRange[] {
    return this.#ranges;
  }

  /** Records an unmanaged address. Returns false if the table is full. */
  record({ address, mac }: UnmanagedAddressStatus, nowMs: number): boolean {
    if (this.#entries.size >= MAX_UNMANAGED_ADDRESSES && !this.#entries.has(address)) return false;
    this.#entries.set(address, { mac, untilMs: nowMs + AVOID_MS });
    this.#rebuildRanges();
    return true;
  }

  /** Removes an address that has been claimed or no longer answers probes. */
  forget(address: Ipv4): void {
    if (this.#entries.delete(address)) this.#rebuildRanges();
  }

  expire(nowMs: number): void {
    const before = this.#entries.size;
    for (const [address, { untilMs }] of this.#entries) {
      if (nowMs >= untilMs) this.#entries.delete(address);
    }
    if (this.#entries.size < before) this.#rebuildRanges();
  }

  #rebuildRanges(): void {
    this.#ranges = [...this.#entries.keys()].map((start) => ({ start, end: start + 1 }));
  }
}
