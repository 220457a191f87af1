/** Tests that a bundle runs correctly whatever state its code cache is in. */

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { getCodeCachePath, runBundle } from '../../../../../lib/core/io/code-cache.ts';
import { DIST } from '../../../../support/bundles.ts';

test('a stale, damaged or missing code cache is ignored', (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'code-cache-'));
  t.after(() => rmSync(directory, { recursive: true }));
  const path = join(directory, 'a.bundle.js');
  const cachePath = getCodeCachePath(path);
  const write = (word: string): void =>
    writeFileSync(path, `(function () { globalThis.bundleResult = '${word}'; })`);
  const run = () => {
    const isCached = runBundle(path).cachedDataRejected === false;
    return [Reflect.get(globalThis, 'bundleResult'), isCached];
  };
  write('old');
  execFileSync(process.execPath, [join(DIST, 'scripts/write-code-cache.js'), path]);
  assert.equal(statSync(cachePath).mode & 0o022, 0, 'only the owner may write to the cache');
  assert.deepEqual(run(), ['old', true]);

  // V8 compares only the lengths of the sources, so it would run the old code.
  write('new');
  assert.deepEqual(run(), ['new', false]);

  write('old');
  const cache = readFileSync(cachePath);
  const flipped = Buffer.from(cache.toString('latin1').replace('old', 'bad'), 'latin1');
  for (const damaged of [flipped, cache.subarray(0, -8), Buffer.alloc(0)]) {
    writeFileSync(cachePath, damaged);
    assert.deepEqual(run(), ['old', false]);
  }
  rmSync(cachePath);
  assert.deepEqual(run(), ['old', false]);
});
