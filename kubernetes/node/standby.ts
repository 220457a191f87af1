/**
 * Decides whether a pod whose router has handed over should start it again. Until the kubelet ends
 * this pod, it is what the node falls back to if the new one fails: a broken image must not cost a
 * node its network.
 */

/** What the router that runs now says when it is asked. `ended`: there is none. */
export type SuccessorState = 'ended' | 'silent' | 'not-ready' | 'ready';

/** Longer than a restart after a crash. */
const END_MS = 2_000;
/** It may be busy. */
const SILENCE_MS = 15_000;
/** Longer than it takes to connect, also while all nodes are busy. */
const READY_MS = 60_000;

export class Standby {
  /**
   * The first time without an answer since the last one; null: it answers. Not the last answer:
   * this container may have been paused since.
   */
  #silentSinceMs: number | null;
  #endedSinceMs: number | null = null;
  readonly #readyByMs: number;
  /** It may go on, then, while it answers. */
  #wasReady: boolean;

  /**
   * @param isReady this pod was ready until then. If not, its router would be no better, as while
   *   the API server is down, and the two would take over from each other.
   * @param nowMs when the other router took over.
   */
  constructor(isReady: boolean, nowMs: number) {
    this.#wasReady = !isReady;
    this.#silentSinceMs = nowMs;
    this.#readyByMs = nowMs + READY_MS;
  }

  /** @returns why to start again, as a sentence for the log; null: the other router may go on. */
  handleAnswer(state: SuccessorState, nowMs: number): string | null {
    this.#endedSinceMs = state === 'ended' ? (this.#endedSinceMs ?? nowMs) : null;
    this.#silentSinceMs = state === 'silent' ? (this.#silentSinceMs ?? nowMs) : null;
    if (state === 'ready') this.#wasReady = true;
    if (nowMs - (this.#endedSinceMs ?? nowMs) >= END_MS) return 'the other router has ended';
    const silentMs = nowMs - (this.#silentSinceMs ?? nowMs);
    if (silentMs >= SILENCE_MS) return 'the other router does not answer';
    // Once it was ready, what disturbs it later disturbs this one, too.
    if (!this.#wasReady && nowMs >= this.#readyByMs) {
      return 'the other router has not become ready since it took over';
    }
    return null;
  }
}
