/**
 * Tests the parts of ClusterNetworkPolicy that the reference model does not cover: unreadable
 * fields, connections to the pod's own node, explanations and the cost of updates.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { ClusterState } from '../../../../../../features/kubernetes/network-policy/compiler/cluster-state.ts';
import {
  compileNodeRuleset,
  PolicyCompiler,
} from '../../../../../../features/kubernetes/network-policy/compiler/compiler.ts';
import { evaluateConnection } from '../../../../../../features/kubernetes/network-policy/compiler/evaluate-connection.ts';
import { parseClusterPolicy } from '../../../../../../features/kubernetes/network-policy/compiler/parse-cluster-policy.ts';
import {
  explainConnectionBetweenEndpoints,
  explainDrop,
} from '../../../../../../features/kubernetes/network-policy/explain-verdicts.ts';
import type { PacketFlow } from '../../../../../../host/filter/parse-flow.ts';
import { parseCidr, parseIp } from '../../../../../../lib/core/ip.ts';
import { fake } from '../../../../../support/context.ts';
import { isChangedBy } from '../../../../../support/policies/changes.ts';
import { clusterFor } from '../../../../../support/policies/model/clusters.ts';
import type { PolicyText } from '../../../../../support/policies/model/specification.ts';
import { renderRuleset, renderRulesetChange } from '../../../../../support/policies/render.ts';

const OPTIONS = { allowMulticast: false };
const CLIENT = '10.1.0.1';
const SERVER = '10.1.0.2';
const NODE = '192.0.2.1';
const ALL_PODS = { namespaces: {} };
const DENY_ALL_PODS = { action: 'Deny', from: [ALL_PODS] };
const UNKNOWN_SELECTOR = { matchExpressions: [{ key: 'x', operator: 'Near' }] };

/** Returns a cluster with the pods a/p0 (the client) and b/p1 (the server) on the node n0. */
function createCluster(policies: PolicyText[] = []): ClusterState {
  const pod = { labels: {}, finished: false, web: 80 };
  const pods = [
    { ...pod, namespace: 'a', ips: [CLIENT] },
    { ...pod, namespace: 'b', ips: [SERVER] },
  ];
  const cluster = clusterFor({ namespaceLabels: [{}, {}, {}], pods, policies }, () => 'n0');
  cluster.set('nodes', nodeWith({}));
  return cluster;
}

const nodeWith = (labels: Record<string, string>) => ({
  name: 'n0',
  uid: '',
  labels: new Map(Object.entries(labels)),
  addresses: [parseIp(NODE)],
  bridgeAddresses: [parseIp('10.1.0.254')],
});

/** Adds a policy, by default in the Admin tier and for all pods, and returns its warnings. */
function addPolicy(cluster: ClusterState, name: string, fields: object): readonly string[] {
  const spec = { tier: 'Admin', priority: 10, subject: ALL_PODS, ...fields };
  const parsed = parseClusterPolicy({ metadata: { name }, spec });
  assert.ok(parsed.ok);
  cluster.set('clusternetworkpolicies', parsed.value);
  return parsed.warnings;
}

const explain = (cluster: ClusterState, to = SERVER, port = '80') =>
  explainConnectionBetweenEndpoints(cluster, CLIENT, to, port);

/** Fields that make an egress rule unenforceable. */
const UNREADABLE_RULES: readonly object[] = [
  { to: [ALL_PODS, {}] },
  { to: [] },
  { to: [{ ...ALL_PODS, later: {} }] },
  { to: [{ ...ALL_PODS, nodes: {} }] },
  { to: [{ namespaces: UNKNOWN_SELECTOR }] },
  { to: [{ namespaces: { later: {} } }] },
  { to: [{ networks: ['10.0.0.0/33'] }] },
  { to: [ALL_PODS, { domainNames: ['example.com'] }] },
  { protocols: [{}] },
  { protocols: [{ icmp: {} }] },
  { protocols: [{ tcp: {} }] },
  { protocols: [{ tcp: { destinationPort: {} } }] },
  { protocols: [{ tcp: { destinationPort: { number: 80 }, flags: ['syn'] } }] },
  { protocols: [{ tcp: { destinationPort: { range: { start: 90, end: 80 } } } }] },
  { later: true },
];

test('an invalid Deny or Pass rule in a cluster policy denies all traffic and produces a warning', () => {
  for (const action of ['Deny', 'Pass']) {
    for (const fields of [...UNREADABLE_RULES, { action: 'Log' }]) {
      const cluster = createCluster();
      const rule = { name: 'r', action, to: [ALL_PODS], ...fields };
      const warnings = addPolicy(cluster, 'p', { egress: [rule] });
      assert.match(warnings.join(), /^egress rule 1 "r" denies all traffic because/);
      assert.equal(explain(cluster, '198.51.100.1', '53/udp').allowed, false, JSON.stringify(rule));
    }
  }
});

