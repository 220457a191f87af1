/**
 * Checks on random clusters that the compiled ruleset allows the same traffic as a reference model
 * of the NetworkPolicy and ClusterNetworkPolicy specifications.
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ClusterState } from '../../../../../../features/kubernetes/network-policy/compiler/cluster-state.ts';
import {
  compileNodeRuleset,
  PolicyCompiler,
} from '../../../../../../features/kubernetes/network-policy/compiler/compiler.ts';
import { evaluateConnection } from '../../../../../../features/kubernetes/network-policy/compiler/evaluate-connection.ts';
import { explainConnection } from '../../../../../../features/kubernetes/network-policy/compiler/explain-connection.ts';
import { parsePod } from '../../../../../../features/kubernetes/network-policy/compiler/parse-objects.ts';
import type { ConnectionAttempt } from '../../../../../../host/filter/filter-rule.ts';
import { parseIp } from '../../../../../../lib/core/ip.ts';
import { fc } from '../../../../../support/fast-check.ts';
import {
  type AddressPlan,
  arbitraryClusterModel,
  arbitraryTieredClusterModel,
  clusterFor,
  PORTS,
  PROTOCOLS,
} from '../../../../../support/policies/model/clusters.ts';
import {
  allowed,
  type ClusterModel,
  NAMESPACES,
} from '../../../../../support/policies/model/specification.ts';
import { searchSize } from '../../../../../support/thoroughness.ts';

const IPV4: AddressPlan = {
  ips: Array.from({ length: 8 }, (_, index) => [`10.1.0.${index + 1}`]),
  ranges: ['0.0.0.0/0', '10.0.0.0/8', '10.1.0.0/24', '10.1.0.0/29', '10.1.0.4/30'],
  fewestPods: 2,
};
const IPV6: AddressPlan = {
  ips: Array.from({ length: 6 }, (_, index) => [`fd00::1:${index + 1}`]),
  ranges: ['0.0.0.0/0', '::/0', 'fd00::/8', 'fd00::1:0/125', 'fd00::1:4/126'],
  fewestPods: 2,
};
const OUTSIDE = { 4: ['10.1.0.200', '192.0.2.1'], 6: ['fd00::1:200', '2001::1'] };
const NODES = ['n0', 'n1'];
const TIERED = {
  4: arbitraryTieredClusterModel(IPV4, ['192.0.2.1']),
  6: arbitraryTieredClusterModel(IPV6, ['2001::1']),
};

const clusterOf = (world: ClusterModel): ClusterState =>
  clusterFor(world, (index) => `n${index % 2}`);

function attemptsOf(world: ClusterModel, outside: readonly string[]): ConnectionAttempt[] {
  const addresses = [...world.pods.flatMap(({ ips }) => ips), ...outside].map(parseIp);
  return addresses.flatMap((from) =>
    addresses.flatMap((to) =>
      PROTOCOLS.flatMap((protocol) => PORTS.map((port) => ({ from, to, protocol, port }))),
    ),
  );
}

const formatAttempt = ({ from, to, protocol, port }: ConnectionAttempt): string =>
  `${from} > ${to} ${protocol}/${port}`;

function checkWorld(world: ClusterModel, outside: readonly string[]): void {
  const cluster = clusterOf(world);
  const options = { allowMulticast: true };
  const nodes = NODES.map((node) => compileNodeRuleset(cluster, node, options));
  for (const attempt of attemptsOf(world, outside)) {
    const actual = nodes.every(
      (node) =>
        evaluateConnection(node, 'egress', attempt).isAllowed &&
        evaluateConnection(node, 'ingress', attempt).isAllowed,
    );
    assert.equal(actual, allowed(world, attempt), formatAttempt(attempt));
  }
}

test('random IPv4 policies allow exactly the traffic that the specification allows', async () => {
  await fc.assert(
    fc.property(arbitraryClusterModel(IPV4), (world) => checkWorld(world, OUTSIDE[4])),
    { numRuns: searchSize(75, 300) },
  );
});

test('random IPv6 policies allow exactly the traffic that the specification allows', async () => {
  await fc.assert(
    fc.property(arbitraryClusterModel(IPV6), (world) => checkWorld(world, OUTSIDE[6])),
    { numRuns: searchSize(37, 150) },
  );
});

for (const family of [4, 6] as const) {
  test(`random IPv${family} policies in all three tiers allow exactly the traffic that the specification allows`, async () => {
    await fc.assert(
      fc.property(TIERED[family], (world) => checkWorld(world, OUTSIDE[family])),
      { numRuns: searchSize(75, 300) },
    );
  });
}

test('for random network policies, the explained verdict agrees with the specification', async () => {
  await fc.assert(
    fc.property(TIERED[4], fc.nat(), (world, pick) => {
      const attempts = attemptsOf(world, OUTSIDE[4]).filter(({ from, to }) => from !== to);
      for (let at = pick % 37; at < attempts.length; at += 37) {
        const attempt = attempts[at];
        if (attempt === undefined) continue;
        const { allowed: verdict, lines } = explainConnection(clusterOf(world), attempt);
        assert.equal(
          verdict,
          allowed(world, attempt),
          `${formatAttempt(attempt)}: ${lines.join(', ')}`,
        );
      }
    }),
    { numRuns: searchSize(25, 100) },
  );
});

/** Updates `cluster` to match `next` one object at a time, as watch events would. */
function applyChanges(cluster: ClusterState, next: ClusterState): void {
  for (const kind of ['pods', 'policies', 'namespaces'] as const) {
    for (const [key, object] of cluster[kind]) {
      if (!next[kind].has(key)) cluster.delete(kind, object);
    }
  }
  for (const [key, policy] of cluster.clusterPolicies) {
    if (!next.clusterPolicies.has(key)) cluster.delete('clusternetworkpolicies', policy);
  }
  for (const policy of next.clusterPolicies.values()) cluster.set('clusternetworkpolicies', policy);
  for (const node of next.nodes.values()) cluster.set('nodes', node);
  for (const pod of next.pods.values()) cluster.set('pods', pod);
  for (const policy of next.policies.values()) cluster.set('policies', policy);
  for (const namespace of next.namespaces.values()) cluster.set('namespaces', namespace);
}

