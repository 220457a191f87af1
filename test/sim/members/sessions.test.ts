/**
 * Tests how rotations, reinstallations, clones and legacy peers affect sessions between members.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { CONTROL_TAG, encodeGossip } from '../../../mesh/gossip/control-message.ts';
import type { MembershipHello } from '../../../mesh/members/membership-messages.ts';
import { encodeTopology } from '../../../mesh/topology/legacy-topology-codec.ts';
import { networkPassword, removeHosts } from '../../support/members.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { entry, link, linkMap } from '../../support/topology.ts';
import { converge } from '../world/expect.ts';
import {
  haveSameRecords,
  listCloseCodes,
  type MemberNode,
  MembersWorld,
} from '../world/members-world.ts';
import { RawPeer } from '../world/raw-peer.ts';
import { forSeeds } from '../world/seeded-random.ts';
import { COPIED_HOST, NEW_HOST, type SimNode } from '../world/sim-node.ts';

const MINUTE = 60_000;
const OTHER_IP = '10.0.9.1';
const LEGACY = { maxVersion: 2, discovery: false } as const;
type Hosts = [MemberNode, MemberNode, MemberNode];

function scenario(title: string, run: (world: MembersWorld) => void): void {
  test(title, () => forSeeds(6700, searchSize(3, 30), (random) => run(new MembersWorld(random))));
}

const countEndedSessions = (nodes: readonly SimNode[]): number[] =>
  nodes.map((node) => node.status().terminationCount);

/** Opens a session with the key and certificate of a member, but without its honest logic. */
function connectAs(
  world: MembersWorld,
  { name, members }: MemberNode,
  target: MemberNode,
): [RawPeer, MembershipHello] {
  const { hostKey, psk, caKey } = members;
  const peer = new RawPeer(world, target, { name, hostKey, psk });
  const hello = {
    kind: 'hello',
    caKey,
    hasSnapshot: false,
    hasPassword: false,
    records: [],
  } as const;
  peer.send(hello, { kind: 'accept' });
  assert.ok(target.mesh.topology.self.connections.has(name));
  return [peer, hello];
}

scenario(
  'password rotations do not interrupt sessions or routes between the remaining members',
  (world) => {
    const admin = world.launch(1, { discovery: false });
    const nodes = [admin];
    for (let name = 2; name <= 8; name++) {
      const node = world.join(name, admin, { isAdmin: name === 8, discovery: false });
      node.connect([world.random.pick(nodes), world.random.pick(nodes)]);
      nodes.push(node);
    }
    converge(world, nodes, MINUTE);
    world.run(15_000);
    const removed = nodes.pop() as MemberNode;
    const countLinks = (): number[] =>
      nodes.map(({ mesh }) => Number(mesh.topology.self.connections.has(removed.name)));
    const expected = countEndedSessions(nodes).map((count, i) => count + (countLinks()[i] ?? 0));
    removeHosts(admin.members, [removed.name]);
    for (let step = 0; step < 400; step++) {
      // Some rotations overtake the previous one while it is still spreading.
      if (step < 40 && world.random.chance(0.2)) admin.members.prepareRotation().apply();
      world.run(25);
      for (const from of nodes) {
        for (const to of nodes) assert.ok(from === to || from.mesh.routes.unicast.has(to.name));
      }
    }
    assert.deepEqual(countEndedSessions(nodes), expected);
    assert.ok(haveSameRecords(nodes));
  },
);

scenario(
  'a member is disconnected if it does not adopt the new CA key within five seconds of a rotation',
  (world) => {
    const admin = world.launch(1);
    const worker = world.join(2, admin);
    const [peer, hello] = connectAs(world, worker, admin);
    admin.members.prepareRotation().apply();
    for (let second = 0; second < 4; second++) {
      world.run(1_200);
      // Repeating the former CA key does not extend the deadline.
      peer.send(hello, { kind: 'accept' });
    }
    assert.ok(peer.receivedRecords.some(({ isSnapshot }) => isSnapshot));
    assert.equal(peer.isClosed, false);
    world.run(300);
    assert.deepEqual(listCloseCodes(admin), ['members-timeout']);
  },
);

scenario('a removed host cannot keep its session open by announcing the new CA key', (world) => {
  const admin = world.launch(1);
  const worker = world.join(2, admin);
  const [peer, hello] = connectAs(world, worker, admin);
  const rotation = admin.members.prepareRotation({ keepsMember: () => false });
  peer.send({ ...hello, caKey: rotation.state.caKey });
  rotation.apply();
  world.run(1);
  assert.equal(peer.isClosed, true);
  assert.ok(peer.receivedRecords.every(({ isSnapshot }) => !isSnapshot));
});

