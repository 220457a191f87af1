/**
 * Tests the policy service against a fake API server: watching ClusterNetworkPolicy as its CRD
 * comes and goes, and reporting the policies that are not enforced.
 */

import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { KubernetesClient } from '../../../../../features/kubernetes/client/client.ts';
import { ResourceWatcher } from '../../../../../features/kubernetes/client/resource-watcher.ts';
import { PolicyService } from '../../../../../features/kubernetes/network-policy/policy-service.ts';
import { testContext } from '../../../../support/context.ts';
import { testEnv } from '../../../../support/env.ts';
import { type CustomKind, KubernetesApi } from '../../../../support/fakes/kubernetes-api.ts';
import { createTableReconciler, withFakeNftables } from '../../../../support/fakes/nftables.ts';
import { MESH_WITHOUT_PEERS } from '../../../../support/policies/model/clusters.ts';
import { problemLines } from '../../../../support/problems.ts';
import { waitFor } from '../../../../support/wait.ts';

const LIMIT_MS = 30_000;
const CNP = 'clusternetworkpolicies';

const clusterPolicy = (name: string, peer: object = { namespaces: {} }) => ({
  metadata: { name },
  spec: {
    tier: 'Admin',
    priority: 1,
    subject: { namespaces: {} },
    egress: [{ action: 'Deny', to: [peer] }],
  },
});

const pod = (name: string, podIP: string) => ({
  metadata: { namespace: 'shop', name, uid: name },
  spec: { nodeName: 'node' },
  status: { phase: 'Running', podIP },
});

function startApi(t: TestContext): KubernetesApi {
  const api = KubernetesApi.start();
  t.after(() => api.down());
  api.put('namespaces', { metadata: { name: 'shop' } });
  api.put('pods', pod('a', '10.32.0.1'));
  api.put('pods', pod('b', '10.32.0.2'));
  return api;
}

/** Starts a policy service whose rules are compiled, but not applied to the kernel. */
async function startNode(t: TestContext, api: KubernetesApi, isSecondNetwork = false) {
  const time = { ms: 0 };
  const env = testEnv({ clock: { nowMs: () => time.ms, wallMs: () => time.ms } });
  // The tests run the periodic tasks themselves.
  t.mock.method(env.scheduler, 'every', () => () => {});
  const hostDeps = withFakeNftables(env, {});
  const network = {
    reconciler: createTableReconciler(hostDeps),
    portSecurity: { ports: () => [] },
    policyProblem: null as string | null,
  };
  const service = new PolicyService(
    testContext({
      config: { nickname: 'node', kubernetes: { isSecondNetwork } },
      env,
      mesh: MESH_WITHOUT_PEERS,
      host: network,
      hostDeps,
    }),
  );
  const client = new KubernetesClient({ KUBE_API: api.url });
  // Skip the watcher's delays, by advancing its clock whenever it is read.
  let watcherMs = 0;
  const clock = { nowMs: () => (watcherMs += 30_000), wallMs: () => 0 };
  const watcher = new ResourceWatcher(client, service.watchedResources, { ...env, clock });
  await service.start(watcher);
  watcher.start();
  t.after(() => Promise.all([watcher.stop(), network.reconciler.stop()]));
  const explain = () => service.explain('shop/a', 'shop/b', '80');
  return {
    service,
    time,
    network,
    explain,
    ready: () => waitFor('readiness', LIMIT_MS, () => service.fault() === null),
    verdictBecomes: (allowed: boolean | null) =>
      waitFor(
        `the verdict ${allowed}`,
        LIMIT_MS,
        async () => (await explain()).allowed === allowed,
      ),
    async warnings(): Promise<readonly string[]> {
      await service.scanUnenforcedPolicies();
      await service.reportWarnings();
      return problemLines(env.health);
    },
  };
}

test('ClusterNetworkPolicy enforcement starts when the CRD is installed and stops when it is removed', async (t) => {
  const api = startApi(t);
  const node = await startNode(t, api);
  await node.ready();
  assert.equal((await node.explain()).lines.at(-1), 'allowed');
  assert.deepEqual(await node.warnings(), []);

  api.installCrd(CNP, 'v1alpha2', 'v1beta1');
  api.put(CNP, clusterPolicy('deny'));
  await node.verdictBecomes(false);
  assert.deepEqual(await node.warnings(), []);

  api.removeCrd(CNP);
  await node.verdictBecomes(true);
  assert.deepEqual([await node.warnings(), node.service.fault(), api.events], [[], null, []]);
});

test('without permission to list ClusterNetworkPolicy, a node is ready only while the CRD is absent', async (t) => {
  const api = startApi(t);
  api.forbidden = CNP;
  const node = await startNode(t, api);
  await node.ready();
  assert.deepEqual(await node.warnings(), []);

  api.installCrd(CNP, 'v1beta1');
  api.put(CNP, clusterPolicy('deny'));
  await node.verdictBecomes(null);
  assert.match(node.service.fault() ?? '', /not allowed to list clusternetworkpolicies/);
  assert.match((await node.warnings()).join(), /not allowed to list clusternetworkpolicies/);

  api.forbidden = null;
  await node.ready();
  await node.verdictBecomes(false);
});

