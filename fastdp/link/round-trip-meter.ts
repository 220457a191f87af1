/**
 * Measures the way to a neighbour and back, in time and loss, with small datagrams between the two
 * data planes. Routers of ours answer a probe with a datagram, from the thread that received it.
 * An original router gets a path MTU test of an unusual length, which it answers over its control
 * connection: the loss is that of one direction then, and the time includes the original's.
 *
 *   probe and answer: special frame · 14 MARK (4) · 18 number (4) · zeros up to the same length
 */

import { earliest, type Timeout } from '../../core/clock.js';
import { TokenBucket } from '../../core/rate-limit.js';
import { readU32 } from '../packet/datagram-layout.js';
import type { RoundTrip } from '../status.js';
import {
  FIRST_GROUP_NUMBER,
  GROUP_FRAME_BYTES,
  GROUP_PROBES,
  UdpSegmentTest,
} from './udp-segment-test.js';

/** `WNR` and the kind. A path MTU test has zeros there. */
const PROBE_MARK = 0x574e_5201;
const ANSWER_MARK = 0x574e_5202;
const MARK_AT = 14;
const NUMBER_AT = 18;
/** The shortest Ethernet frame. A heartbeat, which is told by its length, is shorter. */
const MIN_PROBE_BYTES = 60;
/** The first probes follow quickly, so that there is something to show. */
const FIRST_WAITS_MS = [100, 400];
/** A probe without an answer after this time counts as lost, unless one comes after all. */
const LOST_MS = 1_500;
/** Queues of slow links hold packets for seconds. */
export const LATE_MS = 5_000;
/** What the figures are made of: five minutes with few neighbours. */
const WINDOW = 150;
/** Without frames probes are rare. Three are left then, and a past fault is forgotten. */
const MAX_AGE_MS = 11 * 60_000;
/** Probes are closer while frames flow. Then it takes all of WINDOW to see a small loss. */
const IDLE_GAP_MS = 60_000;
/** The time shown is the median of this many, so that one busy moment does not matter. */
const RECENT = 9;
/** Answers to probes of one neighbour. */
const ANSWER_BURST = 256;
const ANSWER_REFILL_MS = 5;
/** Probes without an answer so far. */
const MAX_PENDING = 256;
/** Lengths of the tests for original routers, by which their answers are told apart. */
const TEST_MTU = 100;
const TEST_MTUS = 64;

/** Between two measurements of a neighbour; longer with many, as each wakes both hosts up. */
export const PROBE_INTERVAL_MS = 2_000;
export const PROBE_SHARE_MS = 400;
export const MAX_PROBE_INTERVAL_MS = 30_000;
/** To a neighbour with which no frames are exchanged. */
export const IDLE_PROBE_INTERVAL_MS = 5 * 60_000;

/** A frame that the data plane is to send to the neighbour at once. */
export interface MeterFrame {
  readonly frameBytes: number;
  /** Bytes 14 to 21. */
  readonly mark: number;
  readonly number: number;
  /** As many of them as one message, with successive numbers. */
  readonly count: number;
}

/** A probe that somebody asked for has been answered. */
export interface Pong {
  readonly token: number;
  readonly roundTripMs: number;
}

interface Result {
  readonly sentMs: number;
  /** null: lost. */
  roundTripMs: number | null;
}

interface Pending {
  readonly sentMs: number;
  /** null: one of the regular probes. */
  readonly token: number | null;
  /** Of a regular probe that counts as lost. */
  result: Result | null;
}

