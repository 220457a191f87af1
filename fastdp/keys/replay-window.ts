/**
 * A sliding-window replay filter for the datagrams of one key, implemented as a ring of bits.
 * Checking and recording are separate steps, so that a replay is rejected before decryption and a
 * forgery is never recorded. Source: RFC 6479.
 */
const BITS = 1 << 17;
const WORDS = BITS / 32;
const WORD_MASK = WORDS - 1;
/**
 * Number of recent datagram counters that the replay filter tracks. It is 32 less than the number
 * of bits in the bitmap, because the bitmap is cleared one 32-bit word at a time.
 */
export const REPLAY_WINDOW_SIZE = BITS - 32;

/** A replay filter for unsigned 32-bit counters. */
export class ReplayWindow {
  /** The 16 KiB bitmap, allocated on first use so that an unused key costs no memory. */
  #bitmap: Uint32Array | null = null;
  /** The highest recorded counter plus one. */
  #nextCounter = 0;

  /** Returns false if the counter has already been seen or is older than the window. */
  isFresh(number: number): boolean {
    if (number >= this.#nextCounter) return true;
    if (this.#nextCounter - number > REPLAY_WINDOW_SIZE) return false;
    const words = this.#bitmap as Uint32Array;
    const word = words[(number >>> 5) & WORD_MASK] as number;
    return (word & (1 << (number & 31))) === 0;
  }

  /** Records the counter of an authenticated datagram. `isFresh` must have returned true for it. */
  markSeen(number: number): void {
    this.#bitmap ??= new Uint32Array(WORDS);
    const words = this.#bitmap;
    if (number >= this.#nextCounter) {
      // Clear the words that the window advances over, because the circular bitmap still holds old
      // bits there.
      const top = this.#nextCounter === 0 ? -1 : (this.#nextCounter - 1) >>> 5;
      const last = number >>> 5;
      for (let i = Math.max(top + 1, last - WORD_MASK); i <= last; i++) words[i & WORD_MASK] = 0;
      this.#nextCounter = number + 1;
    }
    const at = (number >>> 5) & WORD_MASK;
    words[at] = (words[at] as number) | (1 << (number & 31));
  }
}
