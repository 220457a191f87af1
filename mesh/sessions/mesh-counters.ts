/**
 * Mesh event counters, keyed by stable name. Some names embed error codes, so the number of names
 * is capped.
 */

/** Maximum number of counter names. Any further names are counted as `other`. */
const MAX_NAMES = 256;

export class MeshCounters {
  /** Event counts by name. The map holds at most MAX_NAMES entries. */
  readonly #counts = new Map<string, number>();

  add(name: string): void {
    const known = this.#counts.has(name) || this.#counts.size < MAX_NAMES;
    const key = known ? name : 'other';
    this.#counts.set(key, (this.#counts.get(key) ?? 0) + 1);
  }

  all(): Record<string, number> {
    return Object.fromEntries(this.#counts);
  }
}
