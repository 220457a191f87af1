/** Tests what the router keeps when it restarts within its process. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { Router } from '../../../router/router.js';
import type { RouterInstance } from '../../../router/router-instance.js';
import { fake, testContext } from '../../support/context.js';
import { loadRouterConfig } from '../../support/load-router-config.js';

test('reloaded peers and flow sampling survive a failed take-over', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'weave-router-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const ignore = (): void => {};
  const started: unknown[] = [];
  const router = new Router(
    loadRouterConfig([`--db-prefix=${folder}/`, 'old']),
    { ...testContext(), describeOptions: () => ({ options: {}, hasSuccessor: false }) },
    async ({ config: { peers, sampleFlows } }) => {
      started.push({ peers, sampleFlows });
      return fake<RouterInstance>({
        systemd: { notifyRestarting: ignore },
        context: { peers: { setPeers: async () => {} } },
        dataPlane: { flowSampler: { start: ignore } },
      });
    },
  );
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