test('an invalid Accept rule in a cluster policy matches no traffic and produces a warning', () => {
  for (const fields of UNREADABLE_RULES) {
    const cluster = createCluster();
    const accept = { action: 'Accept', to: [ALL_PODS], ...fields };
    const warnings = addPolicy(cluster, 'p', {
      egress: [accept, { action: 'Deny', to: [ALL_PODS] }],
    });
    assert.match(warnings.join(), /^egress rule 1 accepts nothing because/);
    const { allowed, lines } = explain(cluster);
    assert.equal(allowed, false, JSON.stringify(accept));
    assert.match(lines.join('\n'), /denies it in egress rule 2\n.*warning: .*accepts nothing/);
  }
});

test('a cluster policy with an invalid subject, tier or priority fails closed', () => {
  const unreadable = [
    { subject: {} },
    { subject: { namespaces: UNKNOWN_SELECTOR } },
    { tier: 'Platform' },
    { priority: -1 },
  ];
  const accept = { action: 'Accept', from: [ALL_PODS] };
  const protocols = [{ tcp: { destinationPort: { number: 80 } } }];
  for (const fields of unreadable) {
    for (const action of ['Deny', 'Pass']) {
      const cluster = createCluster();
      const ingress = [accept, { action, from: [ALL_PODS], protocols }];
      assert.match(addPolicy(cluster, 'p', { ...fields, ingress }).join(), /is invalid, so/);
      addPolicy(cluster, 'q', { priority: 11, ingress: [accept] });
      assert.equal(explain(cluster).allowed, false, JSON.stringify(fields));
      assert.equal(explain(cluster, SERVER, '81').allowed, true);
    }
  }
});

test('a cluster policy with an unknown field in its spec produces a warning but is still enforced', () => {
  const cluster = createCluster();
  assert.deepEqual(addPolicy(cluster, 'p', { later: true, ingress: [DENY_ALL_PODS] }), [
    'the unknown field "later" in spec is ignored',
  ]);
  assert.equal(explain(cluster).allowed, false);
});

test('a pod is isolated while its namespace is unknown and cluster policies exist', () => {
  const cluster = createCluster();
  const namespace = cluster.namespaces.get('/b') ?? assert.fail();
  cluster.delete('namespaces', namespace);
  assert.equal(explain(cluster).allowed, true);
  const subject = { namespaces: { matchLabels: { x: '1' } } };
  addPolicy(cluster, 'p', { subject, ingress: [DENY_ALL_PODS] });
  assert.equal(explain(cluster).allowed, false);
  cluster.set('namespaces', namespace);
  assert.equal(explain(cluster).allowed, true);
});

test('a pod whose namespace is unknown cannot reach its own node while cluster policies exist', () => {
  const cluster = createCluster();
  addPolicy(cluster, 'p', { egress: [{ action: 'Deny', to: [{ nodes: {} }] }] });
  cluster.delete('namespaces', cluster.namespaces.get('/a') ?? assert.fail());
  assert.equal(explain(cluster, NODE).allowed, false);
});

test("a rule that denies selected pods also denies the subnet's broadcast addresses", () => {
  const cluster = createCluster();
  addPolicy(cluster, 'p', { egress: [{ action: 'Deny', to: [ALL_PODS] }] });
  const podSubnet = parseCidr('10.1.0.0/16');
  const ruleset = compileNodeRuleset(cluster, 'n0', { ...OPTIONS, podSubnet });
  const attempt = { from: parseIp(CLIENT), protocol: 'UDP', port: 53 } as const;
  const allowed = ['10.1.0.0', '10.1.255.255', '10.2.255.255'].filter(
    (to) => evaluateConnection(ruleset, 'egress', { ...attempt, to: parseIp(to) }).isAllowed,
  );
  assert.deepEqual(allowed, ['10.2.255.255']);
  const verdict = explainConnectionBetweenEndpoints(cluster, CLIENT, '10.1.255.255', '', podSubnet);
  assert.equal(verdict.allowed, null);
});

test('weave npc explain warns if dual-stack pods get different verdicts over IPv4 and IPv6', () => {
  const cluster = createCluster();
  for (const [key, ipv6] of Object.entries({ 'a/p0': 'fd00::1', 'b/p1': 'fd00::2' })) {
    const pod = cluster.pods.get(key) ?? assert.fail();
    cluster.set('pods', { ...pod, addresses: [...pod.addresses, parseIp(ipv6)] });
  }
  const lastLineWhenDenying = (...networks: string[]) => {
    addPolicy(cluster, 'p', { egress: [{ action: 'Deny', to: [{ networks }] }] });
    return explainConnectionBetweenEndpoints(cluster, 'a/p0', 'b/p1', '80').lines.at(-1);
  };
  assert.equal(
    lastLineWhenDenying('0.0.0.0/0'),
    'warning: the connection from fd00::1 to fd00::2 is allowed',
  );
  assert.equal(lastLineWhenDenying('0.0.0.0/0', '::/0'), 'denied');
});

