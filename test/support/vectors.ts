/** Loads the test vectors recorded from Weave Net 2. See test/vectors/README.md. */
import { existsSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';

/** The repository root, found by searching upwards from the compiled file. */
export const projectRoot = findRoot(dirname(fileURLToPath(import.meta.url)));

function findRoot(from: string): string {
  if (existsSync(join(from, 'package.json'))) return from;
  const parent = dirname(from);
  if (parent === from) throw new Error('package.json not found above the tests');
  return findRoot(parent);
}

/** Parses a JSON test vector file. The result is cast to `T` without validation. */
export function loadVectors<T>(file: string): T {
  return JSON.parse(readFileSync(join(projectRoot, 'test/vectors/data', file), 'utf8')) as T;
}
