/**
 * Tracks one MTU search (a sweep). The search sends probes in rounds, and each round contains
 * several sizes. If only the smaller sizes are acknowledged, further rounds show whether the other
 * probes were too large or were lost by chance.
 *
 * A full queue or a policer also drops large probes and admits small ones, but it limits their
 * total size. A search that would lower the MTU therefore follows the smallest lost probe with
 * several "filler" probes. If those deliver as many bytes, there was room for the lost probe.
 */
import { LOST_PROBE_THRESHOLD } from './path-mtu-probe-plan.ts';

/** Upper limit for the fillers that must arrive per round, which bounds the size of a round. */
const MAX_REQUIRED_FILLERS = 5;

export class PathMtuSearch {
  /** The overlay MTUs being probed, in descending order. */
  #probeSizes: readonly number[] = [];
  /** The probe sizes used in the previous MTU search. */
  #previousProbeSizes: readonly number[] = [];
  #knownTooBigMtu = 0;
  #largestAckedMtu = 0;
  #probesLostBefore = 0;
  #mayLowerMtu = false;
  #confirmationRounds = 0;
  #fillerAckCount = 0;
  /** Number of acknowledgements received for the largest acknowledged size. */
  #ackCount = 0;

  /** The largest acknowledged size, or 0 if there is none. */
  get largestAckedMtu(): number {
    return this.#largestAckedMtu;
  }

  /** Number of rounds sent since `largestAckedMtu` last changed. */
  get confirmationRounds(): number {
    return this.#confirmationRounds;
  }

  /** Whether the largest probe size in this MTU search has been acknowledged. */
  get isComplete(): boolean {
    return this.#largestAckedMtu !== 0 && this.#largestAckedMtu === this.#probeSizes[0];
  }

  /**
   * Whether the search has a reliable result. The result is reliable once enough probes larger
   * than `largestAckedMtu` have been lost to make random packet loss an unlikely cause, and
   * congestion has been ruled out.
   */
  get isCertain(): boolean {
    const rounds = this.#ackCount;
    const lost = this.#probesLostBefore + rounds * this.#probeSizes.indexOf(this.#largestAckedMtu);
    return rounds >= 2 && lost >= LOST_PROBE_THRESHOLD && !this.mayBeCongested;
  }

  /** Whether the result would lower the MTU although a full queue could explain the lost probes. */
  get mayBeCongested(): boolean {
    return this.#fillerAckCount < Math.max(1, this.#confirmationRounds) * this.#requiredFillers;
  }

  /** The average number of fillers that must arrive per round, or 0 if none are needed. */
  get #requiredFillers(): number {
    if (!this.#mayLowerMtu || this.#largestAckedMtu === 0 || this.isComplete) return 0;
    return Math.min(this.smallestTooBigMtu / this.#fillerSize, MAX_REQUIRED_FILLERS);
  }

  /** Fillers need a size of their own, because an acknowledgement contains only the size. */
  get #fillerSize(): number {
    return this.#largestAckedMtu - 1;
  }

  /** The smallest probe size that is assumed to exceed the path MTU. */
  get smallestTooBigMtu(): number {
    return (
      this.#probeSizes[this.#probeSizes.indexOf(this.#largestAckedMtu) - 1] ?? this.#knownTooBigMtu
    );
  }

  /**
   * Starts a sweep of `sizes`, which descend from the current MTU.
   * @param lostBefore Number of probes of the first size that have already been lost.
   */
  beginDownward(sizes: readonly number[], lostBefore: number): void {
    this.#reset(sizes, (sizes[0] as number) + 1, lostBefore);
    this.#mayLowerMtu = true;
  }

  /**
   * Starts a sweep of `sizes`, which descend to the current MTU.
   * @param limit A size that is known not to fit, larger than all of `sizes`.
   */
  beginUpward(sizes: readonly number[], limit: number): void {
    this.#reset(sizes, limit, 0);
    this.#mayLowerMtu = false;
  }

  #reset(sizes: readonly number[], limit: number, lostBefore: number): void {
    this.#previousProbeSizes = this.#probeSizes;
    this.#probeSizes = sizes;
    this.#knownTooBigMtu = limit;
    this.#probesLostBefore = lostBefore;
    this.#setLargestAckedMtu(0);
  }

  #setLargestAckedMtu(mtu: number): void {
    this.#largestAckedMtu = mtu;
    this.#ackCount = 0;
    this.#confirmationRounds = 0;
    this.#fillerAckCount = 0;
  }

  /**
   * Returns the sizes of the next batch of MTU probes. The batch includes the largest size
   * acknowledged so far, to confirm that the path is still up.
   */
  beginRound(): readonly number[] {
    this.#confirmationRounds += 1;
    if (this.#requiredFillers === 0)
      return this.#probeSizes.filter((mtu) => mtu >= this.#largestAckedMtu);
    // Send twice the required number of fillers, to allow for random loss. Send the largest probes
    // last, so that they cannot fill a short queue ahead of the fillers.
    const fillers = Array<number>(Math.ceil(2 * this.#requiredFillers)).fill(this.#fillerSize);
    const larger = this.#probeSizes.filter((mtu) => mtu > this.smallestTooBigMtu).reverse();
    return [this.smallestTooBigMtu, this.#largestAckedMtu, ...fillers, ...larger];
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
    if (mtu === this.#fillerSize) this.#fillerAckCount += 1;
    if (mtu < this.#largestAckedMtu || !this.isProbingSize(mtu)) return false;
    if (mtu > this.#largestAckedMtu) this.#setLargestAckedMtu(mtu);
    this.#ackCount += 1;
    return true;
  }
}
