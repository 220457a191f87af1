/**
 * Copies between buffers without allocating. If both are parts of the same memory, the copy is made
 * within it; short copies are made byte by byte; only other copies need a view.
 */
import { copyBytes } from './datagram-layout.js';

/** Up to here a loop is faster than the call. */
const LOOP_BYTES = 64;

export class Copier {
  /** The whole memory that copies are cheapest in. */
  readonly #memory: Uint8Array;
  /** Offsets of arrays in that memory; −1: elsewhere. Reading an array's `buffer` is slow. */
  readonly #bases = new WeakMap<Uint8Array, number>();
  #from: Uint8Array | null = null;
  #fromBase = -1;
  #to: Uint8Array | null = null;
  #toBase = -1;

  /** @param home any array in that memory. */
  constructor(home: Uint8Array) {
    this.#memory = new Uint8Array(home.buffer);
  }

  /** The ranges may not overlap. */
  copy(
    from: Uint8Array,
    fromOffset: number,
    to: Uint8Array,
    toOffset: number,
    count: number,
  ): void {
    if (count <= LOOP_BYTES) {
      for (let i = 0; i < count; i++) to[toOffset + i] = from[fromOffset + i] as number;
      return;
    }
    if (from !== this.#from) {
      this.#from = from;
      this.#fromBase = this.#baseOf(from);
    }
    if (to !== this.#to) {
      this.#to = to;
      this.#toBase = this.#baseOf(to);
    }
    if (this.#fromBase < 0 || this.#toBase < 0) {
      copyBytes(from, fromOffset, to, toOffset, count);
      return;
    }
    const start = this.#fromBase + fromOffset;
    this.#memory.copyWithin(this.#toBase + toOffset, start, start + count);
  }

  #baseOf(bytes: Uint8Array): number {
    let base = this.#bases.get(bytes);
    if (base === undefined) {
      base = bytes.buffer === this.#memory.buffer ? bytes.byteOffset : -1;
      this.#bases.set(bytes, base);
    }
    return base;
  }
}