scenario('a worker that poses as a legacy peer cannot make a host give up its name', (world) => {
  const admin = world.launch(1);
  const victim = world.join(2, admin);
  const worker = world.join(3, admin);
  victim.members.receive([...admin.members.store.records.values()], 'gossip');
  // The raw peer does not announce a name priority, like Weave Net 2.
  const [peer] = connectAs(world, worker, victim);
  for (let second = 1; second <= 40; second++) {
    const connections = linkMap([link(worker.name)]);
    const rival = entry(victim.name, { uid: 7n, version: BigInt(second * 100), connections });
    const gossip = { channel: 'topology', source: worker.name, payload: encodeTopology([rival]) };
    peer.sendTagged(CONTROL_TAG.gossip, encodeGossip(gossip));
    world.run(1_000);
  }
  assert.equal(victim.lostTo, null);
  assert.equal(peer.isClosed, false);
});

for (const order of ['lower', 'higher'] as const) {
  for (const role of ['admin', 'worker'] as const) {
    scenario(
      `a reinstalled ${role} reclaims its peer name when its new key sorts ${order} than its old key`,
      (world) => {
        const [a, old, c] = world.build(
          role === 'admin' ? 2 : 1,
          role === 'admin' ? 1 : 2,
        ) as Hosts;
        if (world.random.chance(0.5)) old.kill();
        else old.losePower();
        const hostKey = world.newKeyRelativeTo(old, order);
        const fresh =
          role === 'admin'
            ? world.launch(2, { hostKey, ...NEW_HOST })
            : world.join(2, a, { hostKey });
        fresh.connect(role === 'admin' ? [c, a] : [c]);
        world.awaitMesh([a, fresh, c], 15_000);
        assert.deepEqual(a.members.keyOf(old.name), hostKey.publicKey);
        assert.deepEqual(
          c.members.revocations().map(({ name, reason }) => [name, reason]),
          [[old.name, 'replaced']],
        );

        // The replaced disk is treated like a clone if it returns.
        const returned = world.reboot(old, { ip: OTHER_IP });
        returned.connect([c]);
        world.runUntil(() => returned.lostTo !== null, 15_000, 'the old disk to give up the name');
        assert.equal(fresh.lostTo, null);
        world.awaitMesh([a, fresh, c], 1_000);
      },
    );
  }

  scenario(
    `a new admin cannot take the peer name of a running host when its key sorts ${order}`,
    (world) => {
      const nodes = world.build(1, 2) as Hosts;
      const [a, holder, c] = nodes;
      const before = countEndedSessions(nodes);
      const hostKey = world.newKeyRelativeTo(holder, order);
      const rival = world.launch(holder.name, { ...NEW_HOST, hostKey, ip: OTHER_IP });
      rival.connect([world.random.pick([a, holder, c])]);
      world.runUntil(() => rival.lostTo !== null, 30_000, 'the newcomer to give up the name');
      rival.kill();
      const renamed = world.launch(9, { state: rival.members.state(), ip: OTHER_IP });
      renamed.connect([c]);
      world.awaitMesh([...nodes, renamed]);
      assert.deepEqual(countEndedSessions(nodes), before);
      assert.deepEqual(a.members.keyOf(holder.name), holder.members.hostKey.publicKey);
      assert.equal(a.members.list().length, 4);
    },
  );
}

for (const role of ['admin', 'worker'] as const) {
  scenario(`the clone of a running ${role} needs a new name and a new certificate`, (world) => {
    const nodes = world.build(role === 'admin' ? 2 : 1, role === 'admin' ? 1 : 2) as Hosts;
    const [a, { name, members }, c] = nodes;
    const before = countEndedSessions(nodes);
    const clone = world.start(name, {
      ...COPIED_HOST,
      hostKey: members.hostKey,
      state: members.state(),
      ip: OTHER_IP,
    });
    clone.connect([c]);
    world.runUntil(() => clone.lostTo !== null, 15_000, 'the clone to give up the name');
    clone.kill();
    let renamed = world.start(9, { state: clone.members.state(), ip: OTHER_IP });
    if (role === 'worker') {
      assert.equal(renamed.members.status, 'uncertified');
      world.assertRefused(renamed, nodes, 'no-certificate');
      renamed.kill();
      renamed = world.join(9, a, { state: renamed.members.state(), ip: OTHER_IP });
    }
    renamed.connect([c]);
    world.awaitMesh([...nodes, renamed]);
    assert.deepEqual(countEndedSessions(nodes), before);
  });
}

