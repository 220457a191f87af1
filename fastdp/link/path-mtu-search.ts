/**
 * Tracks one MTU search (a sweep). The search sends probes in rounds, and each round contains
 * several sizes, largest first. Acknowledgements arrive in order, so an acknowledgement for one
 * size means that the larger probes in that round were lost. Further rounds show whether those
 * probes were too large or were lost by chance.
 */
import { LOST_PROBE_THRESHOLD } from './path-mtu-probe-plan.js';

export class PathMtuSearch {
  /** The overlay MTUs being probed, in descending order. */
  #probeSizes: readonly number[] = [];
  /** The probe sizes used in the previous MTU search. */
  #previousProbeSizes: readonly number[] = [];
  #knownTooBigMtu = 0;
  #largestAckedMtu = 0;
  #probesLostBefore = 0;
  /** Number of acknowledgements received for each probe size. */
  readonly #ackCountBySize = new Map<number, number>();

  /** The largest acknowledged size, or 0 if there is none. */
  get largestAckedMtu(): number {
    return this.#largestAckedMtu;
  }

  /** Whether the largest probe size in this MTU search has been acknowledged. */
  get isComplete(): boolean {
    return this.#largestAckedMtu !== 0 && this.#largestAckedMtu === this.#probeSizes[0];
  }

  /**
   * Whether the search has a reliable result. The result is reliable once enough probes larger
   * than `largestAckedMtu` have been lost to make random packet loss an unlikely cause.
   */
  get isCertain(): boolean {
    const rounds = this.#ackCountBySize.get(this.#largestAckedMtu) ?? 0;
    const lost = this.#probesLostBefore + rounds * this.#probeSizes.indexOf(this.#largestAckedMtu);
    return rounds >= 2 && lost >= LOST_PROBE_THRESHOLD;
  }

  /** The smallest probe size that is assumed to exceed the path MTU. */
  get smallestTooBigMtu(): number {
    return (
      this.#probeSizes[this.#probeSizes.indexOf(this.#largestAckedMtu) - 1] ?? this.#knownTooBigMtu
    );
  }

  /**
   * Starts a sweep of `sizes`, which must be in descending order.
   * @param limit A size that is known not to fit, larger than all of `sizes`.
   * @param lostBefore Number of probes of the first size that have already been lost.
   */
  begin(sizes: readonly number[], limit: number, lostBefore: number): void {
    this.#previousProbeSizes = this.#probeSizes;
    this.#probeSizes = sizes;
    this.#knownTooBigMtu = limit;
    this.#largestAckedMtu = 0;
    this.#probesLostBefore = lostBefore;
    this.#ackCountBySize.clear();
  }

  /**
   * Returns the sizes of the next batch of MTU probes, in descending order. The batch includes the
   * largest size acknowledged so far, to confirm that the path is still up, but no smaller sizes.
   */
  beginRound(): readonly number[] {
    return this.#probeSizes.filter((mtu) => mtu >= this.#largestAckedMtu);
  }

  isProbingSize(mtu: number): boolean {
    return this.#probeSizes.includes(mtu);
  }

  /**
   * Returns true if the previous MTU search probed this size. A late acknowledgement for the size
   * may then still arrive.
   */
  wasProbedPreviously(mtu: number): boolean {
    return this.#previousProbeSizes.includes(mtu);
  }

  /**
   * Records a probe acknowledgement. Returns true if it is for the largest acknowledged size so
   * far. Sizes that were not probed are ignored.
   */
  recordAck(mtu: number): boolean {
    if (mtu < this.#largestAckedMtu || !this.isProbingSize(mtu)) return false;
    this.#largestAckedMtu = mtu;
    this.#ackCountBySize.set(mtu, (this.#ackCountBySize.get(mtu) ?? 0) + 1);
    return true;
  }
}