export class RoundTripMeter {
  readonly #isOurs: boolean;
  readonly #groups = new UdpSegmentTest();
  /** By number of the probe, or length of the test. BOUNDED by MAX_PENDING. */
  readonly #pending = new Map<number, Pending>();
  /** Oldest first. BOUNDED by WINDOW. */
  readonly #window: Result[] = [];
  /** Drained after every input. BOUNDED by ANSWER_BURST and the calls of `ping`. */
  readonly #frames: MeterFrame[] = [];
  readonly #pongs: Pong[] = [];
  readonly #answers = new TokenBucket({ capacity: ANSWER_BURST, refillMs: ANSWER_REFILL_MS }, 0);
  #probeAtMs: number | null = null;
  #started = 0;
  #nextNumber = 1;
  #totalProbes = 0;
  #totalLost = 0;

  /** @param isOurs the other end is a router of this project. */
  constructor(isOurs: boolean) {
    this.#isOurs = isOurs;
  }

  /** Called for each large datagram; costs nothing. */
  noteLargeTraffic(): void {
    this.#groups.noteLargeTraffic();
  }

  /** Datagrams get lost that the kernel gets as one message, and only those. */
  get losesGroups(): boolean {
    return this.#groups.isBroken;
  }

  /** The link is established, maybe again. */
  start(nowMs: number): void {
    this.#probeAtMs ??= nowMs + (FIRST_WAITS_MS[0] as number);
  }

