/** Tests forged topology entries sent by a malicious member or relayed by a legacy peer. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { GossipChannel } from '../../../mesh/gossip/gossip-channel.ts';
import { NetworkMembership } from '../../../mesh/members/network-membership.ts';
import { encodeTopology } from '../../../mesh/topology/legacy-topology-codec.ts';
import { hostKeyOf, membersOf, networkPassword, removeHosts } from '../../support/members.ts';
import { entry } from '../../support/topology.ts';
import { converge } from '../world/expect.ts';
import { fixedGossipData } from '../world/malicious-member.ts';
import { forSeeds, SeededRandom } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import type { SimNode } from '../world/sim-node.ts';

const MINUTE = 60_000;
const MAX_UINT64 = 2n ** 64n - 1n;
const LEGACY = { maxVersion: 2 } as const;

const SILENT: GossipChannel = {
  name: 'topology',
  onGossip: () => null,
  onGossipBroadcast: () => null,
  onGossipUnicast: () => {},
  completeState: () => null,
};

/** Makes the node gossip this payload, and nothing else, on the topology channel. */
function gossipForgery(attacker: SimNode, payload: Uint8Array): void {
  const data = fixedGossipData(payload);
  attacker.mesh
    .registerChannel({ ...SILENT, completeState: () => data })
    .sendToRandomNeighbours(data);
}

/** Returns a forged topology entry with the maximum version and no links. */
const forgedEntry = (name: PeerName): Uint8Array =>
  encodeTopology([entry(name, { uid: MAX_UINT64, version: MAX_UINT64, shortId: 1 })]);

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

test("a malicious member cannot use up the version numbers of another host's topology entry", () => {
  forSeeds(9600, 5, (random) => {
    for (const kind of [LEGACY, {}]) {
      const [network, nodes] = mesh(random, kind);
      const [victim, attacker, ...others] = nodes as [SimNode, SimNode, ...SimNode[]];
      gossipForgery(attacker, forgedEntry(victim.name));
      for (let second = 0; second < 90; second++) {
        network.run(1_000);
        if (kind === LEGACY) continue;
        assert.ok(canAllReach(others, victim), `after ${second} s`);
      }
      // The attack succeeds against legacy peers, which shows that the version limit is what stops
      // it.
      assert.equal(canAllReach(others, victim), kind !== LEGACY);
    }
  });
});

test('a host replaces a forged copy of its topology entry within seconds, even after repeated attacks', () => {
  forSeeds(9650, 3, (random) => {
    const [network, nodes] = mesh(random, {});
    const [victim, attacker, ...others] = nodes as [SimNode, SimNode, ...SimNode[]];
    const sender = attacker.mesh.registerChannel(SILENT);
    for (let round = 0; round < 8; round++) {
      const version = victim.mesh.topology.self.version + 2n ** 32n - random.pick([99n, 2n ** 31n]);
      const uid = random.pick([MAX_UINT64, victim.mesh.topology.self.uid]);
      sender.sendToRandomNeighbours(
        fixedGossipData(encodeTopology([entry(victim.name, { uid, version })])),
      );
      network.run(4_000);
      assert.ok(victim.mesh.topology.self.version > version);
      assert.ok(canAllReach(others, victim), `round ${round}`);
      assert.equal(victim.lostTo, null);
    }
  });
});

const canReachAll = (nodes: readonly SimNode[]): boolean =>
  nodes.every((node) => canAllReach(nodes, node));

/** Builds two groups of three v3 peers that are connected only through a legacy peer. */
function halves(random: SeededRandom, password: Uint8Array | null = null) {
  const network = new SimNetwork(random, { blockProbability: 0, password });
  const members = [1, 2, 3, 4, 5, 6].map((name) => membersOf(name as PeerName, password));
  const nodes = members.map((membership, i) =>
    network.addNode({ name: (i + 1) as PeerName, members: membership, discovery: false }),
  );
  const legacy = network.addNode({ name: 99 as PeerName, ...LEGACY, discovery: false });
  for (const half of [nodes.slice(0, 3), nodes.slice(3)]) {
    const [first, ...rest] = half as [SimNode, ...SimNode[]];
    first.connect([legacy]);
    for (const node of rest) node.connect([first]);
  }
  return { network, nodes, members, legacy };
}

test('v3 peers that are connected only through a legacy peer can route to each other, even after restarts', () => {
  forSeeds(9700, 16, (random) => {
    const { network, nodes, legacy } = halves(random);
    const all = (): SimNode[] => [...nodes, legacy];
    converge(network, all(), 10_000);
    for (let round = 0; round < 4; round++) {
      const at = random.below(nodes.length);
      const before = nodes[at] as SimNode;
      const again = network.restart(before, { discovery: false });
      nodes[at] = again;
      const [first] = before.name <= 3 ? nodes : nodes.slice(3);
      if (again === first) {
        again.connect([legacy]);
        for (const node of nodes.slice(at + 1, at + 3)) node.connect([again]);
      } else again.connect([first as SimNode]);
      network.run(100);
      network.runUntil(() => canReachAll(all()), 40_000, 'routes after a restart');
    }
    converge(network, all(), MINUTE);
  });
});

