/** Tests storing and reading the host key file. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { readHostKey, storeHostKey } from '../../../../../../lib/api/join/io/host-key-file.ts';

test('the host key is stored with mode 0600 and is ignored if its file is truncated', (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'host-key-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const prefix = join(folder, 'state/weave-');
  assert.equal(readHostKey(prefix), null);
  // Simulate a temporary file left behind by a router that was killed.
  storeHostKey(prefix, new Uint8Array(32));
  writeFileSync(`${prefix}host-key.new`, 'x', { mode: 0o644 });
  const seed = new Uint8Array(32).fill(7);
  storeHostKey(prefix, seed);
  assert.deepEqual(readHostKey(prefix), seed);
  assert.equal(statSync(`${prefix}host-key`).mode & 0o777, 0o600);
  // A truncated key is treated as missing.
  writeFileSync(`${prefix}host-key`, seed.subarray(0, 31));
  assert.equal(readHostKey(prefix), null);
});
