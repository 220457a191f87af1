/** Tests looking up containers through the Docker API. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { createContainerEngines } from '../../../../workloads/registry/container-inspector.ts';
import { FakeEngine } from '../../../support/fakes/engine.ts';

const A = 'a'.repeat(64);
const B = 'b'.repeat(64);

async function rig(t: TestContext) {
  const folder = mkdtempSync(join(tmpdir(), 'engines-'));
  const sockets = ['first', 'second', 'none'].map((name) => join(folder, name));
  const [first, second] = await Promise.all(
    sockets.slice(0, 2).map((path) => FakeEngine.start(path)),
  );
  t.after(() => {
    first?.close();
    second?.close();
    rmSync(folder, { recursive: true });
  });
  return {
    first: first as FakeEngine,
    second: second as FakeEngine,
    engines: createContainerEngines(sockets),
  };
}

test('a container is found by name or ID prefix in any configured engine', async (t) => {
  const { first, second, engines } = await rig(t);
  first.containers.push({ id: A, name: 'blue', pid: 11 });
  second.containers.push({ id: B, name: 'green', pid: 12 });
  assert.deepEqual(await engines.findRunning('green'), { id: B, pid: 12 });
  assert.deepEqual(await engines.findRunning(A.slice(0, 12)), { id: A, pid: 11 });
  assert.equal(await engines.findRunning('red'), null);
});

test('listing container names skips stopped containers and failing engines', async (t) => {
  const { first, second, engines } = await rig(t);
  first.containers.push({ id: A, name: 'blue', pid: 11, links: ['/other/alias'] });
  second.containers.push({ id: B, name: 'green', pid: 0 });
  assert.deepEqual([...(await engines.listNames())], [[A, 'blue']]);
  first.failure = 500;
  assert.deepEqual([...(await engines.listNames())], []);
});
