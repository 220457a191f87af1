/** Tests how the policy service starts and stops, and why it refuses pods. */

import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import type { WatchFailure } from '../../../../../features/kubernetes/client/resource-watcher.ts';
import { DELETE_BRIDGE_TABLE_SCRIPT } from '../../../../../features/kubernetes/network-policy/compiler/render-ruleset.ts';
import { createNetworkPolicies } from '../../../../../features/kubernetes/network-policy/index.ts';
import { PolicyService } from '../../../../../features/kubernetes/network-policy/policy-service.ts';
import { NftTableManager } from '../../../../../host/firewall/nft-table-manager.ts';
import { type Fake, type FullContext, fake, testContext } from '../../../../support/context.ts';
import { testEnv } from '../../../../support/env.ts';
import { MESH_WITHOUT_PEERS } from '../../../../support/policies/model/clusters.ts';
import { problemLines } from '../../../../support/problems.ts';
import { waitFor } from '../../../../support/wait.ts';

const createWatch = (isSynced: boolean) => ({
  client: {
    server: '',
    requestJson: async () => null,
    tokenAdvice: undefined as string | undefined,
  },
  failures: [] as WatchFailure[],
  failureCount: 0,
  isSynced,
});

function createService(
  host: Fake<FullContext['host']>,
  env = testEnv({ clock: { nowMs: () => 0, wallMs: () => 0 } }),
): PolicyService {
  return new PolicyService(
    testContext({
      env: { ...env, scheduler: { every: () => () => {} } },
      mesh: MESH_WITHOUT_PEERS,
      host,
      hostDeps: { sysctl: { read: () => null }, netns: {} },
    }),
  );
}

test('leftover per-port nftables rules are deleted at startup if per-port filtering is now disabled', async () => {
  for (const ports of [null, []]) {
    const done: string[] = [];
    const kept = { start: () => void done.push('start'), handleChange: () => {} };
    const filter = {
      manage: () => kept,
      apply: async (script: string) => {
        done.push(script);
        throw new Error('this kernel has no tables of the bridge family');
      },
    };
    const host = { nftTables: filter, portSecurity: { ports: () => ports } };
    const service = createService(host);
    await service.start(fake(createWatch(false)));
    assert.deepEqual(done, ports === null ? [DELETE_BRIDGE_TABLE_SCRIPT, 'start'] : ['start']);
  }
});

test("policies are applied when another feature's resource kind is the last to be listed", async () => {
  let syncCount = 0;
  const watcher = createWatch(false);
  const kept = {
    start: () => {},
    stop: async () => {},
    handleChange: () => {},
    handleSynced: () => {
      syncCount += 1;
    },
  };
  const host = { nftTables: { manage: () => kept }, portSecurity: { ports: () => [] } };
  const service = createService(host);
  await service.start(fake(watcher));
  await service.check();
  assert.equal(syncCount, 0);
  watcher.isSynced = true;
  await service.check();
  await service.check();
  await service.stop();
  assert.equal(syncCount, 1);
});

/** Starts a synced service with the real table manager, on a kernel whose calls can fail. */
async function startOnKernel(t: TestContext, kernel: { failing: 'apply' | 'read' | null }) {
  const world = { skippedMs: 0, isPortOpen: false, watch: createWatch(true) };
  const nowMs = (): number => Date.now() + world.skippedMs;
  const env = testEnv({ clock: { nowMs, wallMs: nowMs } });
  const call = (name: 'apply' | 'read'): string => {
    if (kernel.failing === name) throw new Error(`${name} failed`);
    return 'fingerprint';
  };
  const nft = {
    apply: async () => void call('apply'),
    fingerprint: () => call('read'),
    watch: () => async () => {},
  };
  const nftTables = new NftTableManager(fake({ nft, netns: {}, env }));
  const host = {
    nftTables,
    portSecurity: { ports: () => [], waitUntilOpen: async () => world.isPortOpen },
  };
  const service = createService(host, env);
  await service.start(fake(world.watch));
  t.after(() => service.stop());
  const verdicts = () => [
    env.health
      .list()
      .map(({ code }) => code)
      .join(),
    service.fault(),
    /Status: (.*)/.exec(service.statusText())?.[1],
  ];
  return { service, verdicts, world, problems: () => problemLines(env.health).join() };
}

const ENFORCING = ['', null, 'enforcing'];

test('the problem, the readiness and the status agree while the kernel rejects the rules', async (t) => {
  const kernel: Parameters<typeof startOnKernel>[1] = { failing: 'apply' };
  const { service, verdicts } = await startOnKernel(t, kernel);
  await waitFor('the failure', 30_000, () => service.report().error !== null);
  const reason = 'the network policy rules could not be applied: apply failed';
  assert.deepEqual(verdicts(), ['protection-failed', reason, `NOT ENFORCING: ${reason}`]);
  assert.equal(await service.admitPod('port'), reason);
  kernel.failing = null;
  await waitFor('the retry', 30_000, () => service.report().settled);
  assert.deepEqual(verdicts(), ENFORCING);
});

test('a refused pod and the status give the same cause and advice while pods cannot be watched', async (t) => {
  const { service, verdicts, world, problems } = await startOnKernel(t, { failing: null });
  await waitFor('the rules', 30_000, () => service.report().settled);
  world.watch.failures = [{ kind: 'pods', reason: 'status 401' }];
  world.watch.client.tokenAdvice = 'renew the token';
  const text =
    'new pods are refused because the router cannot watch pods: status 401; renew the token';
  assert.equal(problems(), text);
  assert.equal(await service.admitPod('port'), text);
  assert.deepEqual(verdicts().slice(0, 2), ['pods-blocked', null], 'the router stays ready');
  world.watch.failures = [];
  assert.equal(problems(), '');
});

test('a pod that the API server never reports becomes a problem when it is refused again', async (t) => {
  const { service, world, problems } = await startOnKernel(t, { failing: null });
  await waitFor('the rules', 30_000, () => service.report().settled);
  const refuseAfter = async (ms: number): Promise<void> => {
    world.skippedMs += ms;
    assert.match((await service.admitPod('port')) ?? '', /has not reported a new pod/);
  };
  await refuseAfter(0);
  await refuseAfter(0);
  assert.equal(problems(), '', 'the pods may have been deleted');
  await refuseAfter(30_000);
  assert.match(problems(), /has not reported a new pod.*mirror pod/);
  world.skippedMs += 60_000;
  assert.equal(problems(), '', 'the kubelet has given up');
  await refuseAfter(0);
  assert.equal(problems(), '');
  await refuseAfter(30_000);
  world.isPortOpen = true;
  assert.equal(await service.admitPod('port'), null);
  assert.equal(problems(), '');
});

test('disabling policies deletes only the tables that exist, because the kernel may lack the bridge family', async () => {
  const deletedTables = async (...families: number[]) => {
    let script = '';
    const nft = {
      listChains: () => families.map((family) => ({ family, table: 'weave-npc' })),
      apply: async (_netns: unknown, text: string) => {
        script += text;
      },
    };
    await createNetworkPolicies(testContext({ hostDeps: { nft, netns: {} } }));
    return script.match(/(?<=delete table )\w+/g);
  };
  assert.deepEqual(await deletedTables(), null);
  assert.deepEqual(await deletedTables(1), ['inet']);
  assert.deepEqual(await deletedTables(1, 7), ['inet', 'bridge']);
});
