/** Generates reproducible malformed input for a router's ports. */

/** A small deterministic PRNG (xorshift32). */
export class SeededNumbers {
  #state: number;

  constructor(seed: number) {
    // Scramble the seed so that similar seeds diverge. The state must not be zero, or it would stay
    // zero.
    this.#state = (Math.imul(seed + 1, 0x9e3779b1) ^ 0x5bd1e995) >>> 0 || 1;
  }

  /** Returns a uniformly distributed 32-bit unsigned integer. */
  uint32(): number {
    let x = this.#state;
    x ^= x << 13;
    x ^= x >>> 17;
    x ^= x << 5;
    this.#state = x >>> 0;
    return this.#state;
  }

  below(limit: number): number {
    return this.uint32() % limit;
  }
}

export function seededBytes(seed: number, count: number): Uint8Array {
  const numbers = new SeededNumbers(seed);
  const bytes = new Uint8Array(count);
  for (let at = 0; at < count; at += 1) bytes[at] = numbers.uint32() >>> 24;
  return bytes;
}

/** A valid protocol header: the magic string and the minimum and maximum protocol versions. */
const GREETING = Buffer.from('weave\x01\x02', 'latin1');

/** Returns up to about 3 kB of zeros, random bytes, or a valid header followed by random bytes. */
export function garbageInput(seed: number): Uint8Array {
  const numbers = new SeededNumbers(seed);
  const body = seededBytes(seed, numbers.below(3000));
  switch (numbers.below(4)) {
    case 0:
      return new Uint8Array(body.length);
    case 1:
      return Buffer.concat([GREETING, body]);
    case 2:
      // Claim a message length of 4 GiB, as a malicious peer might.
      return Buffer.concat([GREETING, Buffer.from([0]), Buffer.from([255, 255, 255, 255]), body]);
    default:
      return body;
  }
}
