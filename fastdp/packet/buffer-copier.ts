/**
 * Copies bytes between buffers while avoiding allocation. Short copies use a loop, and copies
 * within one ArrayBuffer use `copyWithin`. Only the remaining cases allocate a view.
 */
import { copyBytes } from './datagram-layout.ts';

/** Size up to which a byte loop is faster than a native call. */
const LOOP_BYTES = 64;

export class BufferCopier {
  /** A view of the entire shared ArrayBuffer. */
  readonly #memory: Uint8Array;
  /**
   * Caches the byte offset of each Uint8Array within the shared ArrayBuffer. The value is −1 if the
   * array uses a different ArrayBuffer. The cache avoids reading the slow `.buffer` property on
   * every copy.
   */
  readonly #byteOffsets = new WeakMap<Uint8Array, number>();
  #lastSource: Uint8Array | null = null;
  #lastSourceOffset = -1;
  #lastDestination: Uint8Array | null = null;
  #lastDestinationOffset = -1;

  /** Creates a copier that is optimised for the ArrayBuffer that backs `sharedBytes`. */
  constructor(sharedBytes: Uint8Array) {
    this.#memory = new Uint8Array(sharedBytes.buffer);
  }

  /** Copies `count` bytes. The source and destination ranges must not overlap. */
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
    if (from !== this.#lastSource) {
      this.#lastSource = from;
      this.#lastSourceOffset = this.#byteOffsetOf(from);
    }
    if (to !== this.#lastDestination) {
      this.#lastDestination = to;
      this.#lastDestinationOffset = this.#byteOffsetOf(to);
    }
    if (this.#lastSourceOffset < 0 || this.#lastDestinationOffset < 0) {
      copyBytes(from, fromOffset, to, toOffset, count);
      return;
    }
    const start = this.#lastSourceOffset + fromOffset;
    this.#memory.copyWithin(this.#lastDestinationOffset + toOffset, start, start + count);
  }

  #byteOffsetOf(bytes: Uint8Array): number {
    let base = this.#byteOffsets.get(bytes);
    if (base === undefined) {
      base = bytes.buffer === this.#memory.buffer ? bytes.byteOffset : -1;
      this.#byteOffsets.set(bytes, base);
    }
    return base;
  }
}