test('a scan for unsupported policies that fails does not count as one that found none', async (t) => {
  const api = startApi(t);
  const node = await startNode(t, api);
  await node.ready();
  api.down();
  await assert.rejects(node.service.scanUnenforcedPolicies());
});

test('weave npc explain gives no verdict while bridged packets bypass netfilter', async (t) => {
  const node = await startNode(t, startApi(t));
  await node.verdictBecomes(true);
  node.network.policyProblem = 'br_netfilter is not loaded';
  assert.equal((await node.explain()).allowed, null);
});

const UNENFORCED: readonly (readonly [CustomKind, string, string])[] = [
  ['adminnetworkpolicies', 'v1alpha1', 'AdminNetworkPolicy'],
  ['baselineadminnetworkpolicies', 'v1alpha1', 'BaselineAdminNetworkPolicy'],
  [CNP, 'v1alpha2', 'ClusterNetworkPolicy'],
  [CNP, 'v7', 'ClusterNetworkPolicy'],
];
for (const [resource, version, kind] of UNENFORCED) {
  test(`an unsupported ${kind} ${version} produces a warning and an event, and weave npc explain gives no verdict`, async (t) => {
    const api = startApi(t);
    api.installCrd(resource, version);
    const node = await startNode(t, api);
    await node.ready();
    assert.deepEqual(await node.warnings(), [], 'a CRD without objects is harmless');

    const policy = api.put(resource, { metadata: { name: 'old' } });
    const expected = new RegExp(`${kind} old is not enforced.*${version}`);
    const { allowed, lines } = await node.explain();
    assert.deepEqual([allowed, lines.includes('allowed')], [null, false]);
    assert.match(lines.join('\n'), expected);
    assert.match((await node.warnings()).join(), expected);
    assert.match(node.service.statusText(), expected);
    assert.match(api.events.join(), expected);

    api.remove(resource, policy);
    assert.deepEqual(await node.warnings(), []);
  });
}

test('a node warns if it lacks RBAC permission to check for unsupported policy kinds', async (t) => {
  const api = startApi(t);
  api.installCrd('adminnetworkpolicies', 'v1alpha1');
  api.forbidden = 'adminnetworkpolicies';
  const node = await startNode(t, api);
  await node.ready();
  assert.match((await node.warnings()).join(), /permission to list adminnetworkpolicies/);
  assert.equal((await node.explain()).allowed, null);
});

test("a finished pod's name does not resolve to its former address", async (t) => {
  const api = startApi(t);
  api.put('pods', { ...pod('job', ''), ...{ status: { phase: 'Succeeded', podIP: '10.32.0.2' } } });
  const { service, ready } = await startNode(t, api);
  await ready();
  assert.throws(() => service.podAddresses('shop/job'), /has finished/);
});

test('weave npc explain does not say "allowed" while the policies may be out of date', async (t) => {
  const api = startApi(t);
  const node = await startNode(t, api);
  await node.verdictBecomes(true);
  api.down();
  await node.verdictBecomes(null);
});

test('an unenforceable policy field produces one Kubernetes event, even if several nodes report it', async (t) => {
  const api = startApi(t);
  api.installCrd(CNP, 'v1beta1');
  api.put(CNP, clusterPolicy('names', { domainNames: ['example.com'] }));
  const spec = { podSelector: {}, ingress: [{ from: [{ ipBlock: { cidr: 'wrong' } }] }] };
  const broken = { metadata: { namespace: 'shop', name: 'broken' }, spec };
  api.put('networkpolicies', broken);
  const nodes = [await startNode(t, api), await startNode(t, api)];
  for (const node of nodes) {
    await node.ready();
    for (let second = 0; second < 5; second += 1) await node.warnings();
    const warnings = (await node.warnings()).join('\n');
    assert.match(
      warnings,
      /^ClusterNetworkPolicy names is not enforced as written: .*domainNames/m,
    );
    assert.match(warnings, /^NetworkPolicy shop\/broken is not enforced as written/m);
  }
  const posts = (): number => api.requests.filter((request) => request === 'post events').length;
  assert.deepEqual([api.events.length, posts()], [2, 4]);

  // Events expire, so they are sent again.
  for (const node of nodes) {
    node.time.ms += 3_600_000;
    await node.warnings();
  }
  assert.equal(posts(), 6);
});

test("a secondary network ignores the primary network's cluster-wide policies", async (t) => {
  const api = startApi(t);
  api.installCrd(CNP, 'v1beta1');
  api.installCrd('adminnetworkpolicies', 'v1alpha1');
  api.put('adminnetworkpolicies', { metadata: { name: 'old' } });
  api.forbidden = CNP;
  const node = await startNode(t, api, true);
  await node.ready();
  assert.deepEqual(await node.warnings(), []);
});
