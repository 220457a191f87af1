/**
 * Detects the gossip channels on which a newly connected router is still downloading the state of a
 * large network (the initial sync).
 *
 * During the download, the router does not relay the updates that it receives, because its
 * neighbours already have them. It does not compare state digests with other neighbours either,
 * because it would then fetch the missing state twice. When the updates stop arriving, the router
 * compares digests once with each neighbour.
 */

/**
 * An initial sync is assumed to be in progress on a gossip channel after this many updates have
 * arrived less than QUIET_MS apart. Only updates that change the size of the channel's state are
 * counted.
 */
const MIN_UPDATES = 64;
const QUIET_MS = 500;
/**
 * How long after the router's first connection a burst of updates can be treated as an initial
 * sync. Without this limit, a flood of updates could stop the router from relaying gossip
 * indefinitely.
 */
const WINDOW_MS = 30_000;

export class InitialSyncTracker {
  /** The size and expected end time of the current burst of updates, keyed by gossip channel. */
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

  /** The time at which to call `takeFinished`, or Infinity if no initial sync is in progress. */
  get nextFinishAtMs(): number {
    let dueMs = Number.POSITIVE_INFINITY;
    for (const { updates, endMs } of this.#bursts.values()) {
      if (updates >= MIN_UPDATES) dueMs = Math.min(dueMs, endMs);
    }
    return dueMs;
  }

  /** Returns the gossip channels whose initial sync has finished since the last call. */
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
