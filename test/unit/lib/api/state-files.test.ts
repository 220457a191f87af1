/** Tests how `weave reset` finds and removes a router's state files. */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { mkdirSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { listSpooledRequests } from '../../../../lib/api/io/cni-spool.ts';
import { listStateFiles, removeStateFiles } from '../../../../lib/api/io/state-files.ts';

test('the list of state files includes their backups but not the lock file', (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'stored-files-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const stored = ['state.json', 'ipam.json.other-range-1', 'data.db', '-netdata.db', 'host-key'];
  for (const prefix of ['weave', '']) {
    const path = `${folder}/${prefix}`;
    assert.deepEqual(listStateFiles(path), []);
    for (const name of [...stored, 'lock', 'notes.txt']) writeFileSync(path + name, '');
    assert.deepEqual(listStateFiles(path).sort(), stored.map((name) => path + name).sort());
    for (const name of [...stored, 'lock', 'notes.txt']) rmSync(path + name);
  }
  assert.deepEqual(listStateFiles(join(folder, 'absent/weave')), []);
});

test('removing the state files also deletes key copies left behind by an interrupted dry run', (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'stored-files-'));
  t.after(() => rmSync(folder, { recursive: true }));
  mkdirSync(join(folder, 'weavedry-run'));
  writeFileSync(join(folder, 'weavedry-run', 'host-key'), '');
  assert.deepEqual(removeStateFiles(join(folder, 'weave')), []);
  assert.deepEqual(readdirSync(folder), []);
});

test('a CNI request that is only partly written is not queued', (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'weave-spool-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const module = new URL('../../../../lib/api/io/cni-spool.ts', import.meta.url);
  const source = `import('${module}').then((spool) => spool.spoolRequest('${folder}', 'key', 'x'.repeat(4096)))`;
  const { stderr } = spawnSync('sh', [
    '-c',
    'ulimit -f 1; exec "$0" -e "$1"',
    process.execPath,
    source,
  ]);
  assert.match(`${stderr}`, /EFBIG/);
  assert.deepEqual(listSpooledRequests(folder), []);
});
