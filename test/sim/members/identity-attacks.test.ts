/** Tests that neither a worker nor a copy of a disk can make a host discard its identity. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { SIGNATURE_BYTES } from '../../../lib/core/crypto/host-key.ts';
import { formatProblem } from '../../../lib/core/problem.ts';
import { CONTROL_TAG, decodeGossip, encodeGossip } from '../../../mesh/gossip/control-message.ts';
import {
  encodePeerNameInUseMessage,
  encodePeerNameMessage,
} from '../../../mesh/peer/peer-name-conflict-resolver.ts';
import { type MemberNode, MembersWorld } from '../world/members-world.ts';
import { RawPeer } from '../world/raw-peer.ts';
import { forSeeds } from '../world/seeded-random.ts';
import { COPIED_HOST, NEW_HOST } from '../world/sim-node.ts';

const MINUTE = 60_000;
const OTHER_IP = '10.0.9.1';
const CLAIM = { namePriorityMs: 1e14, proof: new Uint8Array(SIGNATURE_BYTES), nickname: '' };
type Hosts = [admin: MemberNode, victim: MemberNode, worker: MemberNode];

function scenario(title: string, run: (world: MembersWorld, hosts: Hosts) => void): void {
  test(title, () =>
    forSeeds(8300, 3, (random) => {
      const world = new MembersWorld(random);
      run(world, world.build(1, 2) as Hosts);
    }),
  );
}

/** Stops a worker, and presents its certificate on a session that the test controls. */
function hijack(world: MembersWorld, worker: MemberNode, target: MemberNode): RawPeer {
  const { name, hostKey, psk, caKey, store } = worker.members;
  worker.kill();
  world.run(100);
  const peer = new RawPeer(world, target, { name, hostKey, psk });
  const { records } = store.findCertificate(name, hostKey.publicKey) ?? assert.fail();
  peer.send({ kind: 'hello', caKey, hasSnapshot: false, hasPassword: true, records });
  return peer;
}

scenario(
  'a restarted host keeps its identity when a worker reflects its own signed reply',
  (world, [, stopped, worker]) => {
    // Even a host whose NIC has just been replaced must resist this.
    const victim = world.reboot(stopped, COPIED_HOST);
    const peer = hijack(world, worker, victim);
    peer.send({ kind: 'accept' });
    const { name, uid } = victim.mesh.topology.self;
    const payload = encodePeerNameMessage({ ...CLAIM, kind: 'question', name, uid, about: 0n });
    const query = { channel: 'peer-names', source: worker.name, destination: name, payload };
    peer.sendTagged(CONTROL_TAG.gossipUnicast, encodeGossip(query));
    const reply = peer.rig.messages
      .filter(({ tag }) => tag === CONTROL_TAG.gossipUnicast)
      .map(({ payload }) => decodeGossip(CONTROL_TAG.gossipUnicast, payload))
      .find(({ channel }) => channel === 'peer-names');
    assert.ok(reply, 'the victim did not reply');
    peer.sendTagged(CONTROL_TAG.nameTaken, encodePeerNameInUseMessage('', reply.payload));
    assert.equal(victim.lostTo, null);
    assert.equal(victim.mesh.mayHaveNameConflict(world.nowMs), false);
  },
);

scenario(
  'a running host keeps its identity and warns when a copy of its key claims its name',
  (world, [, victim, worker]) => {
    const peer = hijack(world, worker, victim);
    peer.send({ kind: 'accept' });
    const { name, uid: about } = victim.mesh.topology.self;
    const claim = { ...CLAIM, kind: 'kept', name, uid: 1n, about } as const;
    const signed = encodePeerNameMessage(claim).subarray(0, -SIGNATURE_BYTES);
    const proof = victim.members.hostKey.sign('weave-net 3 name claim', signed);
    const payload = encodePeerNameMessage({ ...claim, proof });
    const gossip = { channel: 'peer-names', source: worker.name, payload };
    peer.sendTagged(CONTROL_TAG.gossip, encodeGossip(gossip));
    assert.equal(victim.lostTo, null);
    assert.match(
      victim.status().warnings.map(formatProblem).join(),
      /peer name and host key.*weave remove/,
    );
  },
);

scenario(
  'a host that a copy has displaced keeps its identity, and allocates nothing until it is back',
  (world, [admin, stopped, worker]) => {
    const copy = world.reboot(stopped, { ip: OTHER_IP });
    copy.connect([admin]);
    world.awaitMesh([admin, copy, worker]);
    const victim = world.reboot(stopped);
    victim.connect([admin]);
    for (let second = 0; second < 1_200; second++) {
      world.run(1_000);
      assert.equal(victim.lostTo, null);
      assert.ok(victim.mesh.mayHaveNameConflict(world.nowMs), `allocating after ${second} s`);
    }
    copy.kill();
    world.awaitMesh([admin, victim, worker], 10 * MINUTE);
    world.run(2 * MINUTE);
    assert.deepEqual(victim.status().warnings, []);
  },
);

scenario('a worker cannot make a new admin revoke a running host', (world, [, victim, worker]) => {
  const hostKey = world.newKeyRelativeTo(victim, 'lower');
  const newcomer = world.launch(victim.name, { ...NEW_HOST, hostKey, ip: OTHER_IP });
  const records = [...worker.members.store.records.values()];
  hijack(world, worker, newcomer).send({ kind: 'records', records }, { kind: 'name-free' });
  world.run(MINUTE);
  assert.deepEqual(newcomer.members.keyOf(victim.name), victim.members.hostKey.publicKey);
  assert.notEqual(newcomer.lostTo, null);
});
