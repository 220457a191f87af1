/**
 * A set of flows that expire, in a buffer that several threads can share. It is four-way set
 * associative, so a lookup takes constant time and allocates nothing.
 *
 * There are no locks. If two threads add flows to one bucket concurrently, one flow may be lost
 * until its next packet.
 */

/**
 * The words of a key: an address on this host (4), a remote address (4), the ports and the IP
 * protocol. IPv4 addresses are mapped into ::ffff:0:0/96.
 */
export const FLOW_KEY = { local: 0, remote: 4, ports: 8, protocol: 9, words: 10 } as const;
/** An entry is a key, followed by the time in seconds at which it expires. */
const ENTRY_WORDS = FLOW_KEY.words + 1;
const BUCKET_WORDS = 4 * ENTRY_WORDS;

/** Allocates a table for 2^`bits` flows. Its pages use no memory until they are written. */
export const createFlowBuffer = (bits: number): SharedArrayBuffer =>
  new SharedArrayBuffer((4 * ENTRY_WORDS) << bits);

export class FlowTable {
  readonly #words: Int32Array;
  readonly #hashShift: number;

  constructor(buffer: SharedArrayBuffer) {
    this.#words = new Int32Array(buffer);
    this.#hashShift = 32 - Math.log2(this.#words.length / BUCKET_WORDS);
  }

  has(key: Int32Array, nowSeconds: number): boolean {
    const at = this.#find(key, this.#bucketOf(key));
    return at !== -1 && nowSeconds < (this.#words[at + FLOW_KEY.words] as number);
  }

  /**
   * Adds a flow, or extends its life. A full bucket gives up the flow that expires first.
   * @param evictsUntilSeconds The latest expiry time of a flow that may make room.
   * @returns False if there was no room.
   */
  add(key: Int32Array, untilSeconds: number, evictsUntilSeconds = untilSeconds): boolean {
    const words = this.#words;
    const bucket = this.#bucketOf(key);
    let at = this.#find(key, bucket);
    if (at === -1) {
      at = bucket;
      for (let other = at; other < bucket + BUCKET_WORDS; other += ENTRY_WORDS) {
        if ((words[other + FLOW_KEY.words] as number) < (words[at + FLOW_KEY.words] as number))
          at = other;
      }
      if ((words[at + FLOW_KEY.words] as number) > evictsUntilSeconds) return false;
      words.set(key, at);
    }
    // Skipping the write keeps the cache line shared between threads.
    if (words[at + FLOW_KEY.words] !== untilSeconds) words[at + FLOW_KEY.words] = untilSeconds;
    return true;
  }

  clear(): void {
    this.#words.fill(0);
  }

  #bucketOf(key: Int32Array): number {
    const local = Math.imul(key[FLOW_KEY.local + 3] as number, 0x9e37_79b1);
    const remote = Math.imul(local ^ (key[FLOW_KEY.remote + 3] as number), 0x85eb_ca6b);
    const hash = Math.imul(remote ^ (remote >>> 15) ^ (key[FLOW_KEY.ports] as number), 0xc2b2_ae35);
    return (hash >>> this.#hashShift) * BUCKET_WORDS;
  }

  #find(key: Int32Array, bucket: number): number {
    const words = this.#words;
    for (let at = bucket; at < bucket + BUCKET_WORDS; at += ENTRY_WORDS) {
      let i = FLOW_KEY.words - 1;
      while (i >= 0 && words[at + i] === key[i]) i--;
      if (i < 0) return at;
    }
    return -1;
  }
}
