/**
 * Tests meshes with more routers than the connection limit. The mesh must stay connected for any
 * limit and join order.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { searchSize } from '../../support/thoroughness.ts';
import { converge, isConverged } from '../world/expect.ts';
import { forSeeds } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import type { SimNode } from '../world/sim-node.ts';

const MINUTE = 60_000;

const linkCounts = (nodes: readonly SimNode[]): number[] =>
  nodes.map(({ mesh }) => mesh.topology.self.connections.size);

/**
 * Asserts that the mesh converges with every node within the connection limit, and then stays
 * stable.
 */
function expectOneMesh(network: SimNetwork, nodes: readonly SimNode[], limit: number): void {
  const settled = (): boolean =>
    isConverged(nodes) && linkCounts(nodes).every((count) => count >= 1 && count <= limit);
  network.runUntil(settled, 5 * MINUTE, `convergence with at most ${limit} links per host`);
  const before = nodes.map((node) => node.status().terminationCount);
  network.run(5 * MINUTE);
  assert.ok(settled(), network.describe());
  const ended = nodes.map((node, i) => node.status().terminationCount - (before[i] as number));
  assert.ok(Math.max(...ended) <= 4, `connections are flapping: ${ended}`);
}

test('all hosts join the mesh even if they simultaneously dial one peer and exceed its connection limit', () => {
  forSeeds(4000, searchSize(2, 8), (random) => {
    const limit = 3 + random.below(6);
    const network = new SimNetwork(random);
    const nodes = network.addNodes(limit * 2 + random.below(8), { connLimit: limit });
    for (const node of nodes.slice(1)) node.connect([nodes[0] as SimNode]);
    expectOneMesh(network, nodes, limit);
  });
});

test('hosts can join one at a time through peers that are at their connection limit', () => {
  forSeeds(4100, 4, (random) => {
    const limit = 3 + random.below(4);
    const network = new SimNetwork(random);
    const nodes: SimNode[] = [];
    for (let name = 1; name <= 14; name++) {
      const node = network.addNode({ name: name as SimNode['name'], connLimit: limit });
      if (nodes.length > 0) node.connect([random.pick(nodes)]);
      nodes.push(node);
      network.run(random.below(20_000));
    }
    expectOneMesh(network, nodes, limit);
  });
});

test('a mesh with a connection limit stays connected when a fifth of its hosts crash', () => {
  forSeeds(4200, searchSize(2, 8), (random) => {
    const limit = 4;
    const network = new SimNetwork(random);
    const nodes = network.addNodes(20, { connLimit: limit });
    for (const node of nodes.slice(1)) node.connect([nodes[0] as SimNode]);
    expectOneMesh(network, nodes, limit);
    const dead = new Set(nodes.filter(({ name }) => name % 5 === 0));
    for (const node of dead) node.kill();
    const rest = nodes.filter((node) => !dead.has(node));
    converge(network, rest, 5 * MINUTE);
  });
});

test('a hub exceeds its connection limit to accept peers that have no other path to the mesh', () => {
  forSeeds(4300, 2, (random) => {
    const network = new SimNetwork(random);
    const nodes = network.addNodes(20, { connLimit: 5, discovery: false });
    for (const node of nodes.slice(1)) node.connect([nodes[0] as SimNode]);
    converge(network, nodes, 5 * MINUTE);
    network.run(MINUTE);
    assert.equal(linkCounts(nodes)[0], 19);
  });
});

test('a hub enforces its connection limit if its peers have other paths', () => {
  forSeeds(4400, 2, (random) => {
    const limit = 5;
    const network = new SimNetwork(random);
    const hub = network.addNode({ name: 1 as SimNode['name'], connLimit: limit, discovery: false });
    const nodes = [hub];
    for (let name = 2; name <= 20; name++) {
      nodes.push(network.addNode({ name: name as SimNode['name'] }));
      (nodes.at(-1) as SimNode).connect([hub]);
    }
    const isSettled = (): boolean =>
      isConverged(nodes) && (linkCounts(nodes)[0] as number) <= limit;
    network.runUntil(isSettled, 5 * MINUTE, `a hub with at most ${limit} links`);
    network.run(MINUTE);
    assert.ok((linkCounts(nodes)[0] as number) <= limit, network.describe());
  });
});