test('weave npc explain lists each evaluated policy and the rule that determines the verdict', () => {
  const cluster = createCluster();
  addPolicy(cluster, 'first', { priority: 9, ingress: [{ action: 'Pass', from: [ALL_PODS] }] });
  addPolicy(cluster, 'skipped', { ingress: [{ action: 'Accept', from: [ALL_PODS] }] });
  addPolicy(cluster, 'default', {
    tier: 'Baseline',
    ingress: [{ name: 'no-pods', ...DENY_ALL_PODS }],
    egress: [{ action: 'Deny', to: [{ nodes: {} }] }],
  });
  assert.deepEqual(explain(cluster).lines, [
    'a/p0 (10.1.0.1) to b/p1 (10.1.0.2), TCP port 80',
    'egress: ClusterNetworkPolicy default (Baseline tier, priority 10) has no matching rule',
    'egress: passes',
    'ingress: ClusterNetworkPolicy first (Admin tier, priority 9) skips the rest of the tier in ingress rule 1',
    'ingress: ClusterNetworkPolicy default (Baseline tier, priority 10) denies it in ingress rule 1 "no-pods"',
    'ingress: dropped',
    'denied',
  ]);
});

test('weave npc explain gives no verdict for multicast and link-local addresses', () => {
  const cluster = createCluster();
  assert.equal(explain(cluster, '239.1.2.3').allowed, null);
  assert.equal(explainConnectionBetweenEndpoints(cluster, 'fe80::1', 'fe80::2', '').allowed, null);
});

test("an egress NetworkPolicy covers both addresses of the pod's own node", () => {
  const verdicts = (more: Partial<PolicyText>) => {
    const policy = { namespace: 'a', podSelector: {}, policyTypes: ['Egress'], ...more };
    const cluster = createCluster([policy]);
    const script = renderRuleset(compileNodeRuleset(cluster, 'n0', OPTIONS));
    assert.equal(/hook input/.test(script), policy.policyTypes.includes('Egress'));
    assert.equal(explainConnectionBetweenEndpoints(cluster, NODE, CLIENT, '80').allowed, true);
    return [NODE, '10.1.0.254'].map((to) => explain(cluster, to).allowed);
  };
  const toNode = (port: number) => [
    { to: [{ ipBlock: { cidr: `${NODE}/32` } }], ports: [{ port }] },
  ];
  assert.deepEqual(verdicts({}), [false, false]);
  assert.deepEqual(verdicts({ egress: [{ to: [{ podSelector: {} }] }] }), [false, false]);
  assert.deepEqual(verdicts({ egress: toNode(81) }), [false, false]);
  assert.deepEqual(verdicts({ egress: toNode(80) }), [true, true]);
  assert.deepEqual(verdicts({ policyTypes: ['Ingress'] }), [true, true]);
});

test("a ClusterNetworkPolicy selects a pod's own node by its labels", () => {
  const cluster = createCluster();
  const nodes = { matchLabels: { role: 'control' } };
  addPolicy(cluster, 'p', { egress: [{ action: 'Deny', to: [{ nodes }] }] });
  assert.equal(explain(cluster, NODE).allowed, true);
  assert.ok(
    isChangedBy(cluster, () => cluster.set('nodes', nodeWith({ role: 'control' }))),
    'a new label is a change',
  );
  assert.equal(explain(cluster, NODE).allowed, false);
  assert.equal(explain(cluster, '10.1.0.254').allowed, false);
});

test('the drop log names the cluster policy that denied a packet', () => {
  const cluster = createCluster();
  addPolicy(cluster, 'unrelated', { ingress: [{ action: 'Pass', from: [ALL_PODS] }] });
  addPolicy(cluster, 'default', { tier: 'Baseline', ingress: [DENY_ALL_PODS] });
  const script = renderRuleset(compileNodeRuleset(cluster, 'n0', OPTIONS));
  const [, prefix = ''] = /log prefix "([^"]*)"/.exec(script) ?? [];
  const flow = fake<PacketFlow>({ source: parseIp(CLIENT), destination: parseIp(SERVER) });
  assert.deepEqual(explainDrop(cluster, flow, prefix), {
    from: 'a/p0',
    to: 'b/p1',
    direction: 'ingress',
    policies: ['default'],
  });
});

test('adding a pod updates only nftables set and map elements, even if 100 cluster policies select it', () => {
  const cluster = createCluster();
  for (let priority = 0; priority < 100; priority++) {
    addPolicy(cluster, `p${priority}`, { priority, ingress: [DENY_ALL_PODS] });
  }
  const compiler = new PolicyCompiler(cluster, 'n0', OPTIONS);
  const before = compiler.compile();
  const pod = cluster.pods.get('a/p0') ?? assert.fail();
  cluster.set('pods', { ...pod, name: 'new', addresses: [parseIp('10.1.0.3')] });
  const after = compiler.compile();
  for (const [name, chain] of before.chains) assert.equal(after.chains.get(name), chain);
  const commands = renderRulesetChange(before, after).trim().split('\n');
  assert.deepEqual(
    commands.map((command) => command.split(' ', 2).join(' ')),
    ['add element', 'add element', 'add element'],
  );
});
