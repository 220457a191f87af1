/** Tests the label cases that e2e/rules/identity.test.ts cannot produce with Docker and Compose. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { readOwnLabels } from '../../../../workloads/registry/container-inspector.ts';
import { FAKE_IMAGE_ID, FakeEngine } from '../../../support/fakes/engine.ts';

const SERVICE = {
  'com.docker.compose.project': 'shop',
  'com.docker.compose.service': 'db',
  'com.docker.compose.container-number': '1',
};

test('a label counts only if it cannot have come from the image', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'weave-engine-'));
  const socket = join(directory, 'engine.sock');
  const engine = await FakeEngine.start(socket);
  t.after(() => {
    engine.close();
    rmSync(directory, { recursive: true, force: true });
  });
  engine.imageLabels = { ...SERVICE, name: 'db' };
  const read = (given: Record<string, string>, imageId = FAKE_IMAGE_ID) =>
    readOwnLabels(socket, imageId, { ...engine.imageLabels, ...given });

  await t.test("another label does not vouch for the image's project or service", async () => {
    for (const key of ['owner', 'com.docker.compose.project', 'com.docker.compose.version'])
      assert.deepEqual(await read({ [key]: 'blog' }), { [key]: 'blog' });
  });

  await t.test('podman-compose vouches for the service, but not for other labels', async () => {
    const given = { 'io.podman.compose.config-hash': '12ab' };
    assert.deepEqual(await read(given), { ...SERVICE, ...given });
  });

  await t.test('a Podman container without an image keeps its labels', async () => {
    assert.deepEqual(await read({}, 'sha256:'), engine.imageLabels);
  });

  await t.test("if the engine fails, only a label with the image's ID is evidence", async () => {
    engine.failure = 500;
    assert.deepEqual(await read({ owner: 'me', 'com.docker.compose.image': 'sha256:12ab' }), {});
    assert.deepEqual(await read({ 'com.docker.compose.image': FAKE_IMAGE_ID }), SERVICE);
  });
});
