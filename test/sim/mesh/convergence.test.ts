/**
 * Checks that simulated routers converge on the same topology after joins, crashes, restarts and
 * partitions.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  assertBroadcastsArriveOnce,
  assertUniqueShortIds,
  converge,
  formatTopologyView,
  isConverged,
  isFullMesh,
} from '../world/expect.ts';
import { forSeeds, type SeededRandom } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import type { SimNode } from '../world/sim-node.ts';

const MINUTE = 60_000;

/** Creates routers that each dial the first router and find the rest through discovery. */
function star(random: SeededRandom, count: number): { network: SimNetwork; nodes: SimNode[] } {
  const network = new SimNetwork(random);
  const nodes = network.addNodes(count);
  for (const node of nodes.slice(1)) node.connect([nodes[0] as SimNode]);
  return { network, nodes };
}

test('routers that share one bootstrap peer form a full mesh and agree on the topology', () => {
  forSeeds(100, 6, (random) => {
    const { network, nodes } = star(random, 2 + random.below(8));
    network.runUntil(() => isFullMesh(nodes) && isConverged(nodes), 2 * MINUTE, 'full mesh');
    assertBroadcastsArriveOnce(network, nodes);
    assertUniqueShortIds(nodes);
  });
});

test('routers that all dial each other end up with one connection per pair', () => {
  forSeeds(200, 6, (random) => {
    const network = new SimNetwork(random);
    const nodes = network.addNodes(5);
    for (const node of nodes) node.connect(nodes.filter((other) => other !== node));
    network.runUntil(() => isFullMesh(nodes) && isConverged(nodes), 2 * MINUTE, 'full mesh');
    network.run(MINUTE);
    assert.ok(isFullMesh(nodes) && isConverged(nodes), network.describe());
    for (const node of nodes) {
      assert.equal(node.sockets.size, nodes.length - 1, 'no socket is left over');
      const waiting = node.status().connections.filter(({ state }) => state !== 'established');
      assert.deepEqual(waiting, []);
    }
  });
});

test('a chain of routers with peer discovery disabled relays frames and gossip from end to end', () => {
  forSeeds(300, 4, (random) => {
    const network = new SimNetwork(random);
    const nodes = network.addNodes(6, { discovery: false });
    for (const [i, node] of nodes.entries()) if (i > 0) node.connect([nodes[i - 1] as SimNode]);
    converge(network, nodes, MINUTE);
    network.run(MINUTE);
    for (const node of nodes)
      assert.ok(node.sockets.size <= 2, 'gossiped addresses are not dialled');
    assertBroadcastsArriveOnce(network, nodes);
    const [first, last] = [nodes[0], nodes[5]] as [SimNode, SimNode];
    assert.equal(first.sender().unicast(last.name, new Uint8Array([104, 105])), true);
    network.run(1000);
    assert.deepEqual(last.words.unicasts, [{ source: first.name, text: 'hi' }]);
  });
});

test('a router has a route to a new peer two hops away within 3 s, regardless of join timing', () => {
  forSeeds(350, 2, (random) => {
    // Vary the timing, because a peer's entry may arrive before the link that leads to it.
    for (let delayMs = 0; delayMs < 2_500; delayMs += 100) {
      const network = new SimNetwork(random, { maxLatencyMs: 2, blockProbability: 0 });
      const nodes = network.addNodes(3, { discovery: false });
      const [a, b, c] = nodes as [SimNode, SimNode, SimNode];
      a.connect([b]);
      network.run(delayMs);
      c.connect([b]);
      network.runUntil(() => a.mesh.routes.unicast.has(c.name), 3_000, `route, ${delayMs} ms`);
    }
  });
});

test('in random partial meshes, each broadcast is delivered exactly once after recovery from connection resets', () => {
  forSeeds(400, 8, (random) => {
    const network = new SimNetwork(random);
    const nodes = network.addNodes(3 + random.below(8), { discovery: false });
    for (const [i, node] of nodes.entries()) {
      const others = nodes.filter(() => random.chance(0.2));
      if (i > 0) others.push(nodes[random.below(i)] as SimNode);
      node.connect(others);
    }
    for (let i = 0; i < 20; i++) {
      network.run(random.below(5_000));
      network.breakConnection();
    }
    converge(network, nodes, 10 * MINUTE);
    assertBroadcastsArriveOnce(network, nodes);
  });
});

