/** What a hostile member, or an original in between, can do to what others know of a host. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { utf8 } from '../../core/bytes.js';
import type { PeerName } from '../../core/peer-name.js';
import type { GossipChannel } from '../../mesh/gossip-channel.js';
import { Members } from '../../mesh/members/members.js';
import { encodeTopology } from '../../mesh/topology/topology-codec.js';
import { hostKeyOf, membersOf, networkPassword } from '../support/members.js';
import { entry } from '../support/topology.js';
import { converge } from './world/expect.js';
import { forSeeds, SeededRandom } from './world/seeded-random.js';
import { SimNetwork } from './world/sim-network.js';
import type { SimNode } from './world/sim-node.js';
import { dataOf } from './world/thief.js';

const MINUTE = 60_000;
const LAST = 2n ** 64n - 1n;
const ORIGINAL = { maxVersion: 2 } as const;

const SILENT: GossipChannel = {
  name: 'topology',
  onGossip: () => null,
  onGossipBroadcast: () => null,
  onGossipUnicast: () => {},
  completeState: () => null,
};

/** From now on the host says this of the topology, and nothing else. */
function lie(liar: SimNode, payload: Uint8Array): void {
  const data = dataOf(payload);
  liar.mesh.registerChannel({ ...SILENT, completeState: () => data }).neighbours(data);
}

/** The highest version there is, and no links: 300 bytes. */
const invention = (name: PeerName): Uint8Array =>
  encodeTopology([entry(name, { uid: LAST, version: LAST, shortId: 1 })]);

function mesh(random: SeededRandom, kind: { readonly maxVersion?: 2 }): [SimNetwork, SimNode[]] {
  const network = new SimNetwork(random, { blockProbability: 0 });
  const nodes = network.addNodes(5, kind);
  for (const node of nodes.slice(1)) node.connect([nodes[0] as SimNode]);
  converge(network, nodes, MINUTE);
  network.run(5_000);
  return [network, nodes];
}

const canAllReach = (nodes: readonly SimNode[], victim: SimNode): boolean =>
  nodes.every((node) => node === victim || node.mesh.routes.unicast.has(victim.name));

test('a member cannot use up the versions of another host', () => {
  forSeeds(9600, 5, (random) => {
    for (const kind of [ORIGINAL, {}]) {
      const [network, nodes] = mesh(random, kind);
      const [victim, liar, ...others] = nodes as [SimNode, SimNode, ...SimNode[]];
      lie(liar, invention(victim.name));
      for (let second = 0; second < 90; second++) {
        network.run(1_000);
        if (kind === ORIGINAL) continue;
        assert.ok(canAllReach(others, victim), `after ${second} s`);
      }
      // The attack is a real one: only the limit helps.
      assert.equal(canAllReach(others, victim), kind !== ORIGINAL);
    }
  });
});

test('what a member invents about another host lasts for seconds, however often it tries', () => {
  forSeeds(9650, 3, (random) => {
    const [network, nodes] = mesh(random, {});
    const [victim, liar, ...others] = nodes as [SimNode, SimNode, ...SimNode[]];
    const sender = liar.mesh.registerChannel(SILENT);
    for (let round = 0; round < 8; round++) {
      const version = victim.mesh.topology.self.version + 2n ** 32n - random.pick([99n, 2n ** 31n]);
      const uid = random.pick([LAST, victim.mesh.topology.self.uid]);
      sender.neighbours(dataOf(encodeTopology([entry(victim.name, { uid, version })])));
      network.run(4_000);
      assert.ok(victim.mesh.topology.self.version > version);
      assert.ok(canAllReach(others, victim), `round ${round}`);
      assert.equal(victim.lostTo, null);
    }
  });
});

const canReachAll = (nodes: readonly SimNode[]): boolean =>
  nodes.every((node) => canAllReach(nodes, node));

/** Three routers of ours on each side of an original, which is the only way between them. */
function halves(random: SeededRandom, password: Uint8Array | null = null) {
  const network = new SimNetwork(random, { blockProbability: 0, password });
  const members = [1, 2, 3, 4, 5, 6].map((name) => membersOf(name as PeerName, password));
  const nodes = members.map((one, i) =>
    network.addNode({ name: (i + 1) as PeerName, members: one, discovery: false }),
  );
  const original = network.addNode({ name: 99 as PeerName, ...ORIGINAL, discovery: false });
  for (const half of [nodes.slice(0, 3), nodes.slice(3)]) {
    const [first, ...rest] = half as [SimNode, ...SimNode[]];
    first.connect([original]);
    for (const node of rest) node.connect([first]);
  }
  return { network, nodes, members, original };
}