scenario(
  'a cloned host keeps its peer name and key if the original host is not running',
  (world) => {
    const [a, original, c] = world.build(1, 2) as Hosts;
    original.losePower();
    const { hostKey } = original.members;
    const clone = world.start(2, {
      ...COPIED_HOST,
      hostKey,
      state: original.members.state(),
      ip: OTHER_IP,
    });
    clone.connect([a, c]);
    world.awaitMesh([a, clone, c], 15_000);
    assert.deepEqual(a.members.revocations(), []);
  },
);

scenario('a host can be rolled back to Weave Net 2 and upgraded again', (world) => {
  const [a, upgraded, worker] = world.build(2, 1) as Hosts;
  upgraded.kill();
  const legacy = world.launch(2, LEGACY);
  legacy.connect([a]);
  converge(world, [a, legacy, worker], 15_000);
  world.runUntil(() => worker.members.keyOf(legacy.name) === null, 5_000, 'the key to be revoked');
  legacy.kill();
  const again = world.reboot(upgraded);
  again.connect([world.random.pick([a, worker])]);
  world.runUntil(() => again.isKeyRevoked, 15_000, 'the request for a new key');
  const renewed = world.reboot(again, { hostKey: world.newKey() });
  renewed.connect([a]);
  world.awaitMesh([a, renewed, worker], 15_000);
  assert.ok(worker.members.hasAdminCertificate(renewed.name));
});

scenario('a worker never opens a legacy or unencrypted session, in either direction', (world) => {
  const admin = world.launch(1);
  for (const own of [{}, { maxVersion: 2 }] as const) {
    const worker = world.join(2, admin, own);
    const peers = [
      world.launch(3, LEGACY),
      world.addNode({ name: 5 as PeerName }),
      world.addNode({ name: 6 as PeerName, maxVersion: 2 }),
    ];
    worker.connect(peers);
    for (const peer of peers) peer.connect([worker]);
    world.run(10_000);
    for (const node of [worker, ...peers]) {
      assert.equal(node.status().counters['handshakes-ok'], undefined);
    }
    assert.ok(listCloseCodes(worker).includes('legacy-needs-admin'));
    for (const node of [worker, ...peers]) node.kill();
  }
});

scenario('certificates, rules and removals reach members through legacy peers', (world) => {
  const [left, right] = [1, 4].map((name) => world.launch(name, { discovery: false })) as Hosts;
  const relays = [2, 3].map((name) => world.launch(name, LEGACY));
  const worker = world.join(5, right, { discovery: false });
  const chain = [left, ...relays, right, worker];
  for (const [i, node] of chain.slice(1).entries()) {
    node.connect([chain[i] as MemberNode]);
    world.run(world.random.below(3_000));
  }
  converge(world, chain, MINUTE);
  world.runUntil(() => haveSameRecords([left, right, worker]), MINUTE, 'the certificates');
  left.members.setPolicies([{ type: 'rule', text: 'web db', isActive: true }]);
  world.runUntil(() => worker.members.policies('rule').length === 1, 5_000, 'the rule');
  removeHosts(left.members, [worker.name]);
  converge(world, [left, ...relays, right], 5_000);
});

scenario('a password rotation disconnects a legacy peer until it has the new password', (world) => {
  const [a, b, c] = world.build(2, 1) as Hosts;
  const legacy = world.launch(4, LEGACY);
  legacy.connect([a, b]);
  converge(world, [a, b, c, legacy], 15_000);
  a.members.prepareRotation().apply();
  world.awaitMesh([a, b, c], 5_000);
  world.run(MINUTE);
  assert.ok(!c.mesh.canReach(legacy.name));
  const password = a.members.password() ?? assert.fail();
  b.members.setPassword(networkPassword(encodeUtf8(password)));
  legacy.kill();
  const updated = world.launch(4, { ...LEGACY, password });
  updated.connect([b]);
  converge(world, [a, b, c, updated], 15_000);
});

scenario('only an admin can make other hosts stop dialling an absent host', (world) => {
  const [admin, worker, observer, absent] = world.build(1, 3) as [...Hosts, MemberNode];
  absent.kill();
  converge(world, [admin, worker, observer], 15_000);
  const announceRemoval = (node: MemberNode): void => {
    node.input((nowMs) => node.mesh.removePeer(absent.name, nowMs));
    world.run(5_000);
  };
  announceRemoval(worker);
  assert.equal(observer.mesh.peerState(absent.name), 'missing');
  announceRemoval(admin);
  assert.equal(observer.mesh.peerState(absent.name), 'removed');
});
