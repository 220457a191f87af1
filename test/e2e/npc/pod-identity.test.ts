/**
 * Tests that a node's policies follow the pods of another node while the API server is behind.
 *
 *   server ── [h1] ──── overlay ──── [h2] ── new pods
 *               └──────────────────── [h3], which is not a node
 *
 * @safety
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { NetworkPolicyReport } from '../../../features/kubernetes/network-policy/status-report.ts';
import { PolicyEndpoints } from '../../../lib/api/network-policy-endpoints.ts';
import { waitFullMesh } from '../../support/e2e.ts';
import type { StoredObject } from '../../support/fakes/kubernetes-api.ts';
import { Lab } from '../../support/lab/lab.ts';
import { PolicyRouters } from '../../support/policies/kernel/routers.ts';
import { requireNetns, requireTun } from '../../support/requirements.ts';

const PORT = 7000;
const app = (name: string) => ({ podSelector: { matchLabels: { app: name } } });
const DENY_INTRUDER = {
  apiVersion: 'policy.networking.k8s.io/v1beta1',
  kind: 'ClusterNetworkPolicy',
  metadata: { name: 'deny-intruder' },
  spec: {
    ...{ tier: 'Admin', priority: 1, subject: { pods: app('server') } },
    ingress: [{ action: 'Deny', from: [{ pods: app('intruder') }] }],
  },
} as unknown as StoredObject;

test("a pod's identity applies on another node although the API server lacks its address", async (t) => {
  if (!requireNetns(t) || !requireTun(t)) return;
  const lab = Lab.forTest(t);
  await lab.withLogsOnFailure(t, async () => {
    const routers = new PolicyRouters(lab, 3);
    routers.api(0).installCrd('clusternetworkpolicies', 'v1beta1');
    routers.api(0).put('clusternetworkpolicies', DENY_INTRUDER);
    for (const node of [0, 1]) await routers.startRouter(node);
    await routers.startRouter(2, []);
    await waitFullMesh(routers.hosts);
    const server = await routers.addPod('server', 0);
    const pending = (name: string) => routers.podObject(name, 1, '');
    for (const name of ['friend', 'intruder']) routers.put('pods', pending(name));
    const intruder = await routers.attach('intruder', 1);
    const friend = await routers.attach('friend', 1);
    const outsider = await routers.attach('outsider', 2);

    await t.test('a Deny rule matches only the selected pod', async () => {
      await routers.waitForReachability(friend, server, { [PORT]: true });
      await routers.waitForReachability(intruder, friend, { [PORT]: true });
      await routers.waitForReachability(outsider, server, { [PORT]: true });
      await routers.waitForReachability(intruder, server, { [PORT]: false });
      const { body } = await routers.host(0).api('GET', PolicyEndpoints.report.path);
      assert.deepEqual((JSON.parse(body) as NetworkPolicyReport).rules.failures, {});
    });

    await t.test('a pod that the node does not know never passes a Deny rule', async () => {
      routers.api(0).remove('pods', pending('friend'));
      await routers.waitForReachability(friend, server, { [PORT + 1]: false });
      routers.api(0).put('pods', pending('friend'));
      await routers.waitForReachability(friend, server, { [PORT + 1]: true });
    });

    await t.test('a restarted router learns the addresses again', async () => {
      await routers.host(0).stopRouter();
      await routers.startRouter(0);
      routers.isolate('server', { ingress: [{ from: [app('friend')] }] });
      await routers.waitForReachability(outsider, server, { [PORT + 2]: false });
      await routers.waitForReachability(friend, server, { [PORT + 2]: true });
    });
  });
});
