/**
 * Simulates a bandwidth-limited link between one site and all other hosts. Excess traffic is
 * queued.
 */
import type { EventQueue } from './event-queue.ts';

/** Combined size of the Ethernet, IP and TCP headers. */
const OVERHEAD_BYTES = 66;

export class SlowLink {
  readonly #events: EventQueue;
  readonly #site: ReadonlySet<string>;
  readonly #bytesPerMs: number;
  /**
   * Time at which the link becomes idle in each direction. The key is true for outbound traffic.
   */
  readonly #freeAtMs = new Map<boolean, number>();

  /** Creates the link. `site` holds the IP addresses of the hosts behind it. */
  constructor(events: EventQueue, site: ReadonlySet<string>, bytesPerMs: number) {
    this.#events = events;
    this.#site = site;
    this.#bytesPerMs = bytesPerMs;
  }

  /** Returns the queueing and transmission delay, or 0 if the traffic does not cross the link. */
  passMs(from: string, to: string, bytes: number): number {
    const isOut = this.#site.has(from);
    if (isOut === this.#site.has(to)) return 0;
    const { nowMs } = this.#events;
    const freeAtMs = Math.max(this.#freeAtMs.get(isOut) ?? 0, nowMs);
    const endMs = freeAtMs + (bytes + OVERHEAD_BYTES) / this.#bytesPerMs;
    this.#freeAtMs.set(isOut, endMs);
    return endMs - nowMs;
  }
}
