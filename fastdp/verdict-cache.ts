/** A direct-mapped cache of the verdicts of a table that is too slow to search for every frame. */

const CACHE_BITS = 12;
export const NO_VERDICT = 0;

export class VerdictCache {
  /** The key of the next `lookUp` or `store`, which the caller fills in. */
  readonly key: Int32Array;
  /** An entry is a key, followed by its verdict. */
  readonly #entries: Int32Array;
  #at = 0;

  constructor(keyWords: number) {
    this.key = new Int32Array(keyWords);
    this.#entries = new Int32Array((keyWords + 1) << CACHE_BITS);
  }

  /** Returns the verdict for `key`, or `NO_VERDICT`. */
  lookUp(): number {
    const { key } = this;
    let hash = 0;
    for (let i = 0; i < key.length; i++)
      hash = Math.imul(hash ^ (hash >>> 15) ^ (key[i] as number), 0x9e37_79b1);
    const at = (key.length + 1) * (hash >>> (32 - CACHE_BITS));
    this.#at = at;
    for (let i = 0; i < key.length; i++) if (this.#entries[at + i] !== key[i]) return NO_VERDICT;
    return this.#entries[at + key.length] as number;
  }

  /** Stores and returns the verdict for the key that `lookUp` has just missed. */
  store(verdict: number): number {
    this.#entries.set(this.key, this.#at);
    this.#entries[this.#at + this.key.length] = verdict;
    return verdict;
  }

  clear(): void {
    this.#entries.fill(0);
  }
}
