/**
 * Notices that this virtual machine was restored from a snapshot, or cloned while it ran. Both
 * copies have the same keys and counters, and would encrypt different frames with the same nonces,
 * from which others can read and forge them. Three signs:
 *
 * - The hypervisor tells the kernel (VM generation ID, Linux 5.18), which writes so to its log.
 * - The hardware clock is ahead of the time that has passed here, as hypervisors go on with it.
 * - So is the system clock, once a guest agent or time server has set it.
 *
 * The clocks also show any other long pause, after which the connections have ended at the others.
 * A clock that only returns to where it was, or is set by the other one, shows nothing.
 */

import { readFileSync } from 'node:fs';
import type { Env } from '../../core/env.js';
import { errorCode, errorText } from '../../core/errors.js';
import { KernelLog } from '../../sys/kernel-log.js';

/** Reading the hardware clock takes up to a millisecond. */
const ROUNDS_PER_READING = 4;
/** Time servers correct less than this in passing. */
const JUMP_MS = 5_000;
/** Source: drivers/char/random.c, `add_vmfork_randomness`. */
const NOTICE = 'random: crng reseeded due to virtual machine fork';
/** Read at once; the rest waits for the next time. */
const MAX_TEXTS = 10_000;
const HARDWARE_CLOCK = '/sys/class/rtc/rtc0/since_epoch';

export interface SnapshotWatchDeps {
  readonly env: Env;
  readonly onCopied: () => void;
}

export interface CopySigns {
  /** @throws if this process may not read it. */
  readonly openLog: () => Pick<KernelLog, 'next' | 'close'>;
  /** Milliseconds since 1970, in whole seconds. @throws if there is none. */
  readonly hardwareMs: () => number;
}

const machine: CopySigns = {
  openLog: () => new KernelLog(),
  hardwareMs: () => Number(readFileSync(HARDWARE_CLOCK, 'utf8')) * 1_000,
};

interface Sign {
  readonly text: string;
  /**
   * @returns milliseconds that were left out since the last time; `Infinity`: unknown; 0: none.
   * @throws it never will again.
   */
  readonly pauseMs: () => number;
  /** Another sign was first, and this one is to show the same pause. 0: none. */
  awaitedMs: number;
}

export class SnapshotWatch {
  readonly #deps: SnapshotWatchDeps;
  readonly #source: CopySigns;
  #signs: Sign[] = [];
  #closeLog: () => void = () => {};

  constructor(deps: SnapshotWatchDeps, source = machine) {
    this.#deps = deps;
    this.#source = source;
  }

  start(): void {
    const { clock } = this.#deps.env;
    const { hardwareMs } = this.#source;
    let round = 0;
    this.#add('the hypervisor says so', () => this.#watchLog());
    this.#add('the hardware clock is ahead', () => {
      // Linux and hwclock(8) set it by the system clock.
      const isSet = (ms: number): boolean => Math.abs(ms - clock.wallMs()) < JUMP_MS;
      const pauseMs = this.#watchClock(hardwareMs, isSet);
      return () => (++round % ROUNDS_PER_READING === 0 ? pauseMs() : 0);
    });
    this.#add('the clock was set ahead', () => this.#watchClock(() => clock.wallMs()));
  }

  stop(): void {
    this.#closeLog();
  }

  /** To be called twice a second. */
  look(): void {
    const pauses = this.#signs.map((sign) => ({ sign, pauseMs: this.#pauseMs(sign) }));
    const first = pauses.find(({ sign, pauseMs }) => pauseMs > 0 && !isAwaited(sign, pauseMs));
    for (const { sign, pauseMs } of pauses) {
      if (pauseMs > 0) sign.awaitedMs = 0;
      else if (first !== undefined) sign.awaitedMs = first.pauseMs;
    }
    if (first === undefined) return;
    const { onCopied } = this.#deps;
    const { log } = this.#deps.env;
    const text =
      'this machine was cloned or suspended; encrypted connections restart with new keys';
    log.warn(text, { sign: first.sign.text });
    onCopied();
  }

  #add(text: string, watch: () => () => number): void {
    try {
      this.#signs.push({ text, pauseMs: watch(), awaitedMs: 0 });
    } catch (error) {
      this.#tellMissing(text, error);
    }
  }

  #pauseMs(sign: Sign): number {
    try {
      return sign.pauseMs();
    } catch (error) {
      this.#signs = this.#signs.filter((other) => other !== sign);
      this.#tellMissing(sign.text, error);
      return 0;
    }
  }

  #tellMissing(sign: string, error: unknown): void {
    const fields = { sign, code: errorCode(error), error: errorText(error) };
    this.#deps.env.log.debug('a sign that this machine was copied cannot be seen', fields);
  }

  #watchLog(): () => number {
    const log = this.#source.openLog();
    this.#closeLog = () => log.close();
    return () => {
      let isTold = false;
      for (let count = 0; count < MAX_TEXTS; count++) {
        const text = log.next();
        if (text === null) break;
        isTold ||= text === NOTICE;
      }
      return isTold ? Number.POSITIVE_INFINITY : 0;
    };
  }

  /** How far the clock has gone beyond the time that has passed. @param isSet by another clock */
  #watchClock(readMs: () => number, isSet = (_ms: number): boolean => false): () => number {
    const { clock } = this.#deps.env;
    let beforeMs = readMs() - clock.nowMs();
    let furthestMs = beforeMs;
    return () => {
      const ms = readMs();
      const offsetMs = ms - clock.nowMs();
      const jumpMs = offsetMs - beforeMs;
      // Two programs may set it in turns, or one may correct a clock that stands still.
      const isReturn = Math.abs(offsetMs - furthestMs) < JUMP_MS;
      beforeMs = offsetMs;
      furthestMs = Math.max(furthestMs, offsetMs);
      return jumpMs < JUMP_MS || isReturn || isSet(ms) ? 0 : jumpMs;
    };
  }
}

/**
 * What the hypervisor says is always news: the kernel's random numbers are the same in both copies
 * until then, and so are keys made before.
 */
const isAwaited = ({ awaitedMs }: Sign, pauseMs: number): boolean =>
  pauseMs < Number.POSITIVE_INFINITY &&
  (awaitedMs === Number.POSITIVE_INFINITY || Math.abs(pauseMs - awaitedMs) < JUMP_MS);
