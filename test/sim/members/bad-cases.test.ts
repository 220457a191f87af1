/**
 * Tests stale hosts, stolen admins and concurrent changes, with the whole mesh.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { networkPassword, removeHosts } from '../../support/members.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { listCloseCodes, type MemberNode, MembersWorld } from '../world/members-world.ts';
import { forSeeds } from '../world/seeded-random.ts';
import { NEW_HOST } from '../world/sim-node.ts';

const MINUTE = 60_000;
type Hosts = [MemberNode, MemberNode, MemberNode, MemberNode];

/** Defines a test on a full mesh of four hosts, of which the first `admins` are admins. */
function scenario(
  title: string,
  admins: number,
  run: (world: MembersWorld, hosts: Hosts) => void,
): void {
  test(title, () => {
    forSeeds(6600, searchSize(2, 20), (random) => {
      const world = new MembersWorld(random);
      run(world, world.build(admins, 4 - admins) as Hosts);
    });
  });
}

const rotate = ({ members }: MemberNode): void => members.prepareRotation().apply();
const allow = ({ members }: MemberNode, text: string): void =>
  members.setPolicies([{ type: 'rule', text, isActive: true }]);
const rulesOf = ({ members }: MemberNode): string[] =>
  members.policies('rule').map(({ text }) => text);
const namesOf = ({ members }: MemberNode): number[] => members.list().map(({ name }) => name);

/** Redeems a single-use token of `issuer` on a running host. */
function rejoin(node: MemberNode, issuer: MemberNode, isAdmin = false): void {
  const host = { name: node.name, publicKey: node.members.hostKey.publicKey };
  node.members.join(issuer.members.admit(host, { isAdmin, tokenId: null }));
  node.connect([issuer]);
}

/** Separates two groups of hosts until their sessions have timed out. */
function separate(world: MembersWorld, left: MemberNode[], right: MemberNode[]): void {
  world.partition(left, right);
  world.run(3 * MINUTE);
}

scenario(
  'members refuse a removed worker, whether it uses its old key or a new key without a certificate',
  1,
  (world, hosts) => {
    const [a, b, c, stolen] = hosts;
    const { caKey } = a.members;
    removeHosts(a.members, [stolen.name]);
    world.awaitMesh([a, b, c], 5_000);
    assert.equal(a.members.caKey, caKey);
    assert.equal(stolen.members.status, 'removed');
    world.assertRefused(world.reboot(stolen), [a, b, c], 'removed');
    const state = stolen.members.state();
    world.assertRefused(world.start(9, { state }), [a, b, c], 'no-certificate');
  },
);

scenario(
  'members refuse a removed admin, and any new host that uses the old password',
  2,
  (world, hosts) => {
    const [a, stolen, c, d] = hosts;
    removeHosts(a.members, [stolen.name]);
    world.awaitMesh([a, c, d], 5_000);
    world.assertRefused(world.reboot(stolen), [a, c, d], 'removed');
    world.assertRefused(world.launch(9), [a, c, d], 'new-password');
    assert.notEqual(stolen.members.caKey, a.members.caKey);
    assert.equal(c.members.setPassword(networkPassword(encodeUtf8(world.firstPassword))), false);
  },
);

scenario(
  'an admin that missed 40 password rotations catches up from any member and becomes a worker',
  2,
  (world, hosts) => {
    const [a, off, c, removed] = hosts;
    off.kill();
    removeHosts(a.members, [removed.name]);
    removed.kill();
    for (let i = 0; i < 40; i++) rotate(a);
    allow(a, 'web db');
    world.awaitMesh([a, c]);
    a.kill();
    const back = world.reboot(off);
    back.connect([c]);
    world.awaitMesh([back, c], 3_000);
    assert.equal(back.members.isAdmin, false);
    assert.deepEqual(rulesOf(back), ['web db']);
    assert.equal(back.members.keyOf(removed.name), null);
  },
);

scenario(
  'an admin that is restored from a backup with an old password becomes a worker',
  2,
  (world, hosts) => {
    const [a, b, c, d] = hosts;
    const state = b.members.state();
    rotate(a);
    world.awaitMesh(hosts);
    const restored = world.reboot(b, { state, password: world.firstPassword });
    restored.connect([d]);
    world.awaitMesh([a, restored, c, d]);
    assert.equal(restored.members.isAdmin, false);
    assert.equal(world.reboot(restored, { password: world.firstPassword }).members.isAdmin, false);
  },
);

