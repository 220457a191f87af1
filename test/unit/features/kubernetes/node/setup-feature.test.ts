/** Tests that node setup ends with its router, and is reported while it is stuck. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as settle } from 'node:timers/promises';
import type { RunningComponents } from '../../../../../features/kubernetes/node/node-components.js';
import type { NodeRouterServices } from '../../../../../features/kubernetes/node/router-services.js';
import { SetupFeature } from '../../../../../features/kubernetes/node/setup-feature.js';
import type { PodCniOperations } from '../../../../../features/kubernetes/second-network/pod-connector.js';
import { testEnv } from '../../../../support/env.js';
import { problemLines } from '../../../../support/problems.js';
import { waitFor } from '../../../../support/wait.js';

const succeed = async () => null;
const HOST = {
  conflistProblems: succeed,
  hostPorts: { run: succeed },
  installForMultus: succeed,
  installPlugin: succeed,
  writeConflist: succeed,
  precedenceProblem: succeed,
};

/** Starts a setup, which waits for the container runtime until `resolveHost` is called. */
async function startSetup(isSecondNetwork: boolean, env = testEnv()) {
  const started: string[] = [];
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
    client: {},
    api: { markNetworkAvailable: succeed },
    readinessFile: { write: (reason: string | null) => started.push(reason ?? 'ready') },
    env: { ...env, scheduler },
  };
  const router = {
    reporter: {
      health: {
        checkReadiness: async () => ({ ok: true }),
        checkLocalReadiness: () => ({ ok: true }),
      },
    },
    attachments: {
      exposures: async () => [],
      expose: async () => ({ changed: true, addresses: ['10.32.0.1/12'] }),
    },
  };
  const setup = new SetupFeature(
    components as unknown as RunningComponents,
    router as unknown as NodeRouterServices,
  );
  setup.start({ counters: () => ({}) } as PodCniOperations);
  await settle();
  started.length = 0;
  return { setup, started, resolveHost };
}

/** Lists what a setup starts after its wait for the container runtime. */
async function listLateTasks(isSecondNetwork: boolean, isStopped: boolean): Promise<string[]> {
  const { setup, started, resolveHost } = await startSetup(isSecondNetwork);
  if (isStopped) setup.stop();
  resolveHost(HOST);
  await settle();
  return started;
}

test('a setup that is stuck is a problem, with the reason that a waiting pod is given', async (t) => {
  let nowMs = 0;
  const env = testEnv({ clock: { nowMs: () => nowMs, wallMs: () => nowMs } });
  const { setup, started, resolveHost } = await startSetup(false, env);
  t.after(() => setup.stop());
  const problems = (): string => problemLines(env.health).join();
  assert.equal(problems(), '', 'a normal start takes a moment');
  nowMs = 10_000;
  assert.match(problems(), /waiting for the container runtime/);
  let isDiskFull = true;
  const installPlugin = async (): Promise<void> => {
    if (isDiskFull) throw new Error('the disk is full');
  };
  resolveHost({ ...HOST, installPlugin });
  await settle();
  const reason = 'failed to install the CNI plugin: the disk is full';
  assert.ok(problems().startsWith(`node setup has not finished: ${reason}; `), problems());
  assert.equal(await setup.delayReason(), reason);
  isDiskFull = false;
  await waitFor('the setup', 20_000, () => started.includes('ready'));
  assert.doesNotMatch(problems(), /node setup/);
});

for (const isSecondNetwork of [false, true]) {
  test(`the setup of a ${isSecondNetwork ? 'second' : 'primary'} network starts nothing after the router has stopped`, async () => {
    assert.equal((await listLateTasks(isSecondNetwork, false)).at(-1), 'ready');
    assert.deepEqual(await listLateTasks(isSecondNetwork, true), []);
  });
}
