/** Tests what the router keeps when it restarts within its process. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { Router } from '../../../router/router.js';
import { RouterInstance } from '../../../router/router-instance.js';
import { testEnv } from '../../support/env.js';
import { loadRouterConfig } from '../../support/load-router-config.js';

test('reloaded peers and flow sampling survive a failed take-over', async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'weave-router-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const ignore = (): void => {};
  const started: unknown[] = [];
  t.mock.method(RouterInstance.prototype, 'start', async function (this: RouterInstance) {
    const { peers, sampleFlows } = this.context.config;
    started.push({ peers, sampleFlows });
    return {
      systemdNotifier: { notifyRestarting: ignore },
      connectionService: { setPeers: ignore },
      flowSampler: { start: ignore },
    };
  });
  const router = new Router(loadRouterConfig([`--db-prefix=${folder}/`, 'old']), {
    ...testEnv(),
    version: '3',
    processEnv: {},
    kubernetes: null,
    installation: null,
    onExit: ignore,
    onHandOver: ignore,
    describeOptions: () => ({ options: {}, hasSuccessor: false }),
  });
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