scenario(
  'an attacker with an old password can hijack only a host that missed the rotation, and that host can rejoin',
  2,
  (world, hosts) => {
    const [a, stolen, c, off] = hosts;
    off.kill();
    separate(world, [stolen], [a, c]);
    removeHosts(a.members, [stolen.name]);
    rotate(stolen);
    world.partition([off], [a, c]);
    const captured = world.reboot(off);
    captured.connect([stolen]);
    world.awaitMesh([stolen, captured]);
    world.heal();
    world.assertRefused(captured, [a, c], 'other-ca');
    assert.ok(listCloseCodes(c).includes('other-ca'));
    world.awaitMesh([a, c]);
    rejoin(captured, a);
    world.awaitMesh([a, c, captured]);
  },
);

scenario(
  'after a compromised admin changes the password, forcing a rotation and rejoining the hosts recovers the network',
  2,
  (world, hosts) => {
    const [a, stolen, c, d] = hosts;
    allow(a, 'web db');
    world.awaitMesh(hosts);
    rotate(stolen);
    world.awaitMesh(hosts);
    assert.throws(() => allow(a, 'any any'), { code: 'not-admin' });
    a.members.prepareRotation({ keepsMember: ({ name }) => name !== stolen.name }).apply();
    world.run(10_000);
    assert.equal(c.members.caKey, stolen.members.caKey, 'no host follows a forced rotation');
    for (const node of [c, d]) rejoin(node, a);
    world.awaitMesh([a, c, d]);
    assert.deepEqual(rulesOf(d), ['web db']);
    world.assertRefused(stolen, [a, c, d], 'other-ca');
  },
);

scenario(
  'hosts and rules added by a compromised admin are attributed to it, and a password rotation demotes any such host that is kept',
  2,
  (world, hosts) => {
    const [a, stolen, c, d] = hosts;
    const sinceMs = world.nowMs;
    const planted = world.join(5, stolen, { isAdmin: true });
    planted.connect([stolen]);
    allow(stolen, 'any db');
    world.awaitMesh([...hosts, planted]);
    const recent = a.members.list().filter(({ firstSeenMs }) => firstSeenMs >= Math.floor(sinceMs));
    assert.deepEqual(
      recent.map(({ name, admittedBy }) => [name, admittedBy]),
      [[planted.name, stolen.name]],
    );
    assert.equal(a.members.policies('rule')[0]?.author, stolen.name);
    a.members
      .prepareRotation({
        keepsMember: ({ name }) => name !== stolen.name,
        keepsPolicy: ({ author }) => author !== stolen.name,
      })
      .apply();
    world.awaitMesh([a, c, d, planted]);
    assert.deepEqual(rulesOf(c), []);
    assert.equal(planted.members.password(), null);
    assert.equal(c.members.hasAdminCertificate(planted.name), false);
  },
);

scenario(
  'concurrent password rotations split the network, and one join with an admin token merges it again',
  2,
  (world, hosts) => {
    const [a, b, c, d] = hosts;
    separate(world, [a, c], [b, d]);
    rotate(a);
    rotate(b);
    world.run(5_000);
    world.heal();
    world.run(2 * MINUTE);
    world.awaitMesh([a, c]);
    world.awaitMesh([b, d]);
    for (const node of hosts) assert.ok(listCloseCodes(node).includes('other-ca'));
    rejoin(b, a, true);
    world.awaitMesh(hosts, 10 * MINUTE);
    assert.equal(d.members.caKey, a.members.caKey);
  },
);

scenario(
  'a host or rule is lost if it is added by an admin that missed a password rotation',
  2,
  (world, hosts) => {
    const [a, stale, c, d] = hosts;
    separate(world, [stale], [a, c, d]);
    rotate(a);
    const late = world.join(5, stale);
    world.partition([late], [a, c, d]);
    late.connect([stale]);
    allow(stale, 'web db');
    world.awaitMesh([stale, late]);
    world.heal();
    world.awaitMesh(hosts, 2 * MINUTE);
    assert.deepEqual(rulesOf(stale), []);
    world.assertRefused(late, hosts, 'new-password');
    rejoin(late, a);
    world.awaitMesh([...hosts, late], 10 * MINUTE);
  },
);

scenario(
  'hosts that saw a removal keep refusing the removed host even if a concurrent password rotation retains it',
  2,
  (world, hosts) => {
    const [a, stale, witness, removed] = hosts;
    separate(world, [a], [stale, witness, removed]);
    rotate(a);
    removeHosts(stale.members, [removed.name]);
    world.awaitMesh([stale, witness]);
    world.heal();
    world.run(2 * MINUTE);
    const statusAt = ({ members }: MemberNode): string | undefined =>
      members.list().find(({ name }) => name === removed.name)?.status;
    assert.deepEqual([a, stale, witness].map(statusAt), ['active', 'denied', 'denied']);
    assert.equal(witness.members.caKey, a.members.caKey);
    assert.ok(!witness.mesh.topology.self.connections.has(removed.name));
    removeHosts(a.members, [removed.name]);
    world.awaitMesh([a, stale, witness]);
    assert.equal(statusAt(witness), undefined);
  },
);

