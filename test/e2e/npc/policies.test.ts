/**
 * Runs the policy test vectors with real connections between pods on a bridge. Also checks that
 * incremental updates produce the same kernel rules as applying the final ruleset from scratch.
 *
 * @safety
 */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { PolicyCompiler } from '../../../features/kubernetes/network-policy/compiler/compiler.ts';
import { Lab } from '../../support/lab/lab.ts';
import { PolicyBridges } from '../../support/policies/kernel/bridges.ts';
import {
  type Case,
  type NodeOf,
  placements,
  policyCases,
  statesOf,
} from '../../support/policies/model/clusters.ts';
import { requireNetns, requireTool } from '../../support/requirements.ts';

const NODES = ['n1', 'n2'];
/** Number of updates between comparisons of the kernel's rules with the compiled ruleset. */
const COMPARED_STEPS = 8;
const POD_IPS = [
  ...[1, 2, 3, 4, 7].map((n) => `10.32.1.${n}`),
  ...[1, 2, 3].map((n) => `10.32.2.${n}`),
  ...[1, 2, 3].map((n) => `10.32.3.${n}`),
];
const OUTSIDE_IPS = ['203.0.113.10', '203.0.113.20'];

async function runCases(
  t: TestContext,
  bridges: PolicyBridges,
  nodes: readonly string[],
  nodeOf: NodeOf,
  cases: readonly Case[],
) {
  let connections = 0;
  let steps = 0;
  for (const policyCase of cases) {
    let compilers: PolicyCompiler[] | undefined;
    for (const { cluster, trips, title } of statesOf(policyCase, nodeOf)) {
      compilers ??= nodes.map(
        (node) => new PolicyCompiler(cluster, node, { allowMulticast: true }),
      );
      for (const [index, compiler] of compilers.entries()) {
        const ruleset = compiler.compile();
        // Updates are also incremental between cases, which exercises large changes.
        bridges.applyRuleset(index, ruleset);
        // Occasional comparisons are enough, because stale rules would persist.
        if (steps % COMPARED_STEPS > 0) continue;
        assert.deepEqual(bridges.differences(index, ruleset), [], title);
      }
      assert.deepEqual(await bridges.attempt(trips), [], title);
      connections += trips.length;
      steps += 1;
    }
  }
  t.diagnostic(`${connections} connections after ${steps} rule changes`);
  return connections;
}

for (const [index, [placement, nodeOf]] of placements.entries()) {
  test(`connections are allowed or denied as the network policy test vectors specify (${placement})`, async (t) => {
    if (!requireNetns(t) || !requireTool(t, 'nft')) return;
    const lab = Lab.forTest(t);
    await lab.withLogsOnFailure(t, async () => {
      const nodes = NODES.slice(0, index + 1);
      const bridges = new PolicyBridges(lab, index === 0 ? 1 : 2);
      for (const ip of POD_IPS) {
        const node = nodeOf({ namespace: '', name: '', labels: {}, ip });
        bridges.addPod(ip, NODES.indexOf(node));
      }
      for (const ip of OUTSIDE_IPS) bridges.addOutside(ip);
      await bridges.ready();
      // The host cases assume that all pods are on the first node, so run them only in that
      // placement.
      const cases = policyCases.filter(({ group }) => index === 0 || group !== 'host');
      const connections = await runCases(t, bridges, nodes, nodeOf, cases);
      assert.ok(connections > 5000, `${connections} connections`);
    });
  });
}
