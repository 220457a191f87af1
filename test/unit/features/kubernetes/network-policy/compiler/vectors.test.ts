/**
 * Runs every network policy test vector against the ruleset model, with the pods on one node and
 * spread over two.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Pod } from '../../../../../../features/kubernetes/network-policy/compiler/cluster-objects.ts';
import { compileNodeRuleset } from '../../../../../../features/kubernetes/network-policy/compiler/compiler.ts';
import { evaluateConnection } from '../../../../../../features/kubernetes/network-policy/compiler/evaluate-connection.ts';
import {
  placements,
  policyCases,
  statesOf,
} from '../../../../../support/policies/model/clusters.ts';

for (const [placement, nodeOf] of placements) {
  test(`compiled policies give the expected verdict for every test vector (pod placement: ${placement})`, () => {
    let count = 0;
    for (const vector of policyCases) {
      if (vector.group === 'host' && placement !== 'one node') continue;
      for (const { cluster, trips, title } of statesOf(vector, nodeOf)) {
        const rulesets = new Map(
          ['n1', 'n2'].map((node) => [
            node,
            compileNodeRuleset(cluster, node, { allowMulticast: true }),
          ]),
        );
        for (const { source, target, expected, ...attempt } of trips) {
          const from = cluster.pods.get(source);
          const to = cluster.pods.get(target);
          const isAllowed = (direction: 'ingress' | 'egress', pod: Pod | undefined): boolean => {
            const ruleset = rulesets.get(pod?.nodeName ?? '');
            return (
              ruleset === undefined || evaluateConnection(ruleset, direction, attempt).isAllowed
            );
          };
          // No hook checks the traffic from a pod to itself, or from a node to its own pods.
          const bypassesPolicy = source === target || from?.hostNetwork === true;
          const actual = bypassesPolicy || (isAllowed('egress', from) && isAllowed('ingress', to));
          const probe = `${attempt.protocol}/${attempt.port}`;
          assert.equal(actual, expected, `${title}: ${probe} ${source} > ${target}`);
        }
        count += trips.length;
      }
    }
    assert.ok(count > 5000, `${count} pairs`);
  });
}
