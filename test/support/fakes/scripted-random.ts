/**
 * Deterministic random source that returns the ID and key of a recorded session, and then filler
 * bytes.
 */
import type { Random } from '../../../lib/core/random.ts';

const NOISE = 0x5a;

export class ScriptedRandom implements Random {
  readonly #id: bigint;
  #key: Uint8Array | null;

  constructor(id: bigint, key: Uint8Array) {
    this.#id = id;
    this.#key = key;
  }

  bytes(count: number): Uint8Array {
    const key = this.#key;
    this.#key = null;
    if (key === null) return new Uint8Array(count).fill(NOISE);
    if (key.length !== count)
      throw new Error(`the scripted random source cannot supply ${count} bytes`);
    return key;
  }

  uint64(): bigint {
    return this.#id;
  }

  float(): number {
    throw new Error('the scripted random source does not supply fractions');
  }
}
