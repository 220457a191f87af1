/**
 * Replay protection for NaCl datagrams. Each direction has one filter for datagrams with the DF bit
 * and another for datagrams without it. Sequence numbers are divided into windows of 2^20. The
 * filter records every sequence number seen in the current and previous windows, and rejects all
 * older sequence numbers. Source: spec/weave-net-2/wire-protocol.md 10.5.
 *
 * The bitmaps consist of 2 KiB pages, which are allocated on demand and reused when the window
 * advances. A filter uses one page on an idle connection, and at most 256 KiB on a busy connection.
 */
const WINDOW_BITS = 20;
const PAGE_BITS = 14;
const PAGES_PER_WINDOW = 1 << (WINDOW_BITS - PAGE_BITS);
const WORDS_PER_PAGE = (1 << PAGE_BITS) / 32;

/**
 * A bitmap of the sequence numbers seen in one replay window. It is split into PAGES_PER_WINDOW
 * pages, which are allocated on demand.
 */
type Pages = (Uint32Array | undefined)[];

export class NaclReplayWindow {
  #windowIndex = 0;
  #currentBitmap: Pages = new Array(PAGES_PER_WINDOW).fill(undefined);
  /** Bitmap of the previous window, or null until the window first advances. */
  #previousBitmap: Pages | null = null;
  /** Zeroed bitmap pages that are available for reuse. */
  readonly #sparePages: Uint32Array[] = [];

  /**
   * Records the sequence number of an authenticated datagram. Returns false if it is a duplicate or
   * too old.
   * @param high31 Bits 32 to 62 of the sequence number.
   * @param low32 Bits 0 to 31 of the sequence number.
   */
  accept(high31: number, low32: number): boolean {
    const window = high31 * 4096 + (low32 >>> WINDOW_BITS);
    const ahead = window - this.#windowIndex;
    let pages = this.#currentBitmap;
    if (ahead < 0) {
      if (ahead < -1 || this.#previousBitmap === null) return false;
      pages = this.#previousBitmap;
    } else if (ahead > 0) {
      pages = this.#advance(window, ahead === 1);
    }
    const page = (low32 >>> PAGE_BITS) & (PAGES_PER_WINDOW - 1);
    let words = pages[page];
    if (words === undefined) {
      words = this.#sparePages.pop() ?? new Uint32Array(WORDS_PER_PAGE);
      pages[page] = words;
    }
    const word = (low32 >>> 5) & (WORDS_PER_PAGE - 1);
    const bit = 1 << (low32 & 31);
    const bits = words[word] as number;
    if ((bits & bit) !== 0) return false;
    words[word] = bits | bit;
    return true;
  }

  /**
   * Moves the replay filter to a new window of sequence numbers and returns that window's empty
   * bitmap. The old window's contents are kept only if the two windows are adjacent.
   */
  #advance(window: number, adjacent: boolean): Pages {
    const fresh = this.#previousBitmap ?? new Array(PAGES_PER_WINDOW).fill(undefined);
    this.#recycle(fresh);
    this.#previousBitmap = this.#currentBitmap;
    if (!adjacent) this.#recycle(this.#previousBitmap);
    this.#currentBitmap = fresh;
    this.#windowIndex = window;
    return fresh;
  }

  #recycle(pages: Pages): void {
    for (let i = 0; i < PAGES_PER_WINDOW; i++) {
      const words = pages[i];
      if (words === undefined) continue;
      words.fill(0);
      this.#sparePages.push(words);
      pages[i] = undefined;
    }
  }
}
