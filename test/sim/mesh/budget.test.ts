/**
 * Checks that control traffic per host stays within a budget. `npm run bench -- scale` gives more
 * detail for larger meshes.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { SeededRandom } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import type { SimNode } from '../world/sim-node.ts';

const MINUTE = 60_000;
/**
 * Budgets in kilobytes per host, for one idle minute and for one host joining. Signatures make up
 * half of the join traffic, because each host receives a change from several neighbours.
 */
const BUDGETS = [
  { hosts: 30, idle: 1.5, newcomer: 35 },
  // At this size, the mesh is no longer fully connected.
  { hosts: 100, idle: 1.5, newcomer: 6 },
] as const;

/** Runs `act` and returns the average number of kilobytes that each host sent. */
function measure(nodes: readonly SimNode[], act: () => void): number {
  const sent = (): number => nodes.reduce((sum, { bytesSent }) => sum + bytesSent, 0);
  const before = sent();
  act();
  return (sent() - before) / nodes.length / 1000;
}

for (const budget of BUDGETS) {
  test(`topology gossip stays within its traffic budget in a mesh of ${budget.hosts} hosts`, (t) => {
    const latency = { minLatencyMs: 0.2, maxLatencyMs: 0.8, blockProbability: 0 };
    const network = new SimNetwork(new SeededRandom(7000), latency);
    const nodes = network.addNodes(budget.hosts, { channels: [] });
    for (const [i, node] of nodes.entries()) if (i > 0) node.connect([nodes[i >> 1] as SimNode]);
    const isOne = (count: number) => () =>
      nodes.every(({ mesh }) => mesh.routes.unicast.size === count - 1);
    network.runUntil(isOne(budget.hosts), MINUTE, 'mesh convergence');
    // Connections that were needed only during startup close after a minute.
    network.run(1.5 * MINUTE);
    const idle = measure(nodes, () => network.run(MINUTE));
    const joined = measure(nodes, () => {
      const name = (budget.hosts + 1) as PeerName;
      network.addNode({ name, channels: [] }).connect([nodes[0] as SimNode]);
      network.runUntil(isOne(budget.hosts + 1), 5_000, 'all hosts learn of the new host');
      network.run(5_000);
    });
    t.diagnostic(`${idle.toFixed(1)} KB per idle minute, ${joined.toFixed(1)} KB per join`);
    assert.ok(idle < budget.idle, `${idle.toFixed(1)} KB in an idle minute`);
    assert.ok(joined < budget.newcomer, `${joined.toFixed(1)} KB for one join`);
    // Kill a fifth of the hosts. A change this large spreads by digest comparison instead of
    // broadcast, and must not bring dead peers back into the topology.
    const living = network.nodes.filter(({ name }) => name % 5 !== 0);
    for (const node of network.nodes) if (!living.includes(node)) node.kill();
    const areAlone = (): boolean =>
      living.every(({ mesh }) => mesh.topology.peers.size === living.length);
    network.runUntil(areAlone, 10_000, 'removal of the dead peers');
  });
}
