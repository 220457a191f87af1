/** Tests which of a container's mounts count as stored data. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { inspectContainer } from '../../../../workloads/registry/container-inspector.ts';

const DATA = '/var/lib/postgresql/data';

test('local volumes count as stored data, and so do bind mounts over declared volumes', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'weave-engine-'));
  const socket = join(directory, 'engine.sock');
  let reply = '';
  const engine = createServer((_request, response) => response.end(reply)).listen(socket);
  t.after(() => {
    engine.close();
    rmSync(directory, { recursive: true, force: true });
  });
  await once(engine, 'listening');
  const storesData = async (mount: object, volumes: object | null = { [DATA]: {} }) => {
    const Mounts = [{ RW: true, ...mount }];
    reply = JSON.stringify({ Id: 'a'.repeat(64), State: {}, Config: { Volumes: volumes }, Mounts });
    return (await inspectContainer([socket], 'db'))?.hasWritableVolume;
  };
  assert.equal(await storesData({ Type: 'volume', Driver: 'local' }, null), true);
  assert.equal(await storesData({ Type: 'volume', Driver: 'rclone', Destination: DATA }), false);
  assert.equal(await storesData({ Type: 'bind', Destination: DATA }), true);
  assert.equal(await storesData({ Type: 'bind', Destination: DATA }, null), false);
  assert.equal(await storesData({ Type: 'bind', Destination: DATA, RW: false }), false);
  assert.equal(await storesData({ Type: 'bind', Destination: '/app' }), false);
  assert.equal(await storesData({ Type: 'tmpfs', Destination: DATA }), false);
});
