/**
 * Tests writing resolv.conf for a named network namespace when the host's root is mounted at
 * another path.
 */
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import {
  listManagedResolvConfs,
  writeNetnsResolvConf,
} from '../../../../../lib/core/io/netns-resolv-conf.ts';

test('the resolv.conf of a network namespace is updated only if weave attach wrote it', (t) => {
  const root = mkdtempSync(join(tmpdir(), 'weave-netns-'));
  t.after(() => rmSync(root, { recursive: true }));
  const resolver = { nameserver: '10.32.0.1', searchDomain: 'weave.local.' };
  const path = join(root, 'etc/netns/blue/resolv.conf');
  assert.equal(writeNetnsResolvConf('blue', resolver, root), null);
  assert.throws(() => readFileSync(path), { code: 'ENOENT' }, 'there is no such namespace');
  mkdirSync(join(root, 'run/netns/blue'), { recursive: true });
  for (const nameserver of ['10.32.0.1', '10.40.0.2']) {
    assert.equal(writeNetnsResolvConf('/run/netns/blue', { ...resolver, nameserver }, root), null);
    assert.match(readFileSync(path, 'utf8'), new RegExp(`^nameserver ${nameserver}$`, 'm'));
  }
  assert.deepEqual(listManagedResolvConfs(root), [path]);
  writeFileSync(path, 'nameserver 9.9.9.9\n');
  assert.deepEqual(listManagedResolvConfs(root), []);
  assert.equal(writeNetnsResolvConf('blue', resolver, root), null);
  assert.equal(readFileSync(path, 'utf8'), 'nameserver 9.9.9.9\n');
});
