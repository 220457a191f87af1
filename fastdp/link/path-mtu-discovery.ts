/**
 * Path MTU discovery: finds the largest overlay packet that reaches a neighbour unfragmented, and
 * detects changes. This is a sans-IO state machine. `pollTest` returns the probes to send, and the
 * inputs are EMSGSIZE errors from the kernel and "PMTU verified" messages from the neighbour.
 * Source: docs/reference/wire-protocol.md 10.7, notes C9, C10, C34.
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
 *   that the larger probes were not lost by chance. Further sweeps then search between that size
 *   and the next larger one.
 *
 * If no probe is acknowledged, the MTU is left unchanged, because the path is down or slow.
 * Timeouts scale with the measured acknowledgement delay.
 */
import type { TimerDeadline } from '../../core/clock.js';
import type { Family } from '../../core/ip.js';
import { ETHERNET_HEADER_BYTES, MAX_DATAGRAM_BYTES } from '../../core/limits.js';
import { OUTER_HEADER_BYTES } from '../packet/datagram-layout.js';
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
} from './path-mtu-probe-plan.js';
import { PathMtuSearch } from './path-mtu-search.js';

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
  #leastMtu = 0;
  #state: PmtuState = 'idle';
  #mtu = UNKNOWN_MTU;
  #maxPayloadBytes = MAX_DATAGRAM_BYTES;
  #known = false;
  /** The MTU last returned by `pollChange`. */
  #reportedMtu = 0;
  /**
   * Number of probe attempts since the last state change. A batch of several probe sizes counts as
   * one attempt.
   */
  #sent = 0;
  /** The time at which the current state was entered. */
  #sinceMs = 0;
  /**
   * Estimated time between sending an MTU probe and receiving its acknowledgement over the TCP
   * connection. Probe timeouts grow with this estimate.
   */
  #ackDelayMs = 0;
  #deadlineMs: number | null = null;
  #raiseAtMs = 0;
  #largeTraffic = false;
  readonly #sweep = new PathMtuSearch();
  /** Sizes of the MTU probes that are waiting to be sent. Each new batch replaces the list. */
  #probes: number[] = [];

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
  get known(): boolean {
    return this.#known;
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
    this.#largeTraffic = true;
  }

  /** Verifies the MTU again because the path to the neighbour may have changed. */
  handlePathChange(nowMs: number): void {
    if (this.#known) this.#beginVerify(nowMs);
  }

  /** Adjusts the MTU after the link has switched to another address family. */
  setFamily(family: Family, overheadBytes: number, nowMs: number): void {
    const mtu = this.#mtu + this.#overheadBytes - overheadBytes;
    this.#setSizes({ family, overheadBytes });
    if (!this.#known) return;
    this.#use(Math.max(this.#leastMtu, Math.min(mtu, UNKNOWN_MTU)));
    this.handlePathChange(nowMs);
  }

  #setSizes({ family, overheadBytes }: PathMtuDiscoveryOptions): void {
    this.#overheadBytes = overheadBytes;
    this.#outerHeaderBytes = OUTER_HEADER_BYTES[family];
    this.#leastMtu = family === 4 ? MIN_IPV4_MTU : MIN_IPV6_UNDERLAY_MTU - overheadBytes;
  }

  /** Verifies the MTU because another component suspects that large packets are being lost. */
  handleDoubt(nowMs: number): void {
    if (this.#state === 'verified') this.#beginVerify(nowMs);
  }

  /**
   * Handles EMSGSIZE from sending a datagram with the DF bit.
   * @param pathMtuBytes The kernel's path MTU, or 0 if it is unavailable.
   */
  handleTooBig(pathMtuBytes: number, nowMs: number): void {
    const reported = pathMtuBytes > 0 ? pathMtuBytes : COMMON_UNDERLAY_MTU;
    const mtu = Math.max(this.#leastMtu, Math.min(UNKNOWN_MTU, reported - this.#overheadBytes));
    // Act on the error only if it lowers the MTU or is the expected result of the oversized probe.
    // EMSGSIZE errors come in bursts, and the repeats carry no new information.
    if (mtu < this.#mtu) {
      // The kernel's path MTU is usually right, so apply it immediately and verify it afterwards.
      // The decrease may be temporary, so try to raise the MTU again soon.
      this.#use(mtu);
      this.#raiseAtMs = Math.min(this.#raiseAtMs, nowMs + FIRST_MTU_INCREASE_PROBE_DELAY_MS);
      this.#beginVerify(nowMs);
    } else if (this.#state === 'probe') {
      if (mtu > this.#mtu) this.#beginRaise(mtu, nowMs);
      else if (this.#known) this.#settle(this.#mtu, nowMs);
      else this.#beginVerify(nowMs);
    }
  }

  /**
   * Handles a "PMTU verified" message. Acknowledgements for sizes that were not probed are ignored.
   */
  handleVerified(mtu: number, nowMs: number): void {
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
        if (this.#sweep.best === 0 && this.#sweep.has(mtu)) this.#recordAckDelay(nowMs);
        if (!this.#sweep.answer(mtu)) {
          if (!this.#sweep.has(mtu)) this.#handleLate(mtu, nowMs);
          return;
        }
        if (this.#sweep.isComplete) this.#endSweep(nowMs);
        else this.#deadlineMs = nowMs + MTU_SEARCH_REORDER_WAIT_MS;
        return;
      case 'verified':
        if (nowMs > this.#sinceMs + LATE_MTU_PROBE_ACK_WINDOW_MS) return;
        if (this.#sweep.has(mtu)) this.#recordAckDelay(nowMs);
        if (isInUse) this.#settle(this.#mtu, nowMs);
        else this.#handleLate(mtu, nowMs);
        return;
      case 'idle':
    }
  }

  nextTimeout(): TimerDeadline | null {
    return this.#deadlineMs === null
      ? null
      : { atMs: this.#deadlineMs, reason: `pmtu-${this.#state}` };
  }

  handleTimeout(nowMs: number): void {
    if (this.#deadlineMs === null || nowMs < this.#deadlineMs) return;
    switch (this.#state) {
      case 'idle':
        return;
      case 'probe':
        // The oversized probe timed out without an EMSGSIZE error, so the network dropped it
        // silently. If the MTU has already been discovered, keep it. Otherwise start an MTU search.
        if (this.#known) this.#settle(this.#mtu, nowMs);
        else this.#beginSweep(0, nowMs);
        return;
      case 'verified':
        this.#handleTick(nowMs);
        return;
      case 'verify':
        if (this.#sent < MTU_VERIFY_TIMEOUTS_MS.length) this.#sendVerifyTest(nowMs);
        else this.#beginSweep(this.#sent, nowMs);
        return;
      case 'sweep': {
        const { best, isCertain } = this.#sweep;
        const limit = best === 0 ? MTU_SEARCH_TIMEOUTS_MS.length : MAX_MTU_SEARCH_ROUNDS;
        if (isCertain || this.#sent >= limit) this.#endSweep(nowMs);
        else this.#sendRound(nowMs);
      }
    }
  }

  /** Returns the length of the next probe frame to send with the DF bit, or 0 if there is none. */
  pollTest(): number {
    return this.#probes.shift() ?? 0;
  }

  /** Returns the MTU if it was discovered or changed since the last call, or 0 otherwise. */
  pollChange(): number {
    if (!this.#known || this.#mtu === this.#reportedMtu) return 0;
    this.#reportedMtu = this.#mtu;
    return this.#mtu;
  }

  /** Raises the MTU if a late acknowledgement shows that a larger size fits. */
  #handleLate(mtu: number, nowMs: number): void {
    const wasTested = this.#sweep.has(mtu) || this.#sweep.hadBefore(mtu);
    if (this.#known && mtu > this.#mtu && wasTested) this.#settle(mtu, nowMs);
  }

  #handleTick(nowMs: number): void {
    if (!this.#known || nowMs >= this.#raiseAtMs) this.#beginProbe(nowMs);
    else if (this.#largeTraffic) this.#beginVerify(nowMs);
    else this.#deadlineMs = nextRoundMs(nowMs);
  }

  #beginProbe(nowMs: number): void {
    this.#enter('probe', nowMs);
    this.#queueProbes([OVERSIZED_PROBE_MTU], MTU_PROBE_TIMEOUT_MS, nowMs);
  }

  #beginVerify(nowMs: number): void {
    this.#enter('verify', nowMs);
    this.#largeTraffic = false;
    this.#sendVerifyTest(nowMs);
  }

  #sendVerifyTest(nowMs: number): void {
    this.#queueProbes(
      [Math.min(this.#mtu, OVERSIZED_PROBE_MTU)],
      MTU_VERIFY_TIMEOUTS_MS[this.#sent] as number,
      nowMs,
    );
  }

  /**
   * Starts searching downwards from the current MTU. `lost` is the number of probes of that size
   * that were already lost.
   */
  #beginSweep(lost: number, nowMs: number): void {
    const top = Math.min(this.#mtu, OVERSIZED_PROBE_MTU);
    const smaller = listCommonMtusBetween(this.#leastMtu, top, this.#overheadBytes);
    const sizes = top === this.#leastMtu ? [top] : [top, ...smaller, this.#leastMtu];
    this.#sweep.begin(sizes, top + 1, lost);
    this.#enter('sweep', nowMs);
    this.#sendRound(nowMs);
  }

  /**
   * Starts searching for a larger MTU after the kernel has reported an increase in the path MTU.
   */
  #beginRaise(mtu: number, nowMs: number): void {
    const between = listCommonMtusBetween(this.#mtu, mtu, this.#overheadBytes);
    this.#sweep.begin([mtu, ...between, this.#mtu], mtu + 1, 0);
    this.#enter('sweep', nowMs);
    this.#sendRound(nowMs);
  }

  #sendRound(nowMs: number): void {
    const waitMs =
      this.#sweep.best === 0
        ? (MTU_SEARCH_TIMEOUTS_MS[this.#sent] as number)
        : MTU_SEARCH_REORDER_WAIT_MS;
    this.#queueProbes(this.#sweep.beginRound(), waitMs, nowMs);
  }

  #endSweep(nowMs: number): void {
    const { best, bad } = this.#sweep;
    if (best === 0 && !this.#sweep.has(this.#leastMtu)) {
      this.#beginVerify(nowMs);
      return;
    }
    if (best === 0) {
      // Even the smallest probe was lost, so the MTU is not the problem. The heartbeat timeout will
      // detect a dead link.
      this.#state = 'verified';
      this.#largeTraffic = true;
      this.#deadlineMs = nowMs + MTU_SEARCH_RETRY_DELAY_MS;
      return;
    }
    const between = listProbeSizesBetween(best, bad);
    if (between.length === 0) {
      this.#settle(best === OVERSIZED_PROBE_MTU ? UNKNOWN_MTU : best, nowMs);
      return;
    }
    this.#use(best);
    this.#known = true;
    this.#sweep.begin([...between, best], bad, 0);
    this.#enter('sweep', nowMs);
    this.#sendRound(nowMs);
  }

  #settle(mtu: number, nowMs: number): void {
    const keepRaise = this.#known && this.#state === 'verify';
    this.#state = 'verified';
    this.#use(mtu);
    this.#known = true;
    this.#probes = [];
    if (!keepRaise) this.#raiseAtMs = nowMs + MTU_INCREASE_PROBE_INTERVAL_MS;
    this.#deadlineMs = nextRoundMs(nowMs);
  }

  #enter(state: PmtuState, nowMs: number): void {
    this.#state = state;
    this.#sent = 0;
    this.#sinceMs = nowMs;
  }

  #queueProbes(mtus: readonly number[], waitMs: number, nowMs: number): void {
    this.#probes = mtus.map((mtu) => mtu + ETHERNET_HEADER_BYTES);
    this.#deadlineMs = nowMs + waitMs + 2 * this.#ackDelayMs;
    this.#sent += 1;
  }

  /**
   * Updates the estimate of how long a probe takes to be acknowledged. The time is measured from
   * the first attempt, so a lost probe inflates the estimate temporarily.
   */
  #recordAckDelay(nowMs: number): void {
    const answerMs = Math.min(nowMs - this.#sinceMs, MAX_MTU_PROBE_ACK_DELAY_MS);
    this.#ackDelayMs = Math.max(answerMs, this.#ackDelayMs / 2);
  }

  #use(mtu: number): void {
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
