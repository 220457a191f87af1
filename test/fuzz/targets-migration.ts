/**
 * Fuzzes the reader for Weave Net 2's database, which must reject corrupt files with a DecodeError.
 */
import { DecodeError } from '../../core/errors.js';
import { readOriginalState } from '../../router/state/legacy/decode-state.js';
import { originalDatabase } from '../support/original-database.js';
import type { FuzzTarget } from './target.js';

function readDatabase(input: Uint8Array): void {
  try {
    readOriginalState(input);
  } catch (error) {
    if (!(error instanceof DecodeError)) throw error;
  }
}

export const targets: FuzzTarget[] = [
  {
    name: 'original-database',
    seeds: [originalDatabase('small'), originalDatabase('wide')],
    run: readDatabase,
  },
];
