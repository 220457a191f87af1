/**
 * Lets Jazzer.js, a coverage-guided fuzzer, run the target that `FUZZ_TARGET` names. The target's
 * seeds are written to the directory `FUZZ_CORPUS`. test/README.md has the command.
 */
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { loadTargets } from './load-targets.ts';

const { FUZZ_TARGET: name, FUZZ_CORPUS: corpus = '.tmp/corpus' } = process.env;
const target = (await loadTargets()).find((candidate) => candidate.name === name);
if (target === undefined)
  throw new Error(`unknown fuzz target ${name}; see npm run fuzz -- --list`);
mkdirSync(corpus, { recursive: true });
for (const [index, seed] of target.seeds.entries()) writeFileSync(join(corpus, `${index}`), seed);

/** @public Jazzer.js calls this for each input. */
export const fuzz = (input: Buffer): void => target.run(Uint8Array.from(input));
