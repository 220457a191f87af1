/**
 * Tracks one MTU search (a sweep). The search sends probes in rounds, and each round contains
 * several sizes, largest first. Acknowledgements arrive in order, so an acknowledgement for one
 * size means that the larger probes in that round were lost. Further rounds show whether those
 * probes were too large or were lost by chance.
 */
import { LOST_PROBE_THRESHOLD } from './path-mtu-probe-plan.js';

export class PathMtuSearch {
  /** The overlay MTUs being probed, in descending order. */
  #sizes: readonly number[] = [];
  /** The probe sizes used in the previous MTU search. */
  #earlier: readonly number[] = [];
  #limit = 0;
  #best = 0;
  #lostBefore = 0;
  /** Number of acknowledgements received for each probe size. */
  readonly #answers = new Map<number, number>();

  /** The largest acknowledged size, or 0 if there is none. */
  get best(): number {
    return this.#best;
  }

  /** Whether the largest probe size in this MTU search has been acknowledged. */
  get isComplete(): boolean {
    return this.#best !== 0 && this.#best === this.#sizes[0];
  }

  /**
   * Whether the search has a reliable result. The result is reliable once enough probes larger
   * than `best` have been lost to make random packet loss an unlikely cause.
   */
  get isCertain(): boolean {
    const rounds = this.#answers.get(this.#best) ?? 0;
    const lost = this.#lostBefore + rounds * this.#sizes.indexOf(this.#best);
    return rounds >= 2 && lost >= LOST_PROBE_THRESHOLD;
  }

  /** The smallest probe size that is assumed to exceed the path MTU. */
  get bad(): number {
    return this.#sizes[this.#sizes.indexOf(this.#best) - 1] ?? this.#limit;
  }

  /**
   * Starts a sweep of `sizes`, which must be in descending order.
   * @param limit A size that is known not to fit, larger than all of `sizes`.
   * @param lostBefore Number of probes of the first size that have already been lost.
   */
  begin(sizes: readonly number[], limit: number, lostBefore: number): void {
    this.#earlier = this.#sizes;
    this.#sizes = sizes;
    this.#limit = limit;
    this.#best = 0;
    this.#lostBefore = lostBefore;
    this.#answers.clear();
  }

  /**
   * Returns the sizes of the next batch of MTU probes, in descending order. The batch includes the
   * largest size acknowledged so far, to confirm that the path is still up, but no smaller sizes.
   */
  beginRound(): readonly number[] {
    return this.#sizes.filter((mtu) => mtu >= this.#best);
  }

  has(mtu: number): boolean {
    return this.#sizes.includes(mtu);
  }

  /**
   * Returns true if the previous MTU search probed this size. A late acknowledgement for the size
   * may then still arrive.
   */
  hadBefore(mtu: number): boolean {
    return this.#earlier.includes(mtu);
  }

  /**
   * Records a probe acknowledgement. Returns true if it is for the largest acknowledged size so
   * far. Sizes that were not probed are ignored.
   */
  answer(mtu: number): boolean {
    if (mtu < this.#best || !this.has(mtu)) return false;
    this.#best = mtu;
    this.#answers.set(mtu, (this.#answers.get(mtu) ?? 0) + 1);
    return true;
  }
}
