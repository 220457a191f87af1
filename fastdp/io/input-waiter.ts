/**
 * Decides how the data plane thread waits for input. Waking up costs about as much CPU time as
 * forwarding a packet, and delays the packet too, so the best way depends on the traffic:
 *
 *   traffic                               wait
 *   a request and its reply, in turn      busy-poll for the reply, within a CPU budget
 *   a rapid stream in one direction       pause briefly, then handle several frames together
 *   other rapid traffic                   yield once, so that workloads can send more; then sleep
 *   anything else                         sleep
 */
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import type { DataPlaneCounters } from '../counters.ts';

/** The longest time to busy-poll. It is roughly the RTT between workloads on two nearby hosts. */
const BUSY_POLL_MS = 0.25;
/** The share of one CPU core that busy polling may use. */
export const BUSY_POLL_CPU_SHARE = 0.5;
/** The busy-polling time that may be used without regard to that share. */
export const BUSY_POLL_BURST_MS = 20;
/** The most CPU time that one poll can take. Any further time went to other threads. */
const MAX_POLL_COST_MS = 0.02;
/** A prompt reply adds 1 to a direction's score, and any other outcome subtracts REPLY_PENALTY. */
const MAX_REPLY_SCORE = 8;
const REPLY_PENALTY = 2;
const BUSY_POLL_SCORE = 4;
/** A request or a reply is at most this many frames, such as an ACK followed by data. */
const MAX_EXCHANGE_FRAMES = 2;

/** The pause between the batches of a stream. The kernel adds up to 50 µs of timer slack. */
const STREAM_PAUSE_MICROSECONDS = 250;
/**
 * Frames form a stream if this many follow each other in one direction, at most STREAM_GAP_MS apart
 * on average. A smaller number would delay clients that send their requests at the same time.
 */
const STREAM_FRAMES = 64;
const STREAM_GAP_MS = 0.25;
/** Batches of this size already share their wake-up well enough. */
const FULL_BATCH_FRAMES = 32;

const Direction = { none: 0, outbound: 1, inbound: 2, both: 3 } as const;

export interface InputWaiterOptions {
  readonly busyPolls: boolean;
  readonly batchesStreams: boolean;
}

export interface InputWaiterDeps {
  readonly counters: Pick<DataPlaneCounters, 'framesCaptured' | 'framesInjected' | 'framesRelayed'>;
  /**
   * Waits for file descriptors to become ready, like poll(2), and returns how many are ready.
   * `timeoutMs` must be an integer. A timeout of 0 returns immediately.
   */
  readonly poll: (timeoutMs: number) => number;
  /** Yields the CPU to other threads. */
  readonly yield: () => void;
  readonly sleepMicroseconds: (microseconds: number) => void;
  /** High-resolution clock, in milliseconds. */
  readonly preciseMs: () => number;
}

export class InputWaiter {
  /** Number of times that busy polling found input before the thread had to sleep. */
  busyPollHits = 0;
  /** Whether the last wait probably ended with a single frame waiting. */
  expectsSingleFrame = false;
  readonly #options: InputWaiterOptions;
  readonly #deps: InputWaiterDeps;
  /** The CPU budget, in milliseconds of busy polling. */
  readonly #budget: TokenBucket;
  /** How reliably a frame in each direction is followed by a prompt reply. */
  readonly #replyScores = new Int32Array(4);
  #framesCaptured = 0;
  #framesInjected = 0;
  #framesRelayed = 0;
  /** When the last wait ended, and the time since the end of the wait before it. */
  #wokeAtMs: number;
  #intervalMs = Number.POSITIVE_INFINITY;
  /** The direction of the frames in the previous iteration. */
  #direction: number = Direction.none;
  /** Number of frames that have rapidly followed each other in that direction. */
  #streamFrames = 0;

  constructor(options: InputWaiterOptions, deps: InputWaiterDeps) {
    this.#options = options;
    this.#deps = deps;
    this.#wokeAtMs = deps.preciseMs();
    const budget = { capacity: BUSY_POLL_BURST_MS, refillMs: 1 / BUSY_POLL_CPU_SHARE };
    this.#budget = new TokenBucket(budget, this.#wokeAtMs);
  }

