/**
 * Path MTU discovery: finds the largest overlay packet that reaches a neighbour unfragmented, and
 * detects changes. This is a sans-IO state machine. `pollProbeSize` returns the probes to send, and
 * the inputs are EMSGSIZE errors from the kernel and "PMTU verified" messages from the neighbour.
 * Source: spec/weave-net-2/wire-protocol.md 10.7, notes C9, C10.
 *
 *   idle ──start──▶ probe ──EMSGSIZE──▶ verify ──answered──▶ verified
 *                     │ no answer       │   ▲                 │
 *                     ▼                 │   └─ every 1 s of ──┘
 *                   sweep ◀──no answer──┘      traffic
 *                     └──▶ narrower sweeps ──▶ verified
 *
 * - probe: sends one frame that is too large for almost any link, so that the kernel reports its
 *   path MTU. This repeats every five minutes in case the MTU has increased.
 * - verify: probes the current MTU while large datagrams are flowing. This detects an MTU black
 *   hole, where the network drops large datagrams without sending an ICMP error.
 * - sweep: probes many sizes at a time. The largest acknowledged size is adopted once it is clear
 *   that the larger probes were not lost by chance or to congestion. Further sweeps then search
 *   between that size and the next larger one.
 *
 * If no probe is acknowledged, the MTU is left unchanged, because the path is down or slow.
 * Timeouts scale with the measured acknowledgement delay.
 */
import type { Family } from '../../lib/core/ip.ts';
import { ETHERNET_HEADER_BYTES, MAX_DATAGRAM_BYTES } from '../../lib/core/limits.ts';
import { OUTER_HEADER_BYTES } from '../packet/datagram-layout.ts';
import {
  COMMON_UNDERLAY_MTU,
  FIRST_MTU_INCREASE_PROBE_DELAY_MS,
  LATE_MTU_PROBE_ACK_WINDOW_MS,
  listCommonMtusBetween,
  listProbeSizesBetween,
  MAX_MTU_PROBE_ACK_DELAY_MS,
  MAX_MTU_SEARCH_ROUNDS,
  MIN_IPV4_MTU,
  MIN_IPV6_UNDERLAY_MTU,
  MTU_INCREASE_PROBE_INTERVAL_MS,
  MTU_PROBE_TIMEOUT_MS,
  MTU_SEARCH_REORDER_WAIT_MS,
  MTU_SEARCH_RETRY_DELAY_MS,
  MTU_SEARCH_TIMEOUTS_MS,
  MTU_VERIFY_INTERVAL_MS,
  MTU_VERIFY_TIMEOUTS_MS,
  OVERSIZED_PROBE_MTU,
  UNKNOWN_MTU,
} from './path-mtu-probe-plan.ts';
import { PathMtuSearch } from './path-mtu-search.ts';

export type PmtuState = 'idle' | 'probe' | 'verified' | 'verify' | 'sweep';

export interface PathMtuDiscoveryOptions {
  /** Address family of the underlay. */
  readonly family: Family;
  /** Encapsulation overhead per packet. See `tunnelOverheadBytes`. */
  readonly overheadBytes: number;
}

export class PathMtuDiscovery {
  #overheadBytes = 0;
  #outerHeaderBytes = 0;
  #minMtu = 0;
  #state: PmtuState = 'idle';
  #mtu = UNKNOWN_MTU;
  #maxPayloadBytes = MAX_DATAGRAM_BYTES;
  #isMtuKnown = false;
  /** The MTU last returned by `pollMtuChange`. */
  #reportedMtu = 0;
  /**
   * Number of probe attempts since the last state change. A batch of several probe sizes counts as
   * one attempt.
   */
  #probeAttempts = 0;
  /** The time at which the current state was entered. */
  #stateEnteredMs = 0;
  /**
   * Estimated time between sending an MTU probe and receiving its acknowledgement over the TCP
   * connection. Probe timeouts grow with this estimate.
   */
  #ackDelayMs = 0;
  #deadlineMs: number | null = null;
  #raiseAtMs = 0;
  #hasLargeTraffic = false;
  readonly #search = new PathMtuSearch();
  /** Sizes of the MTU probes that are waiting to be sent. Each new batch replaces the list. */
  #queuedProbeSizes: number[] = [];

  constructor(options: PathMtuDiscoveryOptions) {
    this.#setSizes(options);
  }

  get state(): PmtuState {
    return this.#state;
  }

  /** The largest overlay IP packet that can be sent with the DF bit. */
  get mtu(): number {
    return this.#mtu;
  }

