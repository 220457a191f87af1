/**
 * Fuzzes the reader for Weave Net 2's database, which must reject corrupt files with a DecodeError.
 */
import { DecodeError } from '../../lib/core/errors.ts';
import { readLegacyRouterState } from '../../router/state/legacy/decode-state.ts';
import { legacyDatabase } from '../support/original-database.ts';
import type { FuzzTarget } from './target.ts';

function readDatabase(input: Uint8Array): void {
  try {
    readLegacyRouterState(input);
  } catch (error) {
    if (!(error instanceof DecodeError)) throw error;
  }
}

export const targets: FuzzTarget[] = [
  {
    name: 'original-database',
    seeds: [legacyDatabase('small'), legacyDatabase('wide')],
    run: readDatabase,
  },
];