test('a partitioned mesh reconnects and exchanges missed gossip when the partition heals', () => {
  forSeeds(500, 4, (random) => {
    const { network, nodes } = star(random, 6);
    converge(network, nodes, 2 * MINUTE);
    const left = nodes.slice(0, 3);
    const right = nodes.slice(3);
    network.partition(left, right);
    network.runUntil(
      () => isConverged(left) && isConverged(right),
      4 * MINUTE,
      'convergence within each partition',
    );
    const peersGone = new Set((left[0] as SimNode).gone);
    assert.deepEqual(peersGone, new Set(right.map(({ name }) => name)));
    // Give each half some state that the other half must receive after the partition heals.
    left[0]?.sender().sendToRandomNeighbours(wordsOf(left[0], 'left'));
    right[0]?.sender().sendToRandomNeighbours(wordsOf(right[0], 'right'));
    network.run(5_000);
    network.heal();
    network.runUntil(
      () => isFullMesh(nodes) && isConverged(nodes),
      12 * MINUTE,
      'convergence after the partition heals',
    );
    network.runUntil(
      () => nodes.every(({ words }) => words.words.has('left') && words.words.has('right')),
      2 * MINUTE,
      'gossip from both partitions on every host',
    );
  });
});

test('a restarted router can rejoin the mesh under the same name', () => {
  forSeeds(600, 5, (random) => {
    const { network, nodes } = star(random, 5);
    converge(network, nodes, 2 * MINUTE);
    for (let i = 0; i < 3; i++) {
      const at = 1 + random.below(4);
      const restarted = network.restart(nodes[at] as SimNode);
      nodes[at] = restarted;
      restarted.connect([nodes[0] as SimNode]);
      network.run(random.below(3_000));
    }
    network.runUntil(
      () => isFullMesh(nodes) && isConverged(nodes),
      5 * MINUTE,
      'convergence after the restarts',
    );
    for (const node of nodes) assert.deepEqual(node.status().warnings, []);
  });
});

test("crashed routers are removed from every peer's topology", () => {
  forSeeds(700, 4, (random) => {
    const { network, nodes } = star(random, 6);
    converge(network, nodes, 2 * MINUTE);
    const dead = nodes.splice(2, 2);
    for (const node of dead) node.kill();
    converge(network, nodes, 2 * MINUTE);
    for (const node of nodes) {
      const forgotten = new Set(node.overlays[0]?.forgotten);
      for (const { name } of dead) assert.ok(forgotten.has(name), 'the data plane was notified');
    }
  });
});

test('when two peers have the same short ID, the peer with the lower name keeps it', () => {
  forSeeds(800, 5, (random) => {
    const network = new SimNetwork(random);
    const nodes = network.addNodes(5, { shortId: 7 });
    for (const node of nodes.slice(1)) node.connect([nodes[0] as SimNode]);
    converge(network, nodes, 2 * MINUTE);
    assertUniqueShortIds(nodes);
    assert.equal(
      nodes[0]?.mesh.topology.self.shortId,
      7,
      'the lowest peer name keeps the short ID',
    );
  });
});

test('a connection carries gossip but no frames while UDP is blocked', () => {
  forSeeds(900, 3, (random) => {
    const network = new SimNetwork(random);
    const [a, b, c] = network.addNodes(3) as [SimNode, SimNode, SimNode];
    network.blockUdp(a, b);
    b.connect([a]);
    c.connect([a]);
    network.runUntil(
      () => a.mesh.routes.unicast.get(b.name) === c.name,
      MINUTE,
      'a route through the relay',
    );
    const pending = a.status().connections.filter(({ state }) => state === 'pending');
    assert.deepEqual(
      pending.map(({ peer }) => peer?.name),
      [b.name],
    );
    assert.equal(a.mesh.routes.gossipUnicast.get(b.name), b.name);
    network.unblockUdp();
    network.runUntil(() => isFullMesh([a, b, c]), 12 * MINUTE, 'direct path');
    network.runUntil(() => a.mesh.routes.unicast.get(b.name) === b.name, 5_000, 'direct route');
  });
});

test('the topology of an idle mesh stays unchanged for 30 minutes', () => {
  forSeeds(1000, 2, (random) => {
    const { network, nodes } = star(random, 6);
    network.runUntil(() => isFullMesh(nodes) && isConverged(nodes), 2 * MINUTE, 'full mesh');
    network.run(5_000);
    const view = formatTopologyView(nodes[0] as SimNode);
    network.run(30 * MINUTE);
    for (const node of nodes) {
      assert.equal(formatTopologyView(node), view);
      assert.equal(node.status().terminationCount <= 20, true);
    }
  });
});

function wordsOf(node: SimNode, word: string) {
  node.words.words.add(word);
  const data = node.words.completeState();
  assert.ok(data !== null);
  return data;
}