test('routers on both sides of an original know each other, also after a restart', () => {
  forSeeds(9700, 16, (random) => {
    const { network, nodes, original } = halves(random);
    const all = (): SimNode[] => [...nodes, original];
    converge(network, all(), 10_000);
    for (let round = 0; round < 4; round++) {
      const at = random.below(nodes.length);
      const before = nodes[at] as SimNode;
      const again = network.restart(before, { discovery: false });
      nodes[at] = again;
      const [first] = before.name <= 3 ? nodes : nodes.slice(3);
      if (again === first) {
        again.connect([original]);
        for (const node of nodes.slice(at + 1, at + 3)) node.connect([again]);
      } else again.connect([first as SimNode]);
      network.run(100);
      network.runUntil(() => canReachAll(all()), 40_000, 'routes after a restart');
    }
    converge(network, all(), MINUTE);
  });
});

test("hosts on both sides of an original learn each other's keys", () => {
  forSeeds(9750, 5, (random) => {
    const { network, nodes, members } = halves(random, utf8('secret'));
    const knowsAll = (one: Members | null): boolean =>
      nodes.every(({ name }) => (one?.keyOf(name) ?? null) !== null);
    network.runUntil(() => members.every(knowsAll), 10_000, 'all keys');
  });
});

test('an original that calls in the name and run of a living host takes away none of its trust', () => {
  const network = new SimNetwork(new SeededRandom(1), { blockProbability: 0 });
  const password = utf8('secret');
  const members = [1, 2, 3].map((name) => membersOf(name as PeerName, password));
  const nodes = members.map((one, i) =>
    network.addNode({ name: (i + 1) as PeerName, members: one, discovery: false }),
  );
  const [victim, middle, other] = nodes as [SimNode, SimNode, SimNode];
  for (const node of [victim, other]) node.connect([middle]);
  converge(network, nodes, 10_000);
  const { name, uid } = victim.mesh.topology.self;
  const liar = network.addNode({ ...ORIGINAL, name, uid, password, discovery: false }, '10.0.9.1');
  liar.connect([other]);
  network.run(10_000);
  for (const one of members) assert.notEqual(one?.keyOf(name) ?? null, null);
});

test('a member that calls in the name and run of another one gets no session', () => {
  const password = utf8('secret');
  for (const isOriginal of [false, true]) {
    const network = new SimNetwork(new SeededRandom(1), { blockProbability: 0, password });
    const nodes = network.addNodes(3, { discovery: false });
    const [victim, middle, other] = nodes as [SimNode, SimNode, SimNode];
    for (const node of [victim, other]) node.connect([middle]);
    converge(network, nodes, 10_000);
    const { name, uid } = victim.mesh.topology.self;
    const members = new Members(
      { name, hostKey: hostKeyOf(9 as PeerName), password: networkPassword(password) },
      { random: network.random, wallMs: () => 0 },
    );
    const before = [...victim.sockets.keys()];
    const kind = isOriginal ? ORIGINAL : {};
    const liar = network.addNode({ ...kind, name, uid, members, discovery: false }, '10.0.9.1');
    liar.connect([middle, other]);
    for (let i = 0; i < 60; i++) {
      network.run(1_000);
      assert.equal(liar.mesh.status(network.nowMs, 0).peers.length, 1);
    }
    assert.deepEqual([...victim.sockets.keys()], before, 'nothing has happened to the other one');
  }
});

test('an original that repeats an invention changes nothing between hosts with keys', () => {
  forSeeds(9800, 5, (random) => {
    const { network, nodes, original } = halves(random);
    converge(network, [...nodes, original], MINUTE);
    const [victim] = nodes as [SimNode];
    lie(original, invention(victim.name));
    network.run(2 * MINUTE);
    assert.ok(canAllReach(nodes, victim));
  });
});

test('an invention with the very version of its victim ends when the liar is removed', () => {
  const password = utf8('secret');
  const network = new SimNetwork(new SeededRandom(1), { blockProbability: 0 });
  const members = [1, 2, 3, 4].map((name) => membersOf(name as PeerName, password));
  const nodes = members.map((one, i) =>
    network.addNode({ name: (i + 1) as PeerName, members: one, discovery: false }),
  );
  const [victim, middle, other, liar] = nodes as [SimNode, SimNode, SimNode, SimNode];
  for (const node of [victim, other, liar]) node.connect([middle]);
  converge(network, nodes, MINUTE);
  victim.mesh.rename('new', network.nowMs);
  const { uid, version, shortId } = victim.mesh.topology.self;
  lie(liar, encodeTopology([entry(victim.name, { uid, version, shortId })]));
  network.run(MINUTE);
  const seen = (): string | undefined => other.mesh.topology.peers.get(victim.name)?.nickname;
  assert.notEqual(seen(), 'new');
  members[2]?.remove([liar.name]);
  network.runUntil(() => seen() === 'new', 5_000, 'the true entry');
  converge(network, [victim, middle, other], 5_000);
});
