/**
 * Database files recorded from Weave Net 2. See data/original-database.json for how they were made.
 */
import { gunzipSync } from 'node:zlib';
import { loadVectors } from './vectors.ts';

const files =
  loadVectors<Readonly<Record<'small' | 'grown' | 'wide', string>>>('original-database.json');

/** Returns a fresh copy of a recorded database file. */
export function legacyDatabase(which: keyof typeof files): Buffer {
  return gunzipSync(Buffer.from(files[which], 'base64'));
}
