/** Checks when a router that has just started takes its records to be complete. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import { SeededRandom } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import type { SimNode } from '../world/sim-node.ts';
import { SlowLink } from '../world/slow-link.ts';

const RECORD_TYPE = 100;
const RECORD_COUNT = 40;
const PASSWORD = encodeUtf8('the password of the catch-up tests');

function repeat(node: SimNode, everyMs: number, run: (nowMs: number) => void): SimNode {
  node.input(run);
  if (node.alive) node.network.events.after(everyMs, () => repeat(node, everyMs, run));
  return node;
}

const polled = (node: SimNode): SimNode =>
  repeat(node, 500, (nowMs) => node.mesh.catchUp.poll(nowMs));

/** Starts a network in which the first host has published RECORD_COUNT records. */
function start(count = 3) {
  const network = new SimNetwork(new SeededRandom(1), { password: PASSWORD });
  const nodes = network.addNodes(count) as [SimNode, SimNode, SimNode];
  const [source] = nodes;
  for (const node of nodes.slice(1)) node.connect([source]);
  source.input(() => {
    for (let number = 0; number < RECORD_COUNT; number++)
      source.mesh.records.publish(RECORD_TYPE, number, new Uint8Array(1000));
  });
  network.run(5_000);
  return {
    network,
    nodes,
    /** Restarts a router with its saved membership. */
    restart: (node: SimNode): SimNode =>
      polled(network.restart(node, { members: node.members ?? assert.fail() })),
    countRecords: ({ mesh }: SimNode): number =>
      mesh.records.recordsFrom(source.name, RECORD_TYPE).length,
  };
}

test('a restarted router catches up within two seconds, whichever end dials', () => {
  for (const isDialler of [true, false]) {
    const { network, nodes, restart, countRecords } = start();
    const node = restart(nodes[1]);
    if (isDialler) node.connect([nodes[0]]);
    else nodes[0].connect([node]);
    network.runUntil(() => node.mesh.catchUp.isPending, 10_000, 'a neighbour');
    network.runUntil(() => node.mesh.catchUp.isComplete, 2_000, 'complete records');
    assert.equal(countRecords(node), RECORD_COUNT);
  }
});

test('a router waits for a slow neighbour, even beside a fast one that has just restarted', () => {
  const { network, nodes, restart, countRecords } = start();
  network.slowLink = new SlowLink(network.events, new Set([nodes[0].ip]), 12);
  const [node, other] = [restart(nodes[1]), restart(nodes[2])];
  node.connect([nodes[0], other]);
  network.run(4_000);
  assert.ok(countRecords(node) < RECORD_COUNT, 'the link is slow');
  assert.equal(node.mesh.catchUp.isPending, true);
  network.runUntil(() => node.mesh.catchUp.isComplete, 60_000, 'complete records');
  assert.equal(countRecords(node), RECORD_COUNT);
});

test('routers that restarted together proceed, but are incomplete until the others return', () => {
  const { network, nodes, restart, countRecords } = start();
  network.partition([nodes[0]], nodes.slice(1));
  const [node, other] = [restart(nodes[1]), restart(nodes[2])];
  node.connect([nodes[0], other]);
  network.run(3_000);
  assert.equal(node.mesh.catchUp.isPending, false);
  network.run(60_000);
  assert.equal(node.mesh.catchUp.isComplete, false);
  network.heal();
  network.runUntil(() => node.mesh.catchUp.isComplete, 120_000, 'complete records');
  assert.equal(countRecords(node), RECORD_COUNT);
});

test('an absent member delays nothing if a neighbour has kept running', () => {
  const { network, nodes, restart } = start();
  nodes[2].kill();
  network.run(10_000);
  const node = restart(nodes[1]);
  node.connect([nodes[0]]);
  network.runUntil(() => node.mesh.catchUp.isComplete, 3_000, 'complete records');
});

test('a router catches up while every host keeps changing its records', () => {
  const { network, nodes, restart, countRecords } = start(8);
  const node = restart(nodes[1]);
  for (const [at, busy] of network.nodes.entries()) {
    repeat(busy, busy === node ? 20 : 170 + 13 * at, () =>
      busy.mesh.records.publish(RECORD_TYPE + 1, 0, Uint8Array.of(1)),
    );
  }
  node.connect([nodes[0]]);
  network.runUntil(() => node.mesh.catchUp.isComplete, 15_000, 'complete records');
  assert.equal(countRecords(node), RECORD_COUNT);
});

test('a neighbour whose records never arrive delays other work for 20 seconds', () => {
  const { network, nodes, restart } = start(2);
  const node = restart(nodes[1]);
  Object.assign(node.mesh.records, { onGossip: () => null, onGossipBroadcast: () => null });
  node.connect([nodes[0]]);
  network.run(19_000);
  assert.equal(node.mesh.catchUp.isPending, true);
  network.run(3_000);
  assert.deepEqual([node.mesh.catchUp.isPending, node.mesh.catchUp.isComplete], [false, false]);
});

test('a router beside Weave Net 2 neither waits nor takes its records to be complete', () => {
  const network = new SimNetwork(new SeededRandom(1));
  const [node, legacy] = network.addNodes(2) as [SimNode, SimNode];
  polled(node).connect([network.restart(legacy, { maxVersion: 2 })]);
  network.runUntil(() => node.mesh.canReach(legacy.name), 1_000, 'a neighbour');
  for (let second = 0; second < 40; second++, network.run(1_000))
    assert.deepEqual([node.mesh.catchUp.isPending, node.mesh.catchUp.isComplete], [false, false]);
});
