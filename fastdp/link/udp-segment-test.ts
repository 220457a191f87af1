/**
 * Finds out whether datagrams that the kernel gets as one message (UDP_SEGMENT) reach the
 * neighbour. Some kernels, network cards and hypervisors send them with wrong lengths or checksums.
 * No error tells of it: heartbeats, which go alone, arrive, while TCP hardly moves.
 *
 *   idle ──large datagrams are sent──▶ grouped ──all arrive──▶ idle, for TRUST_MS
 *                                       ▲   │ some do not: one that never has, or it is the path
 *                                       │   ▼
 *                                 again └─ singly ──some are lost, too──▶ idle: it is the path
 *                                           │ ROUNDS times in a row only groups lost something
 *                                           ▼
 *                                        broken
 */

/** Datagrams of one size, as most groups of a TCP stream are. */
export const GROUP_PROBES = 8;
/** Shorter than what any usual path takes. */
export const GROUP_FRAME_BYTES = 1000;
/** Other probes count from 1. */
export const FIRST_GROUP_NUMBER = 0x8000_0000;
const ALL = 2 ** GROUP_PROBES - 1;
/**
 * With the same place of the group lost in each. On a path that loses every tenth datagram this
 * happens by chance once in a century.
 */
const ROUNDS = 6;
const ANSWER_MS = 500;
const TRUST_MS = 10 * 60_000;
const RETRY_MS = 10_000;

export interface GroupProbes {
  readonly firstNumber: number;
  /** As one message. */
  readonly isGrouped: boolean;
}

export class UdpSegmentTest {
  #state: 'idle' | 'grouped' | 'singly' | 'broken' = 'idle';
  #isWanted = false;
  #firstNumber = FIRST_GROUP_NUMBER;
  /** A bit for each probe of the round. */
  #answers = 0;
  #faults = 0;
  /** A bit for each place of the group that was lost in all rounds so far. */
  #lost = ALL;
  /** Idle: no test before. Otherwise: what is not answered by then is lost. */
  #atMs = 0;

  /** Called for each large datagram; costs nothing. */
  noteLargeTraffic(): void {
    this.#isWanted = true;
  }

  get isBroken(): boolean {
    return this.#state === 'broken';
  }

  handleAnswer(number: number): void {
    const index = number - this.#firstNumber;
    if (index < 0 || index >= GROUP_PROBES) return;
    this.#answers |= 1 << index;
    if (this.#answers === ALL && this.#isWaiting) this.#atMs = 0;
  }

  /** null while idle: a test begins with any call of `handleTimeout`. */
  nextTimeoutMs(): number | null {
    return this.#isWaiting ? this.#atMs : null;
  }

  /** @returns the probes to send now, or null. */
  handleTimeout(nowMs: number): GroupProbes | null {
    if (nowMs < this.#atMs || this.#state === 'broken') return null;
    const isComplete = this.#answers === ALL;
    if (this.#state === 'idle') {
      if (!this.#isWanted) return null;
      this.#faults = 0;
      this.#lost = ALL;
      return this.#send('grouped', nowMs);
    }
    if (this.#state === 'grouped') {
      if (isComplete) return this.#rest(nowMs + TRUST_MS);
      this.#lost &= ~this.#answers;
      return this.#lost === 0 ? this.#rest(nowMs + RETRY_MS) : this.#send('singly', nowMs);
    }
    if (!isComplete) return this.#rest(nowMs + RETRY_MS);
    this.#faults += 1;
    if (this.#faults < ROUNDS) return this.#send('grouped', nowMs);
    this.#state = 'broken';
    return null;
  }

  get #isWaiting(): boolean {
    return this.#state === 'grouped' || this.#state === 'singly';
  }

  #send(state: 'grouped' | 'singly', nowMs: number): GroupProbes {
    this.#state = state;
    this.#atMs = nowMs + ANSWER_MS;
    this.#answers = 0;
    const next = this.#firstNumber + GROUP_PROBES;
    this.#firstNumber = next + GROUP_PROBES < 2 ** 32 ? next : FIRST_GROUP_NUMBER;
    return { firstNumber: this.#firstNumber, isGrouped: state === 'grouped' };
  }

  #rest(untilMs: number): null {
    this.#state = 'idle';
    this.#isWanted = false;
    this.#atMs = untilMs;
    return null;
  }
}
