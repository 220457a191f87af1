/** Tests finding and editing a container's /etc/hosts. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import {
  addHostsFileEntries,
  removeHostsFileEntries,
} from '../../../../../lib/core/etc-hosts/container-entries.ts';
import { findContainerHostsFile } from '../../../../../lib/core/etc-hosts/io/container-hosts-file.ts';
import { requireRoot } from '../../../../support/requirements.ts';

test("a container's own entries are disabled while it is attached, however many it has", () => {
  const lines = Array.from({ length: 100_000 }, (_, index) => `fd00::1 web # ${100_000 + index}\n`);
  const before = `127.0.0.1 localhost web\n${lines.join('')}`;
  const change = { hostnames: ['web'], addresses: ['10.32.0.1'], extraLines: [] };
  const after = addHostsFileEntries(before, change);
  assert.deepEqual(after.match(/^[^#\n].*/gm), ['127.0.0.1 localhost web', '10.32.0.1\tweb']);
  assert.ok(removeHostsFileEntries(after, change) === before);
});

test('a stopped container engine does not hide the containers of another engine', async (t) => {
  if (!requireRoot(t)) return;
  // Any two paths that root owns can stand in for the sockets.
  const stopped = mkdtempSync(join(tmpdir(), 'weave-engine-'));
  t.after(() => rmSync(stopped, { recursive: true }));
  const running = `${stopped}/.`;
  const body = JSON.stringify({ HostsPath: '/hosts', Config: { Hostname: 'web' } });
  const get = async (socket: string) => {
    if (socket === stopped) throw new Error('ECONNREFUSED');
    return { status: 200, body };
  };
  assert.deepEqual((await findContainerHostsFile('web', [stopped, running], get))?.hostnames, [
    'web',
  ]);
  await assert.rejects(findContainerHostsFile('web', [stopped], get), /ECONNREFUSED/);
});

test('an internal error of the engine does not mean that the container is missing', async (t) => {
  if (!requireRoot(t)) return;
  // Root owns this file's private temporary directory, even in a user namespace.
  const find = (status: number) =>
    findContainerHostsFile('web', [tmpdir()], async () => ({ status, body: '{}' }));
  await assert.rejects(find(500), /HTTP 500/);
  assert.equal(await find(404), null);
});
