/** Exports fast-check with a fixed seed. By default, it takes a new seed from the clock. */
import * as fc from 'fast-check';
import { SEED_OFFSET } from './seed.ts';

fc.configureGlobal({ seed: 1 + SEED_OFFSET });

export { fc };
