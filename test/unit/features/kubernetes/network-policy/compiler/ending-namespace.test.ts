/**
 * Tests namespace deletion, during which the API server may delete policies before pods
 * (CVE-2024-7598).
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ClusterState } from '../../../../../../features/kubernetes/network-policy/compiler/cluster-state.ts';
import { compileNodeRuleset } from '../../../../../../features/kubernetes/network-policy/compiler/compiler.ts';
import {
  parseNamespace,
  parsePod,
  parsePolicy,
} from '../../../../../../features/kubernetes/network-policy/compiler/parse-objects.ts';
import { parseIp } from '../../../../../../lib/core/ip.ts';

function put(
  cluster: ClusterState,
  uid: string,
  isTerminating: boolean,
  resourceVersion = '1',
): void {
  const deletionTimestamp = isTerminating ? { deletionTimestamp: '2026-12-20T10:00:00Z' } : {};
  const metadata = { name: 'x', uid, resourceVersion, ...deletionTimestamp };
  const namespace = parseNamespace({ metadata });
  assert.ok(namespace.ok);
  cluster.set('namespaces', namespace.value);
}

function policy(uid: string) {
  const parsed = parsePolicy({
    metadata: { name: 'deny', namespace: 'x', uid },
    spec: { podSelector: {}, policyTypes: ['Ingress'] },
  });
  assert.ok(parsed.ok);
  return parsed.value;
}

function clusterWithPod(): ClusterState {
  const cluster = new ClusterState();
  put(cluster, 'first', false);
  const pod = parsePod({
    metadata: { name: 'a', namespace: 'x', uid: 'a' },
    spec: { nodeName: 'n1' },
    status: { podIP: '10.0.0.1' },
  });
  assert.ok(pod.ok);
  cluster.set('pods', pod.value);
  cluster.set('policies', policy('p1'));
  return cluster;
}

const isIsolated = (cluster: ClusterState): boolean =>
  compileNodeRuleset(cluster, 'n1', { allowMulticast: true }).ingress.has(parseIp('10.0.0.1'));

test('the network policies of a terminating namespace stay enforced until the namespace is deleted', () => {
  const cluster = clusterWithPod();
  put(cluster, 'first', true);
  cluster.delete('policies', { namespace: 'x', name: 'deny', uid: 'p1' });
  assert.ok(isIsolated(cluster));
  cluster.replaceAll('policies', []);
  assert.ok(isIsolated(cluster), 'after a relist');
  cluster.delete('namespaces', { name: 'x', uid: 'first' });
  assert.ok(!isIsolated(cluster));
  assert.equal(cluster.policies.size, 0);
});

test('a recreated namespace does not inherit the policies of its predecessor', () => {
  const cluster = clusterWithPod();
  put(cluster, 'first', true);
  cluster.replaceAll('policies', []);
  put(cluster, 'second', false);
  assert.ok(!isIsolated(cluster));
  cluster.set('policies', policy('p2'));
  put(cluster, 'second', false);
  assert.ok(isIsolated(cluster));
  cluster.delete('policies', { namespace: 'x', name: 'deny', uid: 'p2' });
  assert.ok(!isIsolated(cluster), 'policies in a live namespace can be deleted');
});

test('a deleted network policy is enforced again if it turns out that its namespace was already terminating', () => {
  const cluster = clusterWithPod();
  // Here the administrator deletes the policy first and the namespace afterwards.
  cluster.delete('policies', { namespace: 'x', name: 'deny', uid: 'p1', version: 20 });
  put(cluster, 'first', true, '21');
  assert.ok(!isIsolated(cluster));
  const other = clusterWithPod();
  other.delete('policies', { namespace: 'x', name: 'deny', uid: 'p1', version: 20 });
  put(other, 'first', false, '18');
  assert.ok(!isIsolated(other));
  put(other, 'first', true, '19');
  assert.ok(isIsolated(other));
  other.delete('namespaces', { name: 'x', uid: 'first' });
  assert.ok(!isIsolated(other));
});