  /** Frames flow: the next regular probe is sent then at the latest. */
  hasten(atMs: number): void {
    if (this.#probeAtMs !== null) this.#probeAtMs = Math.min(this.#probeAtMs, atMs);
  }

  /** All times below are precise ones, of the same clock. */
  ping(token: number, frameBytes: number, preciseMs: number): void {
    this.#send(Math.max(frameBytes, MIN_PROBE_BYTES), token, preciseMs);
  }

  /**
   * A special frame that is no heartbeat arrived.
   * @returns `other` if it is a path MTU test, `flood` if there are too many to answer.
   */
  handleFrame(
    buffer: Uint8Array,
    offset: number,
    frameBytes: number,
    preciseMs: number,
  ): 'taken' | 'other' | 'flood' {
    if (!this.#isOurs || frameBytes < MIN_PROBE_BYTES) return 'other';
    const mark = readU32(buffer, offset + MARK_AT);
    const number = readU32(buffer, offset + NUMBER_AT);
    if (mark === ANSWER_MARK) this.#handleAnswer(number, preciseMs);
    else if (mark !== PROBE_MARK) return 'other';
    else if (!this.#answers.tryTake(preciseMs)) return 'flood';
    else this.#frames.push({ frameBytes, mark: ANSWER_MARK, number, count: 1 });
    return 'taken';
  }

  /** An original router has received a test of this length. */
  handleVerified(mtu: number, preciseMs: number): void {
    if (!this.#isOurs) this.#handleAnswer(mtu, preciseMs);
  }

  nextTimeout(): Timeout | null {
    const [probeAtMs, groupAtMs] = [this.#probeAtMs, this.#groups.nextTimeoutMs()];
    const probe = probeAtMs === null ? null : { atMs: probeAtMs, reason: 'round-trip' };
    return earliest(probe, groupAtMs === null ? null : { atMs: groupAtMs, reason: 'group-test' });
  }

  /** Whether a regular probe is to be sent until then. */
  isDue(untilMs: number): boolean {
    return this.#probeAtMs !== null && this.#probeAtMs <= untilMs;
  }

  /**
   * @param intervalMs between probes. @param untilMs those that are due until then are sent now;
   *   the first ones of a link have their own times.
   */
  handleTimeout(nowMs: number, intervalMs: number, preciseMs: number, untilMs = nowMs): void {
    if (this.#isOurs && this.#probeAtMs !== null) this.#testGroups(nowMs);
    if (!this.isDue(this.#started < FIRST_WAITS_MS.length ? nowMs : untilMs)) return;
    this.#probeAtMs = nowMs + (FIRST_WAITS_MS[this.#started + 1] ?? intervalMs);
    this.probe(preciseMs);
  }

  /** One more regular probe, now. */
  probe(preciseMs: number): void {
    this.#giveUp(preciseMs);
    const testBytes = TEST_MTU + (this.#started % TEST_MTUS) + MARK_AT;
    this.#started += 1;
    this.#send(this.#isOurs ? MIN_PROBE_BYTES : testBytes, null, preciseMs);
  }

  pollFrame(): MeterFrame | null {
    return this.#frames.shift() ?? null;
  }

  pollPong(): Pong | null {
    return this.#pongs.shift() ?? null;
  }

  /** null: nothing is known yet. */
  status(): RoundTrip | null {
    if (this.#window.length === 0) return null;
    const recent = this.#window
      .slice(-RECENT)
      .map(({ roundTripMs }) => roundTripMs)
      .filter((ms) => ms !== null)
      .sort((a, b) => a - b);
    return {
      roundTripMs: recent[recent.length >> 1] ?? null,
      probes: this.#window.length,
      lost: this.#window.filter(({ roundTripMs }) => roundTripMs === null).length,
      totalProbes: this.#totalProbes,
      totalLost: this.#totalLost,
      answersByDatagram: this.#isOurs,
    };
  }

  #send(frameBytes: number, token: number | null, sentMs: number): void {
    if (this.#pending.size >= MAX_PENDING) this.#giveUp(sentMs);
    if (this.#pending.size >= MAX_PENDING) return;
    if (this.#isOurs) {
      const number = this.#nextNumber;
      this.#nextNumber = (number + 1) >>> 0;
      this.#pending.set(number, { sentMs, token, result: null });
      this.#frames.push({ frameBytes, mark: PROBE_MARK, number, count: 1 });
      return;
    }
    this.#pending.set(frameBytes - MARK_AT, { sentMs, token, result: null });
    this.#frames.push({ frameBytes, mark: 0, number: 0, count: 1 });
  }

  #testGroups(nowMs: number): void {
    const probes = this.#groups.handleTimeout(nowMs);
    if (probes === null) return;
    const { firstNumber, isGrouped } = probes;
    const count = isGrouped ? GROUP_PROBES : 1;
    for (let i = 0; i < GROUP_PROBES; i += count) {
      const number = firstNumber + i;
      this.#frames.push({ frameBytes: GROUP_FRAME_BYTES, mark: PROBE_MARK, number, count });
    }
  }

  #handleAnswer(key: number, preciseMs: number): void {
    if (key >= FIRST_GROUP_NUMBER) this.#groups.handleAnswer(key);
    const probe = this.#pending.get(key);
    if (probe === undefined) return;
    this.#pending.delete(key);
    const roundTripMs = preciseMs - probe.sentMs;
    if (probe.token !== null) {
      this.#pongs.push({ token: probe.token, roundTripMs });
      return;
    }
    this.#totalProbes += 1;
    if (probe.result === null) this.#note(probe, roundTripMs);
    else probe.result.roundTripMs = roundTripMs;
  }

  #giveUp(preciseMs: number): void {
    for (const [key, probe] of this.#pending) {
      const ageMs = preciseMs - probe.sentMs;
      if (ageMs > LOST_MS && probe.token === null) probe.result ??= this.#note(probe, null);
      if (ageMs <= LATE_MS) continue;
      this.#pending.delete(key);
      if (probe.token !== null) continue;
      this.#totalProbes += 1;
      this.#totalLost += 1;
    }
  }

  #note({ sentMs }: Pending, roundTripMs: number | null): Result {
    const result = { sentMs, roundTripMs };
    const isIdle = sentMs - (this.#window.at(-1)?.sentMs ?? sentMs) > IDLE_GAP_MS;
    this.#window.push(result);
    if (this.#window.length > WINDOW) this.#window.shift();
    const oldestMs = isIdle ? sentMs - MAX_AGE_MS : Number.NEGATIVE_INFINITY;
    while ((this.#window[0] as Result).sentMs < oldestMs) this.#window.shift();
    return result;
  }
}
