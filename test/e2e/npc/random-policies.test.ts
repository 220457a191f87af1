/**
 * Applies random pods, namespaces and policies on two nodes, and compares real TCP, UDP and SCTP
 * connections over IPv4 and IPv6 with a reference model of the specification. Failures report the
 * seed.
 *
 *   [10.32.4.1, 3, 5] ── bridge of n1 ── veth ── bridge of n2 ── [10.32.4.2, 4, 6]
 *   [203.0.113.10] ── router of n1
 *
 * @safety
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { compileNodeRuleset } from '../../../features/kubernetes/network-policy/compiler/compiler.ts';
import { fc } from '../../support/fast-check.ts';
import { Lab } from '../../support/lab/lab.ts';
import { type ConnectionAttempt, PolicyBridges } from '../../support/policies/kernel/bridges.ts';
import {
  type AddressPlan,
  arbitraryClusterModel,
  arbitraryTieredClusterModel,
  clusterFor,
  PORTS,
  PROTOCOLS,
} from '../../support/policies/model/clusters.ts';
import { allowed, type ClusterModel } from '../../support/policies/model/specification.ts';
import { requireNetns, requireTool } from '../../support/requirements.ts';
import { SEED_OFFSET } from '../../support/seed.ts';
import { searchSize } from '../../support/thoroughness.ts';

const PODS = 6;
const PLACES: AddressPlan = {
  ips: Array.from({ length: PODS }, (_, index) => [`10.32.4.${index + 1}`, `fd00::4:${index + 1}`]),
  ranges: [
    ...['0.0.0.0/0', '10.0.0.0/8', '10.32.4.0/24', '10.32.4.0/29', '10.32.4.4/30'],
    ...['203.0.113.0/24', '::/0', 'fd00::/8', 'fd00::4:0/125', 'fd00::4:4/126'],
  ],
  fewestPods: PODS,
};
const OUTSIDE = '203.0.113.10';
/** Number of random clusters generated for each seed. */
const CANDIDATES = 200;
const SEEDS = [1, 2, 4, 3, 5, 6].slice(0, searchSize(3, 6));
const WORLDS_EACH = searchSize(3, 6);
const NODES = ['n1', 'n2'];
const nodeOf = (index: number): number => index % NODES.length;

/** Marks only the last pod as finished, because more would leave too few pods to test. */
function withOneFinished(world: ClusterModel): ClusterModel {
  const pods = world.pods.map((pod, index) => ({ ...pod, finished: index === PODS - 1 }));
  return { ...world, pods };
}

function triesOf(world: ClusterModel): ConnectionAttempt[] {
  const pairs = [4, 6].flatMap((family) => {
    const own = world.pods.flatMap(({ ips }) =>
      ips.filter((ip) => ip.includes(':') === (family === 6)),
    );
    const all = family === 4 ? [...own, OUTSIDE] : own;
    return all.flatMap((from) => all.filter((to) => to !== from).map((to) => ({ from, to })));
  });
  return pairs.flatMap((pair) =>
    PROTOCOLS.flatMap((protocol) =>
      PORTS.map((port) => {
        const trip = { ...pair, protocol, port };
        return { ...trip, expected: allowed(world, trip) };
      }),
    ),
  );
}

/**
 * Returns random clusters in which the policies deny at least one connection. An even seed
 * generates cluster policies as well.
 */
async function worldsWithDenials(seed: number): Promise<ClusterModel[]> {
  const model =
    seed % 2 === 0 ? arbitraryTieredClusterModel(PLACES, [OUTSIDE]) : arbitraryClusterModel(PLACES);
  const worlds = (await fc.sample(model, { seed: seed + SEED_OFFSET, numRuns: CANDIDATES })).map(
    withOneFinished,
  );
  const withDenials = worlds.filter((world) => triesOf(world).some(({ expected }) => !expected));
  assert.ok(
    withDenials.length >= WORLDS_EACH,
    `seed ${seed} has too few worlds with isolated pods`,
  );
  return withDenials.slice(0, WORLDS_EACH);
}

test('real connections match the reference model under random network policies', async (t) => {
  if (!requireNetns(t) || !requireTool(t, 'nft')) return;
  const lab = Lab.forTest(t);
  await lab.withLogsOnFailure(t, async () => {
    const bridges = new PolicyBridges(lab, 2);
    for (const [index, [ip = '', ipv6]] of PLACES.ips.entries()) {
      bridges.addPod(ip, nodeOf(index), ipv6);
    }
    bridges.addOutside(OUTSIDE);
    await bridges.ready();
    for (const seed of SEEDS) {
      const worlds = await worldsWithDenials(seed);
      const counts = { allowed: 0, denied: 0 };
      for (const [index, world] of worlds.entries()) {
        const title = `seed ${seed}, world ${index}`;
        const cluster = clusterFor(world, (pod) => NODES[nodeOf(pod)] ?? '');
        for (const [at, node] of NODES.entries()) {
          const ruleset = compileNodeRuleset(cluster, node, { allowMulticast: true });
          bridges.applyRuleset(at, ruleset);
          assert.deepEqual(bridges.differences(at, ruleset), [], title);
        }
        const tries = triesOf(world);
        assert.deepEqual(await bridges.attempt(tries), [], title);
        for (const { expected } of tries) counts[expected ? 'allowed' : 'denied'] += 1;
      }
      t.diagnostic(
        `seed ${seed}: ${counts.allowed} allowed and ${counts.denied} denied, as expected`,
      );
      assert.ok(counts.allowed > 100 && counts.denied > 100);
    }
  });
});
