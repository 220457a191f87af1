/** Tests what the router keeps when it restarts within its process. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { Router } from '../../../router/router.ts';
import type { RouterInstance } from '../../../router/router-instance.ts';
import { fake, testContext } from '../../support/context.ts';
import { loadRouterConfig } from '../../support/load-router-config.ts';

/** Creates a router whose instances only record their settings, and the peers set later. */
function setUp(t: TestContext) {
  const folder = mkdtempSync(join(tmpdir(), 'weave-router-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const ignore = (): void => {};
  const started: unknown[] = [];
  const reloadedPeers: string[] = [];
  const router = new Router(
    loadRouterConfig([`--db-prefix=${folder}/`, 'old']),
    { ...testContext(), describeOptions: () => ({ options: {}, hasSuccessor: false }) },
    async ({ config: { peers, sampleFlows } }) => {
      started.push({ peers, sampleFlows });
      const setPeers = async (list: readonly string[]) => void reloadedPeers.push(...list);
      return fake<RouterInstance>({
        systemd: { notifyRestarting: ignore },
        context: { peers: { setPeers } },
        dataPlane: { flowSampler: { start: ignore } },
      });
    },
  );
  return { router, started, reloadedPeers };
}

test('peers that are reloaded during a start reach the new instance', async (t) => {
  const { router, reloadedPeers } = setUp(t);
  await Promise.all([router.start(), router.setPeers(['new'])]);
  assert.deepEqual(reloadedPeers, ['new']);
});

test('a stop aborts the current start, and prevents a restart', async (t) => {
  const { router, started } = setUp(t);
  await Promise.all([assert.rejects(router.start(), { code: 'stopping' }), router.stop()]);
  await assert.rejects(router.resume(), { code: 'stopping' });
  assert.equal(started.length, 1);
});

test('reloaded peers and flow sampling survive a failed take-over', async (t) => {
  const { router, started } = setUp(t);
  await router.start();
  await router.setPeers(['new']);
  router.sampleFlows(true);
  await router.handOver();
  await router.resume();
  assert.deepEqual(started, [
    { peers: ['old'], sampleFlows: false },
    { peers: ['new'], sampleFlows: true },
  ]);
});
