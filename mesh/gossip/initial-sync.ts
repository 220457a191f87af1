/**
 * Detects the channels on which a router is still downloading the state of a large network. Its
 * neighbours already have that state, so relaying it is pointless. Comparing digests with another
 * neighbour would download the remainder a second time. The router therefore does neither until the
 * download pauses, and then compares digests once with each neighbour.
 */

/**
 * A channel counts as downloading once this many messages have changed the size of its state,
 * without a pause of QUIET_MS.
 */
const MIN_UPDATES = 64;
const QUIET_MS = 500;
/**
 * Downloads are detected only for this long after the first connection, so that a flood of updates
 * cannot suppress relaying indefinitely.
 */
const WINDOW_MS = 30_000;

export class InitialSyncTracker {
  /** The current burst of updates on each registered channel. */
  readonly #bursts = new Map<string, { readonly updates: number; readonly endMs: number }>();
  #windowEndMs = Number.NEGATIVE_INFINITY;

  /** Called when a router without neighbours gets its first connection. */
  start(nowMs: number): void {
    this.#windowEndMs = nowMs + WINDOW_MS;
  }

  noteUpdate(channel: string, nowMs: number): void {
    if (nowMs >= this.#windowEndMs) return;
    const { updates = 0, endMs = 0 } = this.#bursts.get(channel) ?? {};
    const continues = nowMs < endMs || this.isDownloading(channel);
    this.#bursts.set(channel, { updates: continues ? updates + 1 : 1, endMs: nowMs + QUIET_MS });
  }

  isDownloading(channel: string): boolean {
    return (this.#bursts.get(channel)?.updates ?? 0) >= MIN_UPDATES;
  }

  /** The time at which `takeFinished` is next due, or Infinity. */
  get dueMs(): number {
    let dueMs = Number.POSITIVE_INFINITY;
    for (const { updates, endMs } of this.#bursts.values()) {
      if (updates >= MIN_UPDATES) dueMs = Math.min(dueMs, endMs);
    }
    return dueMs;
  }

  /** Returns the channels whose download has ended since the last call. */
  takeFinished(nowMs: number): string[] {
    const finished: string[] = [];
    for (const [channel, { updates, endMs }] of this.#bursts) {
      if (nowMs < endMs) continue;
      this.#bursts.delete(channel);
      if (updates >= MIN_UPDATES) finished.push(channel);
    }
    return finished;
  }
}
