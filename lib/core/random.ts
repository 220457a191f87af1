/**
 * The random source interface. Components receive their source as a dependency, so that simulations
 * are reproducible from a seed.
 */
export interface Random {
  bytes(count: number): Uint8Array;
  /** Returns a uniformly distributed unsigned 64-bit integer. */
  uint64(): bigint;
  /** Returns a uniformly distributed number in [0, 1). */
  float(): number;
}

/** Returns a uniformly distributed integer in [0, limit). */
export function randomIntBelow(random: Random, limit: number): number {
  return Math.floor(random.float() * limit);
}
