/**
 * Addresses that somebody uses who did not get them from any allocator, found by asking the
 * network: set by hand, or forgotten by a peer. They are not handed out for a while, then the
 * network is asked again.
 */
import type { Ipv4 } from '../../core/ipv4.js';
import type { Mac } from '../../core/mac.js';
import type { AddressRange } from './range.js';

const AVOID_MS = 10 * 60_000;
/**
 * Whoever answers for everything must not keep addresses from being handed out: from here on
 * answers are not believed any more.
 */
export const MAX_STRANGERS = 256;

export interface Stranger {
  readonly address: Ipv4;
  readonly mac: Mac;
}

export class Strangers {
  /** BOUNDED by MAX_STRANGERS. */
  readonly #strangers = new Map<Ipv4, { readonly mac: Mac; readonly untilMs: number }>();
  #ranges: readonly AddressRange[] = [];

  get list(): readonly Stranger[] {
    return [...this.#strangers].map(([address, { mac }]) => ({ address, mac }));
  }

  /** Not to be handed out. */
  get ranges(): readonly AddressRange[] {
    return this.#ranges;
  }

  /** @returns false if there are too many to be true */
  note({ address, mac }: Stranger, nowMs: number): boolean {
    if (this.#strangers.size >= MAX_STRANGERS && !this.#strangers.has(address)) return false;
    this.#strangers.set(address, { mac, untilMs: nowMs + AVOID_MS });
    this.#update();
    return true;
  }

  /** It gets the address, and is none any more. */
  forget(address: Ipv4): void {
    if (this.#strangers.delete(address)) this.#update();
  }

  expire(nowMs: number): void {
    const before = this.#strangers.size;
    for (const [address, { untilMs }] of this.#strangers) {
      if (nowMs >= untilMs) this.#strangers.delete(address);
    }
    if (this.#strangers.size < before) this.#update();
  }

  #update(): void {
    this.#ranges = [...this.#strangers.keys()].map((start) => ({ start, end: start + 1 }));
  }
}
