/**
 * Runs every fuzz target briefly, first on its seeds and then on mutated inputs. `npm run fuzz`
 * runs a million inputs.
 *
 * @suite ci
 * @tools aegis
 */
import { test } from 'node:test';
import { loadTargets } from '../../fuzz/load-targets.ts';
import { Mutator } from '../../fuzz/mutator.ts';
import { searchSize } from '../../support/thoroughness.ts';

const INPUTS = searchSize(300, 20_000);

for (const { name, seeds, run, skip = false } of await loadTargets()) {
  test(`the fuzz target ${name} handles mutated input without crashing`, { skip }, () => {
    for (const seed of seeds) run(seed.slice());
    const mutator = new Mutator(seeds);
    for (let number = 1; number <= INPUTS; number++) {
      try {
        run(mutator.make(number).slice());
      } catch (error) {
        throw new Error(`input ${number}: npm run fuzz -- --target '${name}'`, { cause: error });
      }
    }
  });
}
