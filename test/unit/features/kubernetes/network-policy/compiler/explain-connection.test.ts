/** Tests that policy explanations match the test vectors and name the policies responsible. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { explainConnection } from '../../../../../../features/kubernetes/network-policy/compiler/explain-connection.ts';
import type { Protocol } from '../../../../../../host/filter/filter-rule.ts';
import { type Ip, parseIp } from '../../../../../../lib/core/ip.ts';
import { clusterOf, policyCases } from '../../../../../support/policies/model/clusters.ts';

test('policy explanations give the expected verdict for every test vector', () => {
  let count = 0;
  for (const vector of policyCases) {
    if (vector.group === 'host') continue;
    const cluster = clusterOf(vector, () => 'n1');
    const outside = new Map(vector.externals.map(({ name, ip }) => [name, ip]));
    const ipOf = (key: string): Ip =>
      cluster.pods.get(key)?.addresses[0] ?? parseIp(outside.get(key) ?? '');
    for (const [probe, rows] of Object.entries(vector.expected)) {
      const [protocol, port] = probe.split('/') as [Protocol, string];
      for (const [from, row] of Object.entries(rows)) {
        for (const [to, allowed] of Object.entries(row)) {
          const attempt = { from: ipOf(from), to: ipOf(to), protocol, port: Number(port) };
          const explanation = explainConnection(cluster, attempt);
          assert.equal(explanation.allowed, allowed, `${vector.id} ${probe} ${from} > ${to}`);
          count += 1;
        }
      }
    }
  }
  assert.ok(count > 3000, `${count} pairs`);
});

test('the explanation of a denial names the policy that isolates the pod', () => {
  const vector = policyCases.find(({ id }) => id === 'np-004');
  assert.ok(vector !== undefined);
  const cluster = clusterOf(vector, () => 'n1');
  const from = parseIp('10.32.1.1');
  const to = parseIp('10.32.2.1');
  assert.deepEqual(explainConnection(cluster, { from, to, protocol: 'TCP', port: 80 }).lines, [
    'x/a (10.32.1.1) to y/a (10.32.2.1), TCP port 80',
    'egress: policy x/deny isolates the pod and has no matching rule',
    'egress: dropped',
    'ingress: allowed, because no policy isolates the pod',
    'denied',
  ]);
});
