/** What `weave reset` takes for remains of a router. */
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { removeStoredFiles, storedFiles } from '../../../api/io/stored-files.js';

test('all that routers have stored is found, with copies, but not the lock', (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'stored-files-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const stored = ['state.json', 'ipam.json.other-range-1', 'data.db', '-netdata.db', 'host-key'];
  for (const prefix of ['weave', '']) {
    const path = `${folder}/${prefix}`;
    assert.deepEqual(storedFiles(path), []);
    for (const name of [...stored, 'lock', 'notes.txt']) writeFileSync(path + name, '');
    assert.deepEqual(storedFiles(path).sort(), stored.map((name) => path + name).sort());
    for (const name of [...stored, 'lock', 'notes.txt']) rmSync(path + name);
  }
  assert.deepEqual(storedFiles(join(folder, 'absent/weave')), []);
});

test('keys that a killed router has copied for its rehearsal go with the others', (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'stored-files-'));
  t.after(() => rmSync(folder, { recursive: true }));
  mkdirSync(join(folder, 'weaverehearsal'));
  writeFileSync(join(folder, 'weaverehearsal', 'host-key'), '');
  assert.deepEqual(removeStoredFiles(join(folder, 'weave')), []);
  assert.deepEqual(readdirSync(folder), []);
});
