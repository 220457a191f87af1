/**
 * Runs each IPAM scenario twice: with the default tuning, and with a tuning under which three hosts
 * already form a large network. The second run covers paced handshakes, confirmed donations and
 * takeover votes without a ring, at the cost of simulating only a few hosts.
 */
import { DEFAULT_IPAM_TUNING, type IpamTuning } from '../../../ipam/tuning.ts';
import { forSeeds, type SeededRandom } from './seeded-random.ts';

/** The seed selects the tuning, so that `SIM_SEED` is enough to repeat a run. */
const FIRST_LARGE_SEED = 1_000_000;

export function forSeedsOfBothSizes(
  first: number,
  count: number,
  run: (random: SeededRandom) => void,
): void {
  forSeeds(first, count, run);
  forSeeds(FIRST_LARGE_SEED + first, count, run);
}

export function ipamTuningFor({ seed }: SeededRandom): IpamTuning {
  if (seed < FIRST_LARGE_SEED) return DEFAULT_IPAM_TUNING;
  const handshakeBatchMs = seed % 2 === 0 ? 250 : 25;
  return { ...DEFAULT_IPAM_TUNING, handshakeBatchSize: 1, handshakeBatchMs, askInsteadAfterMs: 0 };
}