  /**
   * Waits for input, and returns the time afterwards in whole milliseconds. V8 would allocate a
   * fractional number on the heap each time that it is passed between functions.
   * @param timeoutMs A non-negative integer.
   */
  wait(timeoutMs: number): number {
    const deps = this.#deps;
    const frames = this.#observeTraffic();
    const isStream =
      this.#streamFrames >= STREAM_FRAMES && frames > 0 && frames < FULL_BATCH_FRAMES;
    const pauses = timeoutMs > 0 && isStream && this.#options.batchesStreams;
    const expectsReply =
      frames > 0 && (this.#replyScores[this.#direction] as number) >= BUSY_POLL_SCORE;
    const isRapid = frames > 0 && this.#intervalMs <= frames * STREAM_GAP_MS;
    this.expectsSingleFrame = timeoutMs > 0 && frames <= 1 && (expectsReply || !isRapid) && !pauses;
    const mayPoll = timeoutMs > 0 && this.#options.busyPolls;
    if (pauses) deps.sleepMicroseconds(STREAM_PAUSE_MICROSECONDS);
    else if (mayPoll && isRapid && !expectsReply) deps.yield();
    if (pauses || !mayPoll || !expectsReply || !this.#busyPoll()) deps.poll(timeoutMs);
    const nowMs = deps.preciseMs();
    this.#intervalMs = nowMs - this.#wokeAtMs;
    this.#wokeAtMs = nowMs;
    return Math.floor(nowMs);
  }

  /** Classifies the frames that were handled since the last wait, and returns their number. */
  #observeTraffic(): number {
    const { framesCaptured, framesInjected, framesRelayed } = this.#deps.counters;
    // A relayed frame may be a request or a reply, so it counts in both directions.
    const relayed = framesRelayed - this.#framesRelayed;
    this.#framesRelayed = framesRelayed;
    const sent = framesCaptured - this.#framesCaptured + relayed;
    const received = framesInjected - this.#framesInjected + relayed;
    this.#framesCaptured = framesCaptured;
    this.#framesInjected = framesInjected;
    const frames = sent + received;
    if (frames === 0) return 0;
    const direction = (sent > 0 ? Direction.outbound : 0) | (received > 0 ? Direction.inbound : 0);
    const previous = this.#direction;
    this.#direction = direction;
    const isOneWay = direction === Direction.outbound || direction === Direction.inbound;

    if (!isOneWay || direction !== previous) this.#streamFrames = 0;
    else if (this.#intervalMs > frames * STREAM_GAP_MS) this.#streamFrames >>= 1;
    else this.#streamFrames = Math.min(this.#streamFrames + frames, 4 * STREAM_FRAMES);

    if (previous === Direction.outbound || previous === Direction.inbound) {
      const isReply = isOneWay && direction !== previous && frames <= MAX_EXCHANGE_FRAMES;
      // The interval includes the time that it takes to forward a frame and to wake up.
      const change = isReply && this.#intervalMs <= 1.5 * BUSY_POLL_MS ? 1 : -REPLY_PENALTY;
      const score = (this.#replyScores[previous] as number) + change;
      this.#replyScores[previous] = Math.max(0, Math.min(MAX_REPLY_SCORE, score));
    }
    return frames;
  }

  /** Polls for up to BUSY_POLL_MS. Returns false if no input arrived or the budget is used up. */
  #busyPoll(): boolean {
    const { poll, preciseMs, yield: yieldCpu } = this.#deps;
    const startMs = preciseMs();
    if (!this.#budget.tryTake(startMs, BUSY_POLL_MS)) return false;
    let spentMs = 0;
    for (let nowMs = startMs; nowMs < startMs + BUSY_POLL_MS;) {
      if (poll(0) > 0) {
        this.#budget.refund(Math.max(0, BUSY_POLL_MS - spentMs));
        this.busyPollHits++;
        return true;
      }
      yieldCpu();
      const beforeMs = nowMs;
      nowMs = preciseMs();
      spentMs += Math.min(nowMs - beforeMs, MAX_POLL_COST_MS);
    }
    // Replies that are slightly too late would otherwise count as prompt, and keep it polling.
    this.#replyScores[this.#direction] = -1;
    return false;
  }
}
