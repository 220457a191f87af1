/** Tests that node setup ends with the router that started it. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as settle } from 'node:timers/promises';
import type { RunningComponents } from '../../../../../features/kubernetes/node/node-components.js';
import type { NodeRouterServices } from '../../../../../features/kubernetes/node/router-services.js';
import { SetupFeature } from '../../../../../features/kubernetes/node/setup-feature.js';
import type { PodCniOperations } from '../../../../../features/kubernetes/second-network/pod-connector.js';
import { testEnv } from '../../../../support/env.js';

/** Runs a setup that waits for the container runtime, and lists what it starts after that wait. */
async function listLateTasks(isSecondNetwork: boolean, isStopped: boolean): Promise<string[]> {
  const started: string[] = [];
  const succeed = async () => null;
  let resolveHost = (_host: object): void => {};
  const scheduler = { every: (_intervalMs: number, name: string) => started.push(name) };
  const components = {
    nodeFiles: new Promise((resolve) => {
      resolveHost = resolve;
    }),
    secondNetwork: isSecondNetwork
      ? { begin: () => started.push('attach pods'), end: () => {} }
      : null,
    kubernetes: { nodeName: 'node1', exposeCidr: null },
    membership: { notListedReason: () => null, nameConflict: () => null, ownNode: () => ({}) },
    config: { ipam: null },
    api: { markNetworkAvailable: succeed },
    readinessFile: { write: (reason: string | null) => started.push(reason ?? 'ready') },
    env: { ...testEnv(), scheduler },
  };
  const router = {
    reporter: {
      health: {
        checkReadiness: async () => ({ ok: true }),
        checkLocalReadiness: () => ({ ok: true }),
      },
    },
    attachments: { expose: async () => ({ changed: true, addresses: ['10.32.0.1/12'] }) },
  };
  const setup = new SetupFeature(
    components as unknown as RunningComponents,
    router as unknown as NodeRouterServices,
  );
  setup.start({} as PodCniOperations);
  await settle();
  started.length = 0;
  if (isStopped) setup.stop();
  const checks = { conflistProblems: succeed, installForMultus: succeed };
  resolveHost({
    ...checks,
    installPlugin: succeed,
    writeConflist: succeed,
    precedenceProblem: succeed,
  });
  await settle();
  return started;
}

for (const isSecondNetwork of [false, true]) {
  test(`the setup of a ${isSecondNetwork ? 'second' : 'primary'} network starts nothing after the router has stopped`, async () => {
    assert.equal((await listLateTasks(isSecondNetwork, false)).at(-1), 'ready');
    assert.deepEqual(await listLateTasks(isSecondNetwork, true), []);
  });
}