  /** The largest UDP payload that can be sent with the DF bit. */
  get maxPayloadBytes(): number {
    return this.#maxPayloadBytes;
  }

  /** Whether the MTU has been discovered, as opposed to being the initial assumption. */
  get isMtuKnown(): boolean {
    return this.#isMtuKnown;
  }

  /**
   * Starts path MTU discovery. Call this when the link comes up. Does nothing if an EMSGSIZE error
   * has already started discovery.
   */
  start(nowMs: number): void {
    if (this.#state === 'idle') this.#beginProbe(nowMs);
  }

  /** Records that a large datagram was sent, which triggers periodic verification of the MTU. */
  noteLargeTraffic(): void {
    this.#hasLargeTraffic = true;
  }

  /** Skips the rounds that an idle link has missed, so that it verifies along with the others. */
  skipRoundsUntil(atMs: number): void {
    if (this.#state !== 'verified' || this.#deadlineMs === null || this.#deadlineMs > atMs) return;
    this.#deadlineMs = nextRoundMs(atMs);
  }

  /** Verifies the MTU again because the path to the neighbour may have changed. */
  handlePathChange(nowMs: number): void {
    if (this.#isMtuKnown) this.#beginVerify(nowMs);
  }

  /** Adjusts the MTU after the link has switched to another address family. */
  setFamily(family: Family, overheadBytes: number, nowMs: number): void {
    const mtu = this.#mtu + this.#overheadBytes - overheadBytes;
    this.#setSizes({ family, overheadBytes });
    if (!this.#isMtuKnown) return;
    this.#setMtu(Math.max(this.#minMtu, Math.min(mtu, UNKNOWN_MTU)));
    this.handlePathChange(nowMs);
  }

  #setSizes({ family, overheadBytes }: PathMtuDiscoveryOptions): void {
    this.#overheadBytes = overheadBytes;
    this.#outerHeaderBytes = OUTER_HEADER_BYTES[family];
    this.#minMtu = family === 4 ? MIN_IPV4_MTU : MIN_IPV6_UNDERLAY_MTU - overheadBytes;
  }

  /** Verifies the MTU because another component suspects that large packets are being lost. */
  probeNow(nowMs: number): void {
    if (this.#state === 'verified') this.#beginVerify(nowMs);
  }

  /**
   * Handles EMSGSIZE from sending a datagram with the DF bit.
   * @param pathMtuBytes The kernel's path MTU, or 0 if it is unavailable.
   */
  handleTooBig(pathMtuBytes: number, nowMs: number): void {
    const reported = pathMtuBytes > 0 ? pathMtuBytes : COMMON_UNDERLAY_MTU;
    const mtu = Math.max(this.#minMtu, Math.min(UNKNOWN_MTU, reported - this.#overheadBytes));
    // Act on the error only if it lowers the MTU or is the expected result of the oversized probe.
    // EMSGSIZE errors come in bursts, and the repeats carry no new information.
    if (mtu < this.#mtu) {
      // The kernel's path MTU is usually right, so apply it immediately and verify it afterwards.
      // The decrease may be temporary, so try to raise the MTU again soon.
      this.#setMtu(mtu);
      this.#raiseAtMs = Math.min(this.#raiseAtMs, nowMs + FIRST_MTU_INCREASE_PROBE_DELAY_MS);
      this.#beginVerify(nowMs);
    } else if (this.#state === 'probe') {
      if (mtu > this.#mtu) this.#beginRaise(mtu, nowMs);
      else if (this.#isMtuKnown) this.#settle(this.#mtu, nowMs);
      else this.#beginVerify(nowMs);
    }
  }

  /**
   * Handles a "PMTU verified" message. Acknowledgements for sizes that were not probed are ignored.
   */
  handleProbeAck(mtu: number, nowMs: number): void {
    const isInUse = mtu === Math.min(this.#mtu, OVERSIZED_PROBE_MTU);
    switch (this.#state) {
      case 'probe':
        if (mtu === OVERSIZED_PROBE_MTU) this.#settle(UNKNOWN_MTU, nowMs);
        return;
      case 'verify':
        if (!isInUse) return;
        this.#recordAckDelay(nowMs);
        this.#settle(this.#mtu, nowMs);
        return;
      case 'sweep':
        if (this.#search.largestAckedMtu === 0 && this.#search.isProbingSize(mtu))
          this.#recordAckDelay(nowMs);
        if (!this.#search.recordAck(mtu)) {
          if (!this.#search.isProbingSize(mtu)) this.#handleLateAck(mtu, nowMs);
          return;
        }
        if (this.#search.isComplete) this.#endSearch(nowMs);
        else this.#deadlineMs = nowMs + MTU_SEARCH_REORDER_WAIT_MS;
        return;
      case 'verified':
        if (nowMs > this.#stateEnteredMs + LATE_MTU_PROBE_ACK_WINDOW_MS) return;
        if (this.#search.isProbingSize(mtu)) this.#recordAckDelay(nowMs);
        if (isInUse) this.#settle(this.#mtu, nowMs);
        else this.#handleLateAck(mtu, nowMs);
        return;
      case 'idle':
    }
  }

  /** The result can become earlier with `noteLargeTraffic`, so read it again after traffic. */
  nextTimeoutMs(): number {
    if (this.#deadlineMs === null) return Infinity;
    // An idle link has nothing to verify, so it need not wake the thread before its next probe.
    const isIdle = this.#state === 'verified' && this.#isMtuKnown && !this.#hasLargeTraffic;
    return isIdle ? Math.max(this.#deadlineMs, nextRoundMs(this.#raiseAtMs - 1)) : this.#deadlineMs;
  }

  handleTimeout(nowMs: number): void {
    if (this.#deadlineMs === null || nowMs < this.#deadlineMs) return;
    switch (this.#state) {
      case 'idle':
        return;
      case 'probe':
        // The oversized probe timed out without an EMSGSIZE error, so the network dropped it
        // silently. If the MTU has already been discovered, keep it. Otherwise start an MTU search.
        if (this.#isMtuKnown) this.#settle(this.#mtu, nowMs);
        else this.#beginSearch(0, nowMs);
        return;
      case 'verified':
        this.#handleTick(nowMs);
        return;
      case 'verify':
        if (this.#probeAttempts < MTU_VERIFY_TIMEOUTS_MS.length) this.#sendVerifyProbe(nowMs);
        else this.#beginSearch(this.#probeAttempts, nowMs);
        return;
      case 'sweep': {
        const { largestAckedMtu, isCertain, confirmationRounds } = this.#search;
        const limit = largestAckedMtu === 0 ? MTU_SEARCH_TIMEOUTS_MS.length : MAX_MTU_SEARCH_ROUNDS;
        if (isCertain || confirmationRounds >= limit) this.#endSearch(nowMs);
        else this.#sendRound(nowMs);
      }
    }
  }

  /** Returns the length of the next probe frame to send with the DF bit, or 0 if there is none. */
  pollProbeSize(): number {
    return this.#queuedProbeSizes.shift() ?? 0;
  }

  /** Returns the MTU if it was discovered or changed since the last call, or 0 otherwise. */
  pollMtuChange(): number {
    if (!this.#isMtuKnown || this.#mtu === this.#reportedMtu) return 0;
    this.#reportedMtu = this.#mtu;
    return this.#mtu;
  }

  /** Raises the MTU if a late acknowledgement shows that a larger size fits. */
  #handleLateAck(mtu: number, nowMs: number): void {
    const wasTested = this.#search.isProbingSize(mtu) || this.#search.wasProbedPreviously(mtu);
    if (this.#isMtuKnown && mtu > this.#mtu && wasTested) this.#settle(mtu, nowMs);
  }

  #handleTick(nowMs: number): void {
    if (!this.#isMtuKnown || nowMs >= this.#raiseAtMs) this.#beginProbe(nowMs);
    else if (this.#hasLargeTraffic) this.#beginVerify(nowMs);
    else this.#deadlineMs = nextRoundMs(nowMs);
  }

  #beginProbe(nowMs: number): void {
    this.#enterState('probe', nowMs);
    this.#queueProbes([OVERSIZED_PROBE_MTU], MTU_PROBE_TIMEOUT_MS, nowMs);
  }

  #beginVerify(nowMs: number): void {
    this.#enterState('verify', nowMs);
    this.#hasLargeTraffic = false;
    this.#sendVerifyProbe(nowMs);
  }

  #sendVerifyProbe(nowMs: number): void {
    this.#queueProbes(
      [Math.min(this.#mtu, OVERSIZED_PROBE_MTU)],
      MTU_VERIFY_TIMEOUTS_MS[this.#probeAttempts] as number,
      nowMs,
    );
  }

  /**
   * Starts searching downwards from the current MTU. `lost` is the number of probes of that size
   * that were already lost.
   */
  #beginSearch(lost: number, nowMs: number): void {
    const top = Math.min(this.#mtu, OVERSIZED_PROBE_MTU);
    const smaller = listCommonMtusBetween(this.#minMtu, top, this.#overheadBytes);
    const sizes = top === this.#minMtu ? [top] : [top, ...smaller, this.#minMtu];
    this.#search.beginDownward(sizes, lost);
    this.#enterState('sweep', nowMs);
    this.#sendRound(nowMs);
  }

  /**
   * Starts searching for a larger MTU after the kernel has reported an increase in the path MTU.
   */
  #beginRaise(mtu: number, nowMs: number): void {
    const between = listCommonMtusBetween(this.#mtu, mtu, this.#overheadBytes);
    this.#search.beginUpward([mtu, ...between, this.#mtu], mtu + 1);
    this.#enterState('sweep', nowMs);
    this.#sendRound(nowMs);
  }

  #sendRound(nowMs: number): void {
    const waitMs =
      this.#search.largestAckedMtu === 0
        ? (MTU_SEARCH_TIMEOUTS_MS[this.#probeAttempts] as number)
        : MTU_SEARCH_REORDER_WAIT_MS;
    this.#queueProbes(this.#search.beginRound(), waitMs, nowMs);
  }

  #endSearch(nowMs: number): void {
    const { largestAckedMtu, smallestTooBigMtu } = this.#search;
    if (largestAckedMtu === 0 && !this.#search.isProbingSize(this.#minMtu)) {
      this.#beginVerify(nowMs);
      return;
    }
    if (largestAckedMtu === 0 || this.#search.mayBeCongested) {
      // Small probes were lost too, so the losses say nothing about the MTU. The heartbeat timeout
      // will detect a dead link.
      this.#state = 'verified';
      this.#hasLargeTraffic = true;
      this.#deadlineMs = nowMs + MTU_SEARCH_RETRY_DELAY_MS;
      return;
    }
    if (this.#isMtuKnown && largestAckedMtu < this.#mtu)
      this.#raiseAtMs = nowMs + FIRST_MTU_INCREASE_PROBE_DELAY_MS;
    const between = listProbeSizesBetween(largestAckedMtu, smallestTooBigMtu);
    if (between.length === 0) {
      this.#settle(largestAckedMtu === OVERSIZED_PROBE_MTU ? UNKNOWN_MTU : largestAckedMtu, nowMs);
      return;
    }
    this.#setMtu(largestAckedMtu);
    this.#isMtuKnown = true;
    this.#search.beginUpward([...between, largestAckedMtu], smallestTooBigMtu);
    this.#enterState('sweep', nowMs);
    this.#sendRound(nowMs);
  }

  #settle(mtu: number, nowMs: number): void {
    const keepRaise = this.#isMtuKnown && (this.#state === 'verify' || nowMs < this.#raiseAtMs);
    this.#state = 'verified';
    this.#setMtu(mtu);
    this.#isMtuKnown = true;
    this.#queuedProbeSizes = [];
    if (!keepRaise) this.#raiseAtMs = nowMs + MTU_INCREASE_PROBE_INTERVAL_MS;
    this.#deadlineMs = nextRoundMs(nowMs);
  }

  #enterState(state: PmtuState, nowMs: number): void {
    this.#state = state;
    this.#probeAttempts = 0;
    this.#stateEnteredMs = nowMs;
  }

  #queueProbes(mtus: readonly number[], waitMs: number, nowMs: number): void {
    this.#queuedProbeSizes = mtus.map((mtu) => mtu + ETHERNET_HEADER_BYTES);
    this.#deadlineMs = nowMs + waitMs + 2 * this.#ackDelayMs;
    this.#probeAttempts += 1;
  }

  /**
   * Updates the estimate of how long a probe takes to be acknowledged. The time is measured from
   * the first attempt, so a lost probe inflates the estimate temporarily.
   */
  #recordAckDelay(nowMs: number): void {
    const answerMs = Math.min(nowMs - this.#stateEnteredMs, MAX_MTU_PROBE_ACK_DELAY_MS);
    this.#ackDelayMs = Math.max(answerMs, this.#ackDelayMs / 2);
  }

  #setMtu(mtu: number): void {
    this.#mtu = mtu;
    this.#maxPayloadBytes = Math.min(
      MAX_DATAGRAM_BYTES,
      mtu + this.#overheadBytes - this.#outerHeaderBytes,
    );
  }
}

/**
 * Returns the next multiple of MTU_VERIFY_INTERVAL_MS after `nowMs`. Aligning the timers of all
 * links in this way means that an idle host wakes only once per interval.
 */
const nextRoundMs = (nowMs: number): number =>
  (Math.floor(nowMs / MTU_VERIFY_INTERVAL_MS) + 1) * MTU_VERIFY_INTERVAL_MS;