scenario(
  'the password is reported as leaked when a removed worker presents an admin certificate',
  1,
  (world, hosts) => {
    const [a, b, c, stolen] = hosts;
    const state = stolen.members.state();
    stolen.kill();
    removeHosts(a.members, [stolen.name]);
    world.awaitMesh([a, b, c]);
    assert.equal(a.members.isPasswordExposed, false);
    const promoted = world.reboot(stolen, { state, password: world.firstPassword });
    world.assertRefused(promoted, [c], 'removed');
    assert.equal(a.members.isPasswordExposed, true);
    rotate(a);
    assert.equal(a.members.isPasswordExposed, false);
  },
);

scenario(
  'a removed admin that is given the new password returns with a new key and no warning',
  2,
  (world, hosts) => {
    const [a, removed, c, d] = hosts;
    removeHosts(a.members, [removed.name]);
    world.awaitMesh([a, c, d]);
    const password = a.members.password() ?? assert.fail();
    const forgiven = world.reboot(removed, { password });
    forgiven.connect([c]);
    world.runUntil(() => forgiven.isKeyRevoked, 5_000, 'the request for a new key');
    const back = world.reboot(forgiven, { password, hostKey: world.newKey() });
    back.connect([c]);
    world.awaitMesh([a, back, c, d]);
    assert.equal(a.members.isPasswordExposed, false);
  },
);

scenario(
  'a join token stays valid until its issuer learns of a host removal, and a worker that joins with it can be removed',
  2,
  (world, hosts) => {
    const [a, issuer, c, d] = hosts;
    const tokenId = '11'.repeat(8);
    const worker = { name: 99 as PeerName, publicKey: world.newKey().publicKey };
    issuer.members.admit(worker, { isAdmin: false, tokenId });
    world.runUntil(() => a.members.usedTokens().has(tokenId), 5_000, 'the certificate');
    separate(world, [issuer], [a, c, d]);
    a.members.removeWorkers([worker.name], [tokenId]);
    assert.equal(issuer.members.store.revokedTokens.has(tokenId), false);
    const intruder = world.join(5, issuer);
    intruder.connect([issuer]);
    world.heal();
    world.awaitMesh([a, issuer, c, d, intruder], 2 * MINUTE);
    assert.equal(issuer.members.store.revokedTokens.has(tokenId), true);
    assert.equal(a.members.list().find(({ name }) => name === intruder.name)?.isAdmin, false);
    removeHosts(a.members, [intruder.name]);
    world.awaitMesh([a, issuer, c, d], 5_000);
  },
);

scenario(
  "a rule change survives the loss of the only admin's disk only if another host has acknowledged it",
  1,
  (world, hosts) => {
    const [a, ...workers] = hosts;
    allow(a, 'web db');
    assert.deepEqual(a.mesh.membershipConfirmations(), []);
    world.run(1_000);
    assert.deepEqual([...a.mesh.membershipConfirmations()].sort(), [2, 3, 4]);
    separate(world, [a], workers);
    allow(a, 'web cache');
    world.run(1_000);
    assert.deepEqual(a.mesh.membershipConfirmations(), []);
    a.kill();
    world.heal();
    // Workers cannot confirm that the old host is gone, so the new one takes another peer name.
    const refused = world.launch(1, NEW_HOST);
    refused.connect(workers);
    world.runUntil(() => refused.lostTo !== null, 30_000, 'the request for a new name');
    refused.kill();
    const reinstalled = world.launch(9, { state: refused.members.state() });
    reinstalled.connect(workers);
    world.awaitMesh([reinstalled, ...workers]);
    assert.deepEqual(rulesOf(reinstalled), ['web db']);
  },
);

scenario(
  'workers can restart and reconnect while all admins are offline, but cannot change rules or membership',
  1,
  (world, hosts) => {
    const [a, ...before] = hosts;
    rotate(a);
    world.awaitMesh(hosts);
    // This host has its certificate, but no other host has heard of it and it has no snapshot.
    const late = world.join(5, a);
    a.kill();
    const workers = [...before.map((node) => world.reboot(node)), late];
    for (const node of workers) node.connect(workers.slice(0, 1));
    world.awaitMesh(workers);
    assert.deepEqual(namesOf(late).sort(), [1, 2, 3, 4, 5]);
    assert.throws(() => allow(late, 'any any'), { code: 'not-admin' });
    assert.throws(() => late.members.removeWorkers([before[0].name]), { code: 'not-admin' });
    assert.throws(() => world.join(6, late), { code: 'not-admin' });
  },
);
