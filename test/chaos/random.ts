/** Seeded random choices. */
import { seededRandom } from '../support/topology.ts';

export function createRandom(seed: number) {
  const { float } = seededRandom(seed);
  const below = (limit: number): number => Math.floor(float() * limit);
  return {
    below,
    chance: (probability: number): boolean => float() < probability,
    pick: <T>(choices: readonly T[]): T => choices[below(choices.length)] as T,
  };
}

export type Random = ReturnType<typeof createRandom>;
