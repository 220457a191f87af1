/** Every case of the vector file by the model, with all pods on one node and spread over two. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { compile } from '../../../../policy/compiler/compiler.js';
import { passes } from '../../../../policy/compiler/model.js';
import type { Pod } from '../../../../policy/compiler/objects.js';
import { placements, policyCases, statesOf } from '../../../support/policies/model/clusters.js';

for (const [placement, nodeOf] of placements) {
  test(`network policy vectors, ${placement}`, () => {
    let count = 0;
    for (const one of policyCases) {
      if (one.group === 'host' && placement !== 'one node') continue;
      for (const { cluster, trips, title } of statesOf(one, nodeOf)) {
        const rulesets = new Map(
          ['n1', 'n2'].map((node) => [node, compile(cluster, node, { allowMulticast: true })]),
        );
        for (const { source, target, expected, ...attempt } of trips) {
          const [from, to] = [cluster.pods.get(source), cluster.pods.get(target)];
          const judged = (direction: 'ingress' | 'egress', pod: Pod | undefined): boolean => {
            const ruleset = rulesets.get(pod?.node ?? '');
            return ruleset === undefined || passes(ruleset, direction, attempt);
          };
          // Neither a pod's traffic to itself nor the own node's passes the forward hook.
          const unjudged =
            source === target || from?.hostNetwork === true || to?.hostNetwork === true;
          const actual = unjudged || (judged('egress', from) && judged('ingress', to));
          const probe = `${attempt.protocol}/${attempt.port}`;
          assert.equal(actual, expected, `${title}: ${probe} ${source} > ${target}`);
        }
        count += trips.length;
      }
    }
    assert.ok(count > 5000, `${count} pairs`);
  });
}
