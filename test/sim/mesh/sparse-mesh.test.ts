/**
 * Tests large meshes, in which each host keeps a few connections and opens more on demand.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { HashRings, LINK_IDLE_TIMEOUT_MS } from '../../../mesh/topology/link-selector.ts';
import { assertBroadcastsArriveOnce, isConverged, isFullMesh } from '../world/expect.ts';
import { forSeeds, type SeededRandom } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import type { SimNode } from '../world/sim-node.ts';

const MINUTE = 60_000;
/** Maximum connections of an idle host: two neighbours in each of four hash rings. */
const RING_LINKS = 8;
const EAGER = 10;

const linksOf = ({ mesh }: SimNode): ReadonlyMap<PeerName, unknown> =>
  mesh.topology.self.connections;

/** Starts hosts one at a time. Each host dials a random existing host. */
function start(random: SeededRandom, count: number): { network: SimNetwork; nodes: SimNode[] } {
  const network = new SimNetwork(random);
  const nodes: SimNode[] = [];
  for (let name = 1; name <= count; name++) {
    const node = network.addNode({ name: name as PeerName, fullMeshLimit: EAGER });
    if (nodes.length > 0) node.connect([random.pick(nodes)]);
    nodes.push(node);
    network.run(random.below(1_000));
  }
  return { network, nodes };
}

/** Runs until the mesh has converged and no host has more than RING_LINKS connections. */
function settle(network: SimNetwork, nodes: readonly SimNode[]): void {
  const isSettled = (): boolean =>
    nodes.every((node) => linksOf(node).size <= RING_LINKS) && isConverged(nodes);
  network.runUntil(isSettled, 10 * MINUTE, `convergence with at most ${RING_LINKS} links per host`);
}

const endedConnections = (nodes: readonly SimNode[]): number =>
  nodes.reduce((sum, node) => sum + node.status().terminationCount, 0);

test('a large mesh settles on a few stable connections per host', () => {
  forSeeds(4500, 1, (random) => {
    const { network, nodes } = start(random, 25);
    settle(network, nodes);
    // A host has fewer than RING_LINKS ring neighbours if one peer is its neighbour in two rings.
    // Such a host can be within the limit and still have a connection from startup to close.
    const rings = new HashRings(nodes.map(({ name }) => name));
    const hasOnlyRingLinks = (node: SimNode): boolean =>
      [...linksOf(node).keys()].every((peer) => rings.neighboursOf(node.name).has(peer));
    const isPruned = (): boolean => nodes.every(hasOnlyRingLinks) && isConverged(nodes);
    network.runUntil(isPruned, MINUTE, 'connections to ring neighbours only');
    assertBroadcastsArriveOnce(network, nodes);
    const before = endedConnections(nodes);
    network.run(3 * MINUTE);
    assert.ok(isConverged(nodes), network.describe());
    assert.equal(endedConnections(nodes), before, 'connections are flapping');
  });
});

test('a sparse mesh reconverges within 10 s when a fifth of its hosts crash', () => {
  forSeeds(4600, 1, (random) => {
    const { network, nodes } = start(random, 25);
    settle(network, nodes);
    const rest = nodes.filter(({ name }) => name % 5 !== 0);
    for (const node of nodes) if (!rest.includes(node)) node.kill();
    network.runUntil(() => isConverged(rest), 10_000, 'convergence without the dead peers');
    settle(network, rest);
  });
});

test('two hosts in a partial mesh keep a direct connection only while they exchange traffic', () => {
  forSeeds(4700, 1, (random) => {
    const { network, nodes } = start(random, 18);
    settle(network, nodes);
    const a = random.pick(nodes);
    const b = random.pick(nodes.filter(({ name }) => name !== a.name && !linksOf(a).has(name)));
    const talk = (): void => {
      a.overlays[0]?.talk(b.name);
      b.overlays[0]?.talk(a.name);
    };
    const isDirect = (): boolean => a.mesh.routes.unicast.get(b.name) === b.name;
    assert.ok(!isDirect());
    talk();
    network.runUntil(isDirect, 5_000, 'a direct connection');
    for (let i = 0; i < 5; i++) {
      talk();
      network.run(30_000);
      assert.ok(isDirect(), 'the direct connection closed while carrying traffic');
    }
    network.runUntil(
      () => !isDirect(),
      LINK_IDLE_TIMEOUT_MS + 2 * MINUTE,
      'the idle connection to close',
    );
    const before = endedConnections(nodes);
    network.run(3 * MINUTE);
    assert.equal(endedConnections(nodes), before, 'connections are flapping');
  });
});

test('a router configured for a full mesh stays connected to every host, even if the others use a partial mesh', () => {
  forSeeds(4800, 1, (random) => {
    const { network, nodes } = start(random, 16);
    // Like a legacy peer, this node does not advertise how many connections it wants.
    const eager = network.addNode({
      name: 99 as PeerName,
      fullMeshLimit: Number.POSITIVE_INFINITY,
    });
    eager.connect([random.pick(nodes)]);
    const hasAll = (): boolean => linksOf(eager).size === nodes.length;
    network.runUntil(hasAll, 2 * MINUTE, 'connections to all peers');
    network.run(3 * MINUTE);
    assert.ok(hasAll() && isConverged([...nodes, eager]), network.describe());
    assert.ok(nodes.every((node) => linksOf(node).size <= RING_LINKS + 1));
  });
});

test('a sparse mesh becomes a full mesh when it shrinks to ten hosts', () => {
  forSeeds(4900, 1, (random) => {
    const { network, nodes } = start(random, 16);
    settle(network, nodes);
    const rest = nodes.slice(0, EAGER);
    for (const node of nodes.slice(EAGER)) node.kill();
    network.runUntil(() => isFullMesh(rest), 2 * MINUTE, 'a full mesh');
  });
});
