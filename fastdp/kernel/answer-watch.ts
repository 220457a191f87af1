/**
 * Notices that frames leave over a path and nothing comes back.
 *
 *   answered ──frames leave, or a stream ends──▶ asking ──▶ doubted ──▶ dead
 *       ▲──────────────── a frame or an answer comes ─────────┘
 *
 * A router that stands still gives no answer, but its kernel goes on. So the path counts as dead
 * only if frames have left in vain, too.
 */

/** How often both ends look at the kernel's counters. */
export const LOOK_MS = 200;
export const MAX_ROUND_TRIP_MS = 3_000;
/** Beyond a round trip, until the path is doubted; from then on until it is dead. */
const DOUBT_MS = 300;
const DEAD_MS = 600;
/** Frames in both directions for so long are a stream, whose end may be the fault itself. */
const STREAM_MS = 2 * LOOK_MS;

export class AnswerWatch {
  roundTripMs = MAX_ROUND_TRIP_MS;
  #state: 'answered' | 'asking' | 'doubted' | 'dead' = 'answered';
  #untilMs = 0;
  /** Frames have left since the last answer. */
  #isInVain = false;
  /** First and last look of the latest series at which frames had left. */
  #streamMs = { from: 0, to: Number.NEGATIVE_INFINITY };

  /** The other end is to be asked. */
  get isAsking(): boolean {
    return this.#state === 'asking' || this.#state === 'doubted';
  }

  get isDead(): boolean {
    return this.#state === 'dead' && this.#isInVain;
  }

  /** null: nothing is awaited. */
  get deadlineMs(): number | null {
    return this.isAsking ? this.#untilMs : null;
  }

  /** At each look at the kernel's counters. */
  handleFrames(haveLeft: boolean, haveCome: boolean, nowMs: number): void {
    const { from, to } = this.#streamMs;
    const hasEnded = !haveLeft && to - from >= STREAM_MS && nowMs - to >= LOOK_MS / 2;
    if (haveLeft) this.#streamMs = { from: nowMs - to > STREAM_MS ? nowMs : from, to: nowMs };
    else if (hasEnded) this.#streamMs = { from: to, to };
    if (haveCome) {
      this.handleAnswer();
      return;
    }
    this.#isInVain ||= haveLeft;
    if (this.#state !== 'answered' || !(haveLeft || hasEnded)) return;
    this.#state = 'asking';
    this.#untilMs = nowMs + DOUBT_MS + this.roundTripMs;
  }

  handleAnswer(): void {
    this.#state = 'answered';
    this.#isInVain = false;
  }

  /** @returns whether the path is doubted from now on. */
  handleTimeout(nowMs: number): boolean {
    if (!this.isAsking || nowMs < this.#untilMs) return false;
    this.#state = this.#state === 'asking' ? 'doubted' : 'dead';
    // Time in which this thread was busy doesn't count.
    this.#untilMs = nowMs + DEAD_MS;
    return this.#state === 'doubted';
  }
}