test('incremental compilation gives the same ruleset as a full compilation', async () => {
  const options = { allowMulticast: true };
  await fc.assert(
    fc.property(fc.array(TIERED[4], { minLength: 2, maxLength: 5 }), (worlds) => {
      const cluster = new ClusterState();
      const compiler = new PolicyCompiler(cluster, 'n0', options);
      for (const random of worlds) {
        applyChanges(cluster, clusterOf(random));
        assert.deepEqual(compiler.compile(), compileNodeRuleset(clusterOf(random), 'n0', options));
      }
      // Change only a namespace or only a cluster policy, which leaves the cached pods valid.
      for (const namespace of [...cluster.namespaces.values()]) {
        cluster.set('namespaces', { ...namespace, labels: new Map([['x', '1']]) });
        assert.deepEqual(compiler.compile(), compileNodeRuleset(cluster, 'n0', options));
      }
      for (const policy of [...cluster.clusterPolicies.values()]) {
        cluster.set('clusternetworkpolicies', { ...policy, priority: 1000 - policy.priority });
        assert.deepEqual(compiler.compile(), compileNodeRuleset(cluster, 'n0', options));
      }
      // Then change one pod at a time, to exercise incremental updates within a namespace.
      const pods = [...cluster.pods.values()];
      for (const [at, pod] of pods.entries()) {
        const { labels, addresses } = pods[(at + 1) % pods.length] ?? pod;
        if (at % 3 === 0) cluster.delete('pods', pod);
        else cluster.set('pods', at % 3 === 1 ? { ...pod, labels } : { ...pod, addresses });
        assert.deepEqual(compiler.compile(), compileNodeRuleset(cluster, 'n0', options));
      }
    }),
    { numRuns: searchSize(50, 200) },
  );
});

test('incremental compilation reuses the sets and chains that a change does not affect', () => {
  const parsed = (name: string, namespace: string) => {
    const pod = parsePod({
      metadata: { name, namespace },
      spec: { nodeName: 'n0' },
      status: { podIP: name === 'p' ? '10.1.0.1' : '10.1.0.2' },
    });
    assert.ok(pod.ok);
    return pod.value;
  };
  const policies = NAMESPACES.map((namespace) => ({
    namespace,
    podSelector: {},
    ingress: [{ from: [{ podSelector: {} }] }],
  }));
  const cluster = clusterOf({ namespaceLabels: [{}, {}, {}], pods: [], policies });
  cluster.set('pods', parsed('p', 'a'));
  const compiler = new PolicyCompiler(cluster, 'n0', { allowMulticast: true });
  const before = compiler.compile();
  cluster.set('pods', parsed('q', 'b'));
  const after = compiler.compile();
  assert.ok(before.sets.size > 0 && after.sets.size > before.sets.size);
  for (const [name, set] of before.sets) assert.equal(after.sets.get(name), set);
  for (const [name, chain] of before.chains) assert.equal(after.chains.get(name), chain);
});
