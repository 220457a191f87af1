/**
 * Tests gossip between simulated routers: channels, surrogate channels, broadcasts, unicasts and
 * errors.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import { converge } from '../world/expect.ts';
import { forSeeds, type SeededRandom } from '../world/seeded-random.ts';
import { WordSetGossip } from '../world/sim-channel.ts';
import { SimNetwork } from '../world/sim-network.ts';
import type { SimNode, SimNodeOptions } from '../world/sim-node.ts';

const MINUTE = 60_000;

/** Creates a chain of routers, 1 - 2 - … - count, with discovery disabled. */
function chain(
  random: SeededRandom,
  count: number,
  optionsOf: (index: number) => Partial<SimNodeOptions> = () => ({}),
): { network: SimNetwork; nodes: SimNode[] } {
  const network = new SimNetwork(random);
  const nodes: SimNode[] = [];
  for (let i = 0; i < count; i++) {
    const name = (i + 1) as SimNode['name'];
    const node = network.addNode({ discovery: false, ...optionsOf(i), name });
    if (i > 0) node.connect([nodes[i - 1] as SimNode]);
    nodes.push(node);
  }
  converge(network, nodes, MINUTE);
  return { network, nodes };
}

test('gossip reaches all routers, including those that join later', () => {
  forSeeds(2000, 4, (random) => {
    const { network, nodes } = chain(random, 5);
    const [first] = nodes as [SimNode];
    first.words.words.add('alpha');
    first.sender().sendToRandomNeighbours(new WordSetGossip(['alpha']));
    const allKnow = (): boolean => nodes.every(({ words }) => words.words.has('alpha'));
    network.runUntil(allKnow, 5_000, 'alpha gossiped to every host');
    const late = network.addNode({ name: 50 as SimNode['name'] });
    late.connect([nodes[4] as SimNode]);
    nodes.push(late);
    network.runUntil(allKnow, 2_000, "alpha in the new host's initial gossip");
  });
});

test('gossip broadcasts reach every router exactly once, even over slow connections', () => {
  forSeeds(2100, 4, (random) => {
    const network = new SimNetwork(random, { blockProbability: 0.5 });
    const nodes = network.addNodes(8);
    for (const node of nodes.slice(1)) node.connect([nodes[0] as SimNode]);
    converge(network, nodes, 5 * MINUTE);
    network.run(2 * MINUTE);
    for (const [i, node] of nodes.entries()) {
      node.sender().broadcast(new WordSetGossip([`from-${i}`]));
    }
    network.run(20_000);
    for (const [i, source] of nodes.entries()) {
      for (const node of nodes) {
        const expected = node === source ? undefined : 1;
        assert.equal(node.words.broadcasts.get(`from-${i}`), expected);
      }
    }
  });
});

test('a router relays gossip for channels that it does not implement', () => {
  forSeeds(2200, 4, (random) => {
    const { network, nodes } = chain(random, 4, (i) => ({
      channels: i === 1 || i === 2 ? [] : ['secret'],
    }));
    const [first, , , last] = nodes as [SimNode, SimNode, SimNode, SimNode];
    first.channels.get('secret')?.words.add('one');
    first.sender('secret').sendToRandomNeighbours(new WordSetGossip(['one']));
    first.sender('secret').broadcast(new WordSetGossip(['two']));
    first.sender('secret').unicast(last.name, encodeUtf8('three'));
    network.run(10_000);
    const there = last.channels.get('secret');
    assert.deepEqual(there?.words, new Set(['one', 'two']));
    assert.deepEqual(there?.broadcasts, new Map([['two', 1]]));
    assert.deepEqual(there?.unicasts, [{ source: first.name, text: 'three' }]);
    // Full state is gossiped every 30 s. Surrogate channels must not make it loop between rounds.
    const before = first.status().counters['messages-received-tag-4'] ?? 0;
    network.run(2 * MINUTE);
    const after = first.status().counters['messages-received-tag-4'] ?? 0;
    assert.ok(after - before < 40, `${after - before} messages in two idle minutes`);
  });
});

test('a gossip message for an unreachable peer is rejected or dropped without looping', () => {
  forSeeds(2300, 2, (random) => {
    const { network, nodes } = chain(random, 3);
    const [first, middle] = nodes as [SimNode, SimNode];
    assert.equal(first.sender().unicast(77 as SimNode['name'], encodeUtf8('x')), false);
    const [, , last] = nodes as [SimNode, SimNode, SimNode];
    last.kill();
    // The first router still has a stale route, but the middle router cannot forward the message.
    assert.equal(first.sender().unicast(last.name, encodeUtf8('x')), true);
    network.run(5_000);
    const { counters } = middle.status();
    assert.ok((counters['gossip-unicasts-no-route'] ?? 0) <= 1);
    assert.equal(counters['gossip-unicasts-turned-back'], 0);
  });
});

test('invalid gossip is counted as an error without closing the connection', () => {
  forSeeds(2400, 2, (random) => {
    const { network, nodes } = chain(random, 2);
    const [first, second] = nodes as [SimNode, SimNode];
    first.sender().sendToRandomNeighbours(new WordSetGossip(['poison']));
    network.runUntil(
      () => second.status().counters['gossip-failed'] === 1,
      5_000,
      'the gossip-failed counter',
    );
    assert.deepEqual(
      second.status().connections.map(({ lastError }) => lastError),
      [null],
    );
    converge(network, nodes, MINUTE);
  });
});

test('gossip updates queued on a stalled connection are merged into a few messages', () => {
  forSeeds(2500, 2, (random) => {
    const network = new SimNetwork(random, { blockProbability: 1 });
    const nodes = network.addNodes(2);
    nodes[1]?.connect([nodes[0] as SimNode]);
    converge(network, nodes, 5 * MINUTE);
    const [first, second] = nodes as [SimNode, SimNode];
    network.run(5_000);
    const before = second.status().counters['messages-received-tag-4'] ?? 0;
    for (let i = 0; i < 1000; i++)
      first.sender().sendToRandomNeighbours(new WordSetGossip([`w${i}`]));
    network.run(5_000);
    assert.equal(second.words.words.size, 1000);
    const count = (second.status().counters['messages-received-tag-4'] ?? 0) - before;
    assert.ok(count <= 5, `${count} messages`);
  });
});

test('all leaves of a large star topology learn of a new peer within 5 s', () => {
  forSeeds(2900, 2, (random) => {
    const network = new SimNetwork(random);
    const nodes = network.addNodes(50, { discovery: false });
    const [hub] = nodes as [SimNode];
    for (const node of nodes.slice(1)) node.connect([hub]);
    converge(network, nodes, MINUTE);
    const newcomer = network.addNode({ name: 99 as SimNode['name'], discovery: false });
    newcomer.connect([hub]);
    const allKnow = () => nodes.every(({ mesh }) => mesh.topology.peers.has(newcomer.name));
    network.runUntil(allKnow, 5_000, 'all hosts learn of the new host');
  });
});

test('hosts that start simultaneously batch their topology updates', () => {
  forSeeds(2950, 2, (random) => {
    const network = new SimNetwork(random);
    const nodes = network.addNodes(20);
    for (const node of nodes.slice(1)) node.connect([nodes[0] as SimNode]);
    converge(network, nodes, MINUTE);
    network.run(5_000);
    const sent = nodes.map((node) => node.status().counters['gossip-sent'] ?? 0);
    const total = sent.reduce((sum, count) => sum + count, 0);
    assert.ok(total < 4000, `${total} messages`);
  });
});
