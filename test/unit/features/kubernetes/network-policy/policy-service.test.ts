/** Tests how the policy service starts and stops, and why it refuses pods. */

import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import type { WatchFailure } from '../../../../../features/kubernetes/client/resource-watcher.ts';
import { DELETE_BRIDGE_TABLE_SCRIPT } from '../../../../../features/kubernetes/network-policy/compiler/render-ruleset.ts';
import { createNetworkPolicies } from '../../../../../features/kubernetes/network-policy/index.ts';
import { PolicyService } from '../../../../../features/kubernetes/network-policy/policy-service.ts';
import { ConntrackFlusher } from '../../../../../host/filter/conntrack-flusher.ts';
import type { PodBridgePort } from '../../../../../host/firewall/port-security-set-elements.ts';
import { OwnedFact } from '../../../../../lib/core/facts.ts';
import { parseIp } from '../../../../../lib/core/ip.ts';
import { parseMac } from '../../../../../lib/core/mac.ts';
import { fake, testContext } from '../../../../support/context.ts';
import { testEnv } from '../../../../support/env.ts';
import { createTableReconciler, withFakeNftables } from '../../../../support/fakes/nftables.ts';
import { MESH_WITHOUT_PEERS } from '../../../../support/policies/model/clusters.ts';
import { problemLines } from '../../../../support/problems.ts';
import { waitFor } from '../../../../support/wait.ts';

/** Starts a service with the real reconciler, on a kernel that can reject scripts. */
async function start(
  t: TestContext,
  { isSynced = true, isFailing = false, hasTables = false, tracksPorts = true } = {},
) {
  const synced = new OwnedFact(isSynced);
  const ports = new OwnedFact<readonly PodBridgePort[] | null>(tracksPorts ? [] : null);
  const watch = {
    client: {
      server: '',
      requestJson: async () => null,
      tokenAdvice: undefined as string | undefined,
    },
    failures: [] as WatchFailure[],
    failureCount: 0,
    get isSynced() {
      return synced.value;
    },
  };
  const world = { skippedMs: 0, isPortOpen: false, isFailing, watch, synced, ports };
  const scripts: string[] = [];
  const opened: string[] = [];
  const nowMs = (): number => Date.now() + world.skippedMs;
  const env = testEnv({ clock: { nowMs, wallMs: nowMs } });
  t.mock.method(env.scheduler, 'every', () => () => {});
  t.mock.method(ConntrackFlusher.prototype, 'flush', () => {});
  const hostDeps = withFakeNftables(env, {
    fingerprint: () => (hasTables ? 'inherited' : ''),
    async apply(_netns, script) {
      if (world.isFailing) throw new Error('apply failed');
      scripts.push(script);
    },
  });
  const reconciler = createTableReconciler(hostDeps);
  const portSecurity = {
    ports: () => ports.value,
    waitUntilOpen: async () => world.isPortOpen,
    openPorts: (open: readonly PodBridgePort[]) => void opened.push(...open.map(({ pod }) => pod)),
  };
  const host = { reconciler, portSecurity };
  const config = { nickname: 'node' };
  const service = new PolicyService(
    testContext({ config, env, mesh: MESH_WITHOUT_PEERS, host, hostDeps }),
  );
  await service.start(fake(watch));
  t.after(() => Promise.all([service.stop(), reconciler.stop()]));
  const verdicts = () => [
    env.health
      .list()
      .map(({ code }) => code)
      .join(),
    service.fault(),
    /Status: (.*)/.exec(service.statusText())?.[1],
  ];
  /** Adds a local pod to the API server, and makes its blocked port the only one. */
  const addPod = (name: string): void => {
    const metadata = { namespace: 'a', name, uid: name };
    const pods = service.watchedResources.find(({ path }) => path.endsWith('/pods'));
    pods?.sink.set({ metadata, spec: { nodeName: 'node' }, status: { phase: 'Pending' } });
    const [mac, addresses] = [parseMac('02:00:00:00:00:01'), [parseIp('10.32.0.1')]];
    ports.value = [{ name, pod: name, mac, addresses, isClosed: true }];
  };
  const problems = () => problemLines(env.health).join();
  return { service, reconciler, verdicts, world, scripts, opened, addPod, problems };
}

test('leftover per-port nftables rules are deleted at startup if per-port filtering is now disabled', async (t) => {
  for (const tracksPorts of [false, true]) {
    const { scripts } = await start(t, { isSynced: false, hasTables: true, tracksPorts });
    assert.deepEqual(scripts, tracksPorts ? [] : [DELETE_BRIDGE_TABLE_SCRIPT]);
  }
});

test("the previous router's rules stay until every kind is listed, and no request waits for that", async (t) => {
  const { service, reconciler, world, scripts } = await start(t, {
    isSynced: false,
    hasTables: true,
  });
  await reconciler.commit();
  assert.deepEqual([scripts, service.report().settled], [[], false]);
  world.synced.value = true;
  await waitFor('the rules', 30_000, () => service.fault() === null);
  assert.equal(service.report().rules.fullApplies, 1);
});

test('without earlier rules, new connections to pods are dropped until every kind is listed', async (t) => {
  const { reconciler, world, scripts, opened, addPod } = await start(t, { isSynced: false });
  addPod('first');
  await reconciler.commit();
  assert.match(scripts.join(), /ingress oifname "weave" .*drop/);
  assert.deepEqual([scripts.length, opened], [1, []]);
  world.synced.value = true;
  await reconciler.commit();
  assert.deepEqual(opened, ['first']);
});

test('a port with a reused address opens when its hold-down ends, without another change', async (t) => {
  const { reconciler, world, opened, addPod } = await start(t);
  addPod('first');
  await reconciler.commit();
  t.mock.timers.enable({ apis: ['setTimeout'] });
  addPod('second');
  await reconciler.commit();
  assert.deepEqual(opened, ['first']);
  world.skippedMs += 5000;
  t.mock.timers.tick(5100);
  await reconciler.commit();
  assert.equal(opened.at(-1), 'second');
});

const ENFORCING = ['', null, 'enforcing'];

test('the problem, the readiness and the status agree while the kernel rejects the rules', async (t) => {
  const { service, verdicts, world } = await start(t, { isFailing: true });
  await waitFor('the failure', 30_000, () => service.report().error !== null);
  const reason = 'failed to install the network policy rules: apply failed';
  assert.deepEqual(verdicts(), ['protection-failed', reason, `NOT ENFORCING: ${reason}`]);
  assert.equal(await service.admitPod('port'), reason);
  world.isFailing = false;
  await waitFor('the retry', 30_000, () => service.report().settled);
  assert.deepEqual(verdicts(), ENFORCING);
  assert.equal(Object.keys(service.report().rules.failures).length, 1);
});

test('a refused pod and the status give the same cause and advice while pods cannot be watched', async (t) => {
  const { service, verdicts, world, problems } = await start(t);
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
  const { service, world, problems } = await start(t);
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
