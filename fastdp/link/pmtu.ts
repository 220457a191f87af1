/**
 * Path MTU discovery: finds how large an overlay packet may be to reach a neighbour unfragmented,
 * and notices when that changes. A state machine without sockets: `pollTest` returns the tests to
 * send, and answers are "message too long" from the system or "PMTU verified" from the neighbour.
 * Source: docs/reference/wire-protocol.md 10.7, notes C9, C10, C34.
 *
 *   idle ──start──▶ probe ──EMSGSIZE──▶ verify ──answered──▶ verified
 *                     │ no answer       │   ▲                 │
 *                     ▼                 │   └─ every 1 s of ──┘
 *                   sweep ◀──no answer──┘      traffic
 *                     └──▶ sweeps of the sizes between ──▶ verified
 *
 * - probe: one frame too large for almost any link, so that the system tells its path MTU. Every 5
 *   minutes it may have a larger one to tell.
 * - verify: a test of the size in use while large DF datagrams flow, which detects a path that
 *   drops them without an ICMP message.
 * - sweep: tests of many sizes at once. The best one answered is used as soon as it is clear that
 *   the larger ones did not get lost by chance. Then it stays in use, and is tested along, while
 *   sizes between it and the next larger one are.
 *
 * Without any answer the size stays: the path is dead, or slower than we thought. The waits follow
 * the time that answers take.
 */
import type { Timeout } from '../../core/clock.js';
import type { Family } from '../../core/ip.js';
import { ETHERNET_HEADER_BYTES, MAX_DATAGRAM_BYTES } from '../../core/limits.js';
import { OUTER_HEADER_BYTES } from '../packet/datagram-layout.js';
import {
  COMMON_UNDERLAY_MTU,
  commonSizes,
  LATE_ANSWER_MS,
  LEAST_IPV6_UNDERLAY,
  LEAST_MTU,
  MAX_ANSWER_MS,
  MAX_ROUNDS,
  PROBE_MTU,
  PROBE_WAIT_MS,
  RAISE_INTERVAL_MS,
  REPAIRED_MS,
  SETTLE_MS,
  SILENT_RETRY_MS,
  SWEEP_WAITS_MS,
  sizesBetween,
  UNKNOWN_MTU,
  VERIFY_INTERVAL_MS,
  VERIFY_WAITS_MS,
} from './pmtu-plan.js';
import { PmtuSweep } from './pmtu-sweep.js';

export type PmtuState = 'idle' | 'probe' | 'verified' | 'verify' | 'sweep';

export interface PathMtuOptions {
  /** Of the underlay. */
  readonly family: Family;
  /** Underlay IP packet minus overlay IP packet: see tunnelOverheadBytes. */
  readonly overheadBytes: number;
}

export class PathMtu {
  #overheadBytes = 0;
  #outerHeaderBytes = 0;
  #leastMtu = 0;
  #state: PmtuState = 'idle';
  #mtu = UNKNOWN_MTU;
  #maxPayloadBytes = MAX_DATAGRAM_BYTES;
  #known = false;
  /** MTU last reported by `pollChange`. */
  #reportedMtu = 0;
  /** Tests sent in this state, or rounds of a sweep. */
  #sent = 0;
  /** When the state began. */
  #sinceMs = 0;
  /** How long an answer took lately; it comes over the control connection. */
  #answerMs = 0;
  #deadlineMs: number | null = null;
  #raiseAtMs = 0;
  #largeTraffic = false;
  readonly #sweep = new PmtuSweep();
  /** Frames to send, oldest first. BOUNDED by one round of a sweep, which replaces it. */
  #tests: number[] = [];

  constructor(options: PathMtuOptions) {
    this.#setSizes(options);
  }

  get state(): PmtuState {
    return this.#state;
  }

  /** Largest overlay IP packet for the DF class. */
  get mtu(): number {
    return this.#mtu;
  }

  /** Largest UDP payload for the DF class. */
  get maxPayloadBytes(): number {
    return this.#maxPayloadBytes;
  }

  /** A value was found, as opposed to the assumption at the start. */
  get known(): boolean {
    return this.#known;
  }

