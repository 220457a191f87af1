/**
 * Bounds what a workload can have this host send to others that have not asked for it: frames to
 * unknown addresses, which go to every neighbour, and multicast to hosts that get every group.
 * Broadcasts have a limit at the workload's port (host/firewall/anti-spoofing-rules.ts).
 */
import { TokenBucket } from '../../core/rate-limit.js';

/** Addresses share them by chance. */
const BUCKETS = 61;

/** To unknown addresses, per second and source. */
export const UNKNOWN_FRAMES = 10_000;

/** To hosts that have not asked for the group, per second and source. */
export const UNASKED_COPIES = 200_000;
/** More copies of a frame don't count: in a large mesh, too, 10,000 frames a second pass. */
export const COUNTED_COPIES = 20;

export class FloodLimit {
  readonly #perSecond: number;
  /** Made with the first such frame. BOUNDED by their number. */
  readonly #buckets: (TokenBucket | undefined)[] = [];

  /** @param perSecond for each source address; as many may come at once */
  constructor(perSecond: number) {
    this.#perSecond = perSecond;
  }

  allows(sourceMac: number, nowMs: number, count = 1): boolean {
    const at = sourceMac % BUCKETS;
    const options = { capacity: this.#perSecond, refillMs: 1000 / this.#perSecond };
    this.#buckets[at] ??= new TokenBucket(options, nowMs);
    return this.#buckets[at].tryTake(nowMs, count);
  }
}