test("v3 peers that are connected only through a legacy peer learn each other's public keys", () => {
  forSeeds(9750, 5, (random) => {
    const { network, nodes, members } = halves(random, encodeUtf8('secret'));
    const knowsAll = (membership: NetworkMembership | null): boolean =>
      nodes.every(({ name }) => (membership?.keyOf(name) ?? null) !== null);
    network.runUntil(() => members.every(knowsAll), 10_000, 'all keys');
  });
});

test("a legacy peer cannot make other peers discard a host's public key by impersonating that host", () => {
  const network = new SimNetwork(new SeededRandom(1), { blockProbability: 0 });
  const password = encodeUtf8('secret');
  const members = [1, 2, 3].map((name) => membersOf(name as PeerName, password));
  const nodes = members.map((membership, i) =>
    network.addNode({ name: (i + 1) as PeerName, members: membership, discovery: false }),
  );
  const [victim, middle, other] = nodes as [SimNode, SimNode, SimNode];
  for (const node of [victim, other]) node.connect([middle]);
  converge(network, nodes, 10_000);
  const { name, uid } = victim.mesh.topology.self;
  const attacker = network.addNode(
    { ...LEGACY, name, uid, password, discovery: false },
    '10.0.9.1',
  );
  attacker.connect([other]);
  network.run(10_000);
  for (const membership of members) assert.notEqual(membership?.keyOf(name) ?? null, null);
});

test("a member that connects with another member's name and UID is refused", () => {
  const password = encodeUtf8('secret');
  for (const isLegacy of [false, true]) {
    const network = new SimNetwork(new SeededRandom(1), { blockProbability: 0, password });
    const nodes = network.addNodes(3, { discovery: false });
    const [victim, middle, other] = nodes as [SimNode, SimNode, SimNode];
    for (const node of [victim, other]) node.connect([middle]);
    converge(network, nodes, 10_000);
    const { name, uid } = victim.mesh.topology.self;
    const members = new NetworkMembership(
      { name, hostKey: hostKeyOf(9 as PeerName), password: networkPassword(password) },
      { random: network.random, wallMs: () => 0 },
    );
    const before = [...victim.sockets.keys()];
    const kind = isLegacy ? LEGACY : {};
    const attacker = network.addNode({ ...kind, name, uid, members, discovery: false }, '10.0.9.1');
    attacker.connect([middle, other]);
    for (let i = 0; i < 60; i++) {
      network.run(1_000);
      assert.equal(attacker.mesh.status(network.nowMs, 0).peers.length, 1);
    }
    assert.deepEqual([...victim.sockets.keys()], before, "the victim's connections are unchanged");
  }
});

test('a topology entry forged by a legacy peer does not affect routes between authenticated v3 hosts', () => {
  forSeeds(9800, 5, (random) => {
    const { network, nodes, legacy } = halves(random);
    converge(network, [...nodes, legacy], MINUTE);
    const [victim] = nodes as [SimNode];
    gossipForgery(legacy, forgedEntry(victim.name));
    network.run(2 * MINUTE);
    assert.ok(canAllReach(nodes, victim));
  });
});

test('a forged topology entry with the same version as the real one is replaced after the attacker is removed', () => {
  const password = encodeUtf8('secret');
  const network = new SimNetwork(new SeededRandom(1), { blockProbability: 0 });
  const members = [1, 2, 3, 4].map((name) => membersOf(name as PeerName, password));
  const nodes = members.map((membership, i) =>
    network.addNode({ name: (i + 1) as PeerName, members: membership, discovery: false }),
  );
  const [victim, middle, other, attacker] = nodes as [SimNode, SimNode, SimNode, SimNode];
  for (const node of [victim, other, attacker]) node.connect([middle]);
  converge(network, nodes, MINUTE);
  victim.mesh.rename('new', network.nowMs);
  const { uid, version, shortId } = victim.mesh.topology.self;
  gossipForgery(attacker, encodeTopology([entry(victim.name, { uid, version, shortId })]));
  network.run(MINUTE);
  const seen = (): string | undefined => other.mesh.topology.peers.get(victim.name)?.nickname;
  assert.notEqual(seen(), 'new');
  removeHosts(members[2] ?? assert.fail(), [attacker.name]);
  network.runUntil(() => seen() === 'new', 5_000, 'the genuine topology entry');
  converge(network, [victim, middle, other], 5_000);
});