  /**
   * The overlay works in both directions: starts the search, unless traffic has already done so.
   */
  start(nowMs: number): void {
    if (this.#state === 'idle') this.#beginProbe(nowMs);
  }

  /** A DF datagram of more than trivial size was sent: the size in use is worth verifying. */
  noteLargeTraffic(): void {
    this.#largeTraffic = true;
  }

  /** The path may be another one, since the neighbour's address changed. */
  handlePathChange(nowMs: number): void {
    if (this.#known) this.#beginVerify(nowMs);
  }

  /** The neighbour is reached over the other family now. */
  setFamily(family: Family, overheadBytes: number, nowMs: number): void {
    const mtu = this.#mtu + this.#overheadBytes - overheadBytes;
    this.#setSizes({ family, overheadBytes });
    if (!this.#known) return;
    this.#use(Math.max(this.#leastMtu, Math.min(mtu, UNKNOWN_MTU)));
    this.handlePathChange(nowMs);
  }

  #setSizes({ family, overheadBytes }: PathMtuOptions): void {
    this.#overheadBytes = overheadBytes;
    this.#outerHeaderBytes = OUTER_HEADER_BYTES[family];
    this.#leastMtu = family === 4 ? LEAST_MTU : LEAST_IPV6_UNDERLAY - overheadBytes;
  }

  /** Large packets may no longer arrive, as somebody else has noticed. */
  handleDoubt(nowMs: number): void {
    if (this.#state === 'verified') this.#beginVerify(nowMs);
  }

  /**
   * The system refused a DF datagram.
   * @param pathMtuBytes what it holds for the path MTU, 0 if it does not say.
   */
  handleTooBig(pathMtuBytes: number, nowMs: number): void {
    const reported = pathMtuBytes > 0 ? pathMtuBytes : COMMON_UNDERLAY_MTU;
    const mtu = Math.max(this.#leastMtu, Math.min(UNKNOWN_MTU, reported - this.#overheadBytes));
    // Refusals of datagrams under way come in bursts; only news counts.
    if (mtu < this.#mtu) {
      // It most often is right, so it is used while it is tested. But a path that has just changed
      // may be repaired soon.
      this.#use(mtu);
      this.#raiseAtMs = Math.min(this.#raiseAtMs, nowMs + REPAIRED_MS);
      this.#beginVerify(nowMs);
    } else if (this.#state === 'probe') {
      if (mtu > this.#mtu) this.#beginRaise(mtu, nowMs);
      else if (this.#known) this.#settle(this.#mtu, nowMs);
      else this.#beginVerify(nowMs);
    }
  }

  /** "PMTU verified" arrived. Answers to tests that were never sent are ignored. */
  handleVerified(mtu: number, nowMs: number): void {
    const isInUse = mtu === Math.min(this.#mtu, PROBE_MTU);
    switch (this.#state) {
      case 'probe':
        if (mtu === PROBE_MTU) this.#settle(UNKNOWN_MTU, nowMs);
        return;
      case 'verify':
        if (!isInUse) return;
        this.#noteAnswer(nowMs);
        this.#settle(this.#mtu, nowMs);
        return;
      case 'sweep':
        if (this.#sweep.best === 0 && this.#sweep.has(mtu)) this.#noteAnswer(nowMs);
        if (!this.#sweep.answer(mtu)) {
          if (!this.#sweep.has(mtu)) this.#handleLate(mtu, nowMs);
          return;
        }
        if (this.#sweep.isComplete) this.#endSweep(nowMs);
        else this.#deadlineMs = nowMs + SETTLE_MS;
        return;
      case 'verified':
        if (nowMs > this.#sinceMs + LATE_ANSWER_MS) return;
        if (this.#sweep.has(mtu)) this.#noteAnswer(nowMs);
        if (isInUse) this.#settle(this.#mtu, nowMs);
        else this.#handleLate(mtu, nowMs);
        return;
      case 'idle':
    }
  }

  nextTimeout(): Timeout | null {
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
        // The system took the probe but the path did not. If a size is in use, it stays.
        if (this.#known) this.#settle(this.#mtu, nowMs);
        else this.#beginSweep(0, nowMs);
        return;
      case 'verified':
        this.#handleTick(nowMs);
        return;
      case 'verify':
        if (this.#sent < VERIFY_WAITS_MS.length) this.#sendVerifyTest(nowMs);
        else this.#beginSweep(this.#sent, nowMs);
        return;
      case 'sweep': {
        const { best, isCertain } = this.#sweep;
        const limit = best === 0 ? SWEEP_WAITS_MS.length : MAX_ROUNDS;
        if (isCertain || this.#sent >= limit) this.#endSweep(nowMs);
        else this.#sendRound(nowMs);
      }
    }
  }

  /** @returns length of a special DF frame to send now, or 0. */
  pollTest(): number {
    return this.#tests.shift() ?? 0;
  }

  /** @returns the MTU if it became known or changed since the last call, else 0. */
  pollChange(): number {
    if (!this.#known || this.#mtu === this.#reportedMtu) return 0;
    this.#reportedMtu = this.#mtu;
    return this.#mtu;
  }

  /** A larger size passes after all. */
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
    this.#test([PROBE_MTU], PROBE_WAIT_MS, nowMs);
  }

  #beginVerify(nowMs: number): void {
    this.#enter('verify', nowMs);
    this.#largeTraffic = false;
    this.#sendVerifyTest(nowMs);
  }

  #sendVerifyTest(nowMs: number): void {
    this.#test([Math.min(this.#mtu, PROBE_MTU)], VERIFY_WAITS_MS[this.#sent] as number, nowMs);
  }

  /** From the size in use downwards. @param lost tests of it without an answer. */
  #beginSweep(lost: number, nowMs: number): void {
    const top = Math.min(this.#mtu, PROBE_MTU);
    const smaller = commonSizes(this.#leastMtu, top, this.#overheadBytes);
    const sizes = top === this.#leastMtu ? [top] : [top, ...smaller, this.#leastMtu];
    this.#sweep.begin(sizes, top + 1, lost);
    this.#enter('sweep', nowMs);
    this.#sendRound(nowMs);
  }

  /** The system takes larger packets than before. */
  #beginRaise(mtu: number, nowMs: number): void {
    const between = commonSizes(this.#mtu, mtu, this.#overheadBytes);
    this.#sweep.begin([mtu, ...between, this.#mtu], mtu + 1, 0);
    this.#enter('sweep', nowMs);
    this.#sendRound(nowMs);
  }

  #sendRound(nowMs: number): void {
    const waitMs = this.#sweep.best === 0 ? (SWEEP_WAITS_MS[this.#sent] as number) : SETTLE_MS;
    this.#test(this.#sweep.beginRound(), waitMs, nowMs);
  }

  #endSweep(nowMs: number): void {
    const { best, bad } = this.#sweep;
    if (best === 0 && !this.#sweep.has(this.#leastMtu)) {
      this.#beginVerify(nowMs);
      return;
    }
    if (best === 0) {
      // Nothing passes, so the size is not the cause. The heartbeat timeout decides about the
      // connection.
      this.#state = 'verified';
      this.#largeTraffic = true;
      this.#deadlineMs = nowMs + SILENT_RETRY_MS;
      return;
    }
    const between = sizesBetween(best, bad);
    if (between.length === 0) {
      this.#settle(best === PROBE_MTU ? UNKNOWN_MTU : best, nowMs);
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
    this.#tests = [];
    if (!keepRaise) this.#raiseAtMs = nowMs + RAISE_INTERVAL_MS;
    this.#deadlineMs = nextRoundMs(nowMs);
  }

  #enter(state: PmtuState, nowMs: number): void {
    this.#state = state;
    this.#sent = 0;
    this.#sinceMs = nowMs;
  }

  #test(mtus: readonly number[], waitMs: number, nowMs: number): void {
    this.#tests = mtus.map((mtu) => mtu + ETHERNET_HEADER_BYTES);
    this.#deadlineMs = nowMs + waitMs + 2 * this.#answerMs;
    this.#sent += 1;
  }

  /** If an earlier test got lost and a later one was answered, we wait longer for a while. */
  #noteAnswer(nowMs: number): void {
    const answerMs = Math.min(nowMs - this.#sinceMs, MAX_ANSWER_MS);
    this.#answerMs = Math.max(answerMs, this.#answerMs / 2);
  }

  #use(mtu: number): void {
    this.#mtu = mtu;
    this.#maxPayloadBytes = Math.min(
      MAX_DATAGRAM_BYTES,
      mtu + this.#overheadBytes - this.#outerHeaderBytes,
    );
  }
}

/** The same for all neighbours, so that an idle router wakes up once for all of them. */
const nextRoundMs = (nowMs: number): number =>
  (Math.floor(nowMs / VERIFY_INTERVAL_MS) + 1) * VERIFY_INTERVAL_MS;
