/**
 * Tests ClusterNetworkPolicy in the kernel, for the cases that random-policies.test.ts does not
 * cover: connections that are already open, and connections between a pod and its own node.
 *
 *   client, server ── bridge of n1 (which also has the address NODE)
 *
 * @suite ci
 * @safety
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { compileNodeRuleset } from '../../../features/kubernetes/network-policy/compiler/compiler.ts';
import { Lab } from '../../support/lab/lab.ts';
import { PolicyBridges } from '../../support/policies/kernel/bridges.ts';
import { clusterFor } from '../../support/policies/model/clusters.ts';
import type { ClusterPolicyText, PolicyText } from '../../support/policies/model/specification.ts';
import { requireNetns, requireTool } from '../../support/requirements.ts';
import { holdFor, waitFor } from '../../support/wait.ts';

const CLIENT = '10.32.4.1';
const SERVER = '10.32.4.2';
const NODE = '203.0.113.1';
const LIMIT_MS = 20_000;
/** A connection that has had a reply this recently, after twice this time, is still working. */
const QUIET_MS = 500;

/** Returns a policy that accepts or passes egress to TCP port 80, and denies all other traffic. */
const onlyPort80 = (tier: string, action: string): ClusterPolicyText => {
  const to = [{ networks: ['0.0.0.0/0'] }];
  const protocols = [{ tcp: { destinationPort: { number: 80 } } }];
  const egress = [
    { action, to, protocols },
    { action: 'Deny', to },
  ];
  const ingress = [{ action: 'Deny', from: [{ namespaces: {} }] }];
  return { tier, priority: 1, subject: { namespaces: {} }, egress, ingress };
};
const NO_EGRESS: PolicyText = { namespace: 'a', podSelector: {}, policyTypes: ['Egress'] };
const ONLY_PORT_81: PolicyText = { ...NO_EGRESS, egress: [{ ports: [{ port: 81 }] }] };

test("policies filter new connections to a pod's own node, and leave open connections alone", async (t) => {
  if (!requireNetns(t) || !requireTool(t, 'nft')) return;
  const lab = Lab.forTest(t);
  await lab.withLogsOnFailure(t, async () => {
    const bridges = new PolicyBridges(lab, 1);
    for (const ip of [CLIENT, SERVER]) bridges.addPod(ip, 0);
    await bridges.ready();
    const pod = { namespace: 'a', labels: {}, finished: false, web: 80 };
    const pods = [CLIENT, SERVER].map((ip) => ({ ...pod, ips: [ip] }));
    const apply = (clusterPolicies: ClusterPolicyText[], policies: PolicyText[]): void => {
      const world = { namespaceLabels: [{}, {}, {}], pods, policies, clusterPolicies };
      const cluster = clusterFor(world, () => 'n1');
      const ruleset = compileNodeRuleset(cluster, 'n1', { allowMulticast: false });
      bridges.applyRuleset(0, ruleset);
      assert.deepEqual(bridges.differences(0, ruleset), []);
    };
    apply([], []);
    for (const to of [SERVER, NODE]) assert.ok(await bridges.hold(CLIENT, to, 81, LIMIT_MS));

    const cases: { tiers: ClusterPolicyText[]; policies: PolicyText[]; open: number[] }[] = [
      { tiers: [onlyPort80('Baseline', 'Accept')], policies: [], open: [80] },
      // A NetworkPolicy overrides the Baseline tier.
      { tiers: [onlyPort80('Baseline', 'Accept')], policies: [ONLY_PORT_81], open: [81] },
      { tiers: [onlyPort80('Admin', 'Pass')], policies: [NO_EGRESS], open: [] },
      { tiers: [onlyPort80('Admin', 'Accept')], policies: [NO_EGRESS], open: [80] },
      { tiers: [], policies: [NO_EGRESS], open: [] },
    ];
    for (const [index, { tiers, policies, open }] of cases.entries()) {
      apply(tiers, policies);
      const attempts = [
        { from: CLIENT, to: NODE, port: 80, expected: open.includes(80) },
        { from: CLIENT, to: NODE, port: 81, expected: open.includes(81) },
        { from: CLIENT, to: SERVER, port: 80, expected: false },
        { from: NODE, to: CLIENT, port: 81, expected: true },
      ].map((attempt) => ({ ...attempt, protocol: 'TCP' }));
      assert.deepEqual(await bridges.attempt(attempts), [], `case ${index}`);
    }

    await holdFor(2 * QUIET_MS);
    await waitFor('replies on both open connections', LIMIT_MS, async () => {
      const { open, quietMs } = await bridges.holds();
      return open === 2 && quietMs < QUIET_MS;
    });
  });
});
