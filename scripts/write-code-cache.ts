/**
 * Runs a bundle, and then writes its V8 code cache, which contains the functions that the run has
 * compiled. Compiling all of them would make the cache slower to load than no cache. A cache works
 * only with the Node version that wrote it, so packages run this with their own Node binary.
 *
 *   node write-code-cache.js BUNDLE [ARGUMENT...]
 */
import { readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { basename, dirname, join } from 'node:path';
import {
  encodeCodeCache,
  getCodeCachePath,
  runBundle,
  withoutCompilationCache,
} from '../lib/core/io/code-cache.ts';

const [path = ''] = process.argv.splice(2, 1);
for (const name of readdirSync(dirname(path)))
  if (name.startsWith(`${basename(path)}.`)) rmSync(join(dirname(path), name));
const script = runBundle(path, true);
process.on('exit', () => {
  const cachedData = withoutCompilationCache(() => script.createCachedData());
  const cache = encodeCodeCache(readFileSync(path), cachedData);
  writeFileSync(getCodeCachePath(path), cache, { mode: 0o644 });
});
