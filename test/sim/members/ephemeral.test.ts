/** Tests that the membership state stays bounded while ephemeral hosts come and go. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import { HOST_KEY_BYTES, SigningKey } from '../../../lib/core/crypto/host-key.ts';
import { parseNetworkPassword } from '../../../lib/core/crypto/network-password.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { AuthenticatedHost } from '../../../mesh/members/membership-types.ts';
import { NetworkMembership } from '../../../mesh/members/network-membership.ts';
import { SerialRanges } from '../../../mesh/members/serial-ranges.ts';
import {
  batchTrustRecords,
  SERIES_BYTES,
  signTrustRecord,
  type TrustRecord,
} from '../../../mesh/members/trust-record.ts';
import { MAX_EXPIRED_KEYS } from '../../../mesh/members/trust-store.ts';
import { encodeTopology } from '../../../mesh/topology/legacy-topology-codec.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { entry, link, linkMap } from '../../support/topology.ts';
import { addExpiry } from '../world/machines.ts';
import { fixedGossipData } from '../world/malicious-member.ts';
import { type MemberNode, MembersWorld } from '../world/members-world.ts';
import { SeededRandom } from '../world/seeded-random.ts';

const EPHEMERAL = { isAdmin: false, tokenId: null, removeAfterSeconds: 60 } as const;
const LIVE_HOSTS = 20;

const recordsOf = ({ store }: NetworkMembership): TrustRecord[] => [...store.records.values()];

function send(records: readonly TrustRecord[], to: NetworkMembership): void {
  for (const batch of batchTrustRecords(records)) to.receive(batch, 'gossip');
}

function admitAny(admin: NetworkMembership, random: SeededRandom): AuthenticatedHost {
  const name = Buffer.from(random.bytes(6)).readUIntBE(0, 6) as PeerName;
  const host = { name, publicKey: random.bytes(HOST_KEY_BYTES) };
  admin.admit(host, EPHEMERAL);
  return host;
}

/** Lets hosts join and expire without ever connecting. */
function turnOver(admin: NetworkMembership, count: number, random: SeededRandom): void {
  for (let done = 0; done < count; done += 50) {
    admin.expire(Array.from({ length: 50 }, () => admitAny(admin, random)));
    admin.discardExpiredRecords(new Set());
  }
}

function startEphemeral(world: MembersWorld, name: number, issuer: MemberNode): MemberNode {
  const hostKey = world.newKey();
  const host = { name: name as PeerName, publicKey: hostKey.publicKey };
  const node = world.start(name, { hostKey, grant: issuer.members.admit(host, EPHEMERAL) });
  node.connect([issuer]);
  return node;
}

const identify = ({ name, members }: MemberNode): AuthenticatedHost => ({
  name,
  publicKey: members.hostKey.publicKey,
});

test('ten thousand hosts come and go without growing the state, and none returns by replay', (t) => {
  const random = new SeededRandom(1);
  const world = new MembersWorld(random);
  // Signatures are tested elsewhere, and verifying them would take most of the time.
  const deps = { random, wallMs: () => 0, verifySignature: () => true };
  const reload = (members: NetworkMembership): NetworkMembership => {
    const { name, hostKey } = members;
    const state = JSON.parse(JSON.stringify(members.state()));
    return new NetworkMembership({ name, hostKey, password: null, state }, deps);
  };
  const admins = [1, 2].map((name) => reload(world.launch(name).members));
  const history: TrustRecord[] = [];
  const outboxes: TrustRecord[][] = [[], []];
  const start = (index: number): void => {
    const admin = reload(admins[index] as NetworkMembership);
    admins[index] = admin;
    admin.subscribe(({ records, source }) => {
      if (source === 'local') outboxes[index]?.push(...records);
    });
  };
  const exchange = (): void => {
    for (const [index, outbox] of outboxes.entries()) {
      history.push(...outbox);
      send(outbox.splice(0), admins[1 - index] as NetworkMembership);
    }
  };
  for (const [index, admin] of admins.entries()) {
    outboxes[index]?.push(...recordsOf(admin));
    start(index);
  }

  const total = searchSize(10_000, 100_000);
  const live: AuthenticatedHost[] = [];
  const peak = { records: 0, bytes: 0, denylist: 0, fileBytes: 0 };
  let stale = reload(admins[0] as NetworkMembership);
  for (let count = 1; count <= total; count++) {
    const admin = random.pick(admins);
    live.push(admitAny(admin, random));
    // The first hosts outlive all the others.
    if (live.length > LIVE_HOSTS) {
      const index = 3 + random.below(LIVE_HOSTS - 3);
      if (admin.expire(live.slice(index, index + 1)).length > 0) live.splice(index, 1);
      admin.discardExpiredRecords(new Set());
    }
    if (random.chance(0.3)) exchange();
    if (count === 100) stale = reload(admin);
    if (count % 1_000 === 0) start(random.below(2));
    peak.records = Math.max(peak.records, admin.store.records.size);
    peak.bytes = Math.max(peak.bytes, admin.store.totalBytes);
    peak.denylist = Math.max(peak.denylist, admin.store.denylist.size);
    if (count % 250 === 0) {
      peak.fileBytes = Math.max(peak.fileBytes, JSON.stringify(admin.state()).length);
    }
  }
  exchange();
  t.diagnostic(JSON.stringify(peak));
  assert.ok(peak.records < 250 && peak.bytes < 60_000 && peak.fileBytes < 220_000);
  assert.ok(peak.denylist < MAX_EXPIRED_KEYS + 100);

  const [first, second] = admins as [NetworkMembership, NetworkMembership];
  const idsOf = (members: NetworkMembership): string[] => [...members.store.records.keys()].sort();
  const settled = idsOf(first);
  send(history, first);
  send(recordsOf(first), stale);
  assert.deepEqual([first, second, stale].map(idsOf), [settled, settled, settled]);
  const expected = [1, 2, ...live.map(({ name }) => name)].sort();
  for (const members of [first, second, stale]) {
    const active = members.list().filter(({ status }) => status === 'active');
    assert.deepEqual(active.map(({ name }) => name).sort(), expected);
  }
});

test('a host that returns after its records were discarded learns that it expired', () => {
  for (const isInSnapshot of [false, true]) {
    const world = new MembersWorld(new SeededRandom(2));
    const [admin, worker] = world.build(1, 1) as [MemberNode, MemberNode];
    const ephemeral = startEphemeral(world, 3, admin);
    world.awaitMesh([admin, worker, ephemeral]);
    if (isInSnapshot) admin.members.prepareRotation().apply();
    world.awaitMesh([admin, worker, ephemeral]);
    ephemeral.kill();
    worker.kill();
    world.run(90_000);
    admin.members.expire([identify(ephemeral)]);
    turnOver(admin.members, MAX_EXPIRED_KEYS + 100, world.random);
    assert.equal(admin.members.revocationReasonOf(ephemeral.name), null);

    // The worker never receives the revocation, but must not treat the host as missing.
    const returned = world.reboot(worker);
    returned.connect([admin]);
    world.awaitMesh([admin, returned]);
    assert.equal(returned.mesh.peerState(ephemeral.name), 'removed');

    const booted = world.reboot(ephemeral);
    world.assertRefused(booted, [admin], isInSnapshot ? 'no-certificate' : 'removed');
    assert.equal(booted.members.status, 'expired');
    assert.equal(world.reboot(booted).members.status, 'expired');
  }
});

test('an expired key stays out if an admin that missed the expiry rotates the password', () => {
  const world = new MembersWorld(new SeededRandom(3));
  const [{ members: admin }, { members: other }] = [world.launch(1), world.launch(2)];
  const host = admitAny(admin, world.random);
  send(recordsOf(admin), other);
  admin.expire([host]);
  turnOver(admin, MAX_EXPIRED_KEYS + 100, world.random);
  other.prepareRotation().apply();
  send(recordsOf(other), admin);
  assert.equal(admin.caKey, other.caKey);
  assert.equal(admin.list().find(({ name }) => name === host.name)?.status, 'denied');
});

test('a revocation is kept while its host owns addresses or has an approved route', () => {
  const world = new MembersWorld(new SeededRandom(4));
  const { members: admin } = world.launch(1);
  const hosts = Array.from({ length: 100 }, () => admitAny(admin, world.random));
  const [, owner, gateway, other] = admin.list();
  assert.ok(owner && gateway && other);
  const text = `192.168.1.0/24 82:00:00:00:00:02 ${gateway.keyId}`;
  admin.setPolicies([{ type: 'route', text, isActive: true }]);
  admin.expire(hosts);
  admin.discardExpiredRecords(new Set([owner.name]));
  const isKept = [owner, gateway, other].map(({ keyId }) => admin.store.revocations.has(keyId));
  assert.deepEqual(isKept, [true, true, false]);
});

test('a permanent member never expires, and an ephemeral one can become permanent', () => {
  const world = new MembersWorld(new SeededRandom(5));
  const { members: admin } = world.launch(1);
  const host = admitAny(admin, world.random);
  admin.admit(host, { isAdmin: false, tokenId: null });
  admin.admit(host, EPHEMERAL);
  assert.deepEqual(admin.expire([host]), []);
});

test('a key that two admins certified concurrently stays out once its records are discarded', () => {
  const world = new MembersWorld(new SeededRandom(6));
  const launch = (name: number): NetworkMembership => world.launch(name).members;
  const [admin, other, latecomer] = [launch(1), launch(2), launch(3)];
  const host = admitAny(admin, world.random);
  other.admit(host, EPHEMERAL);
  send(recordsOf(other), admin);
  admin.expire([host]);
  turnOver(admin, 100, world.random);
  send(recordsOf(admin), latecomer);
  assert.equal(latecomer.keyOf(host.name), null);
  assert.equal(admin.isRevoked(host.name), true);
});

test('the work for a void record does not grow with the square of the stored ones', (t) => {
  const world = new MembersWorld(new SeededRandom(7));
  const { members } = world.launch(1);
  const caKey = new SigningKey(parseNetworkPassword(encodeUtf8(members.password() ?? '')).caSeed);
  const records = Array.from({ length: 101 }, () => {
    const series = world.random.bytes(SERIES_BYTES).toHex();
    const entries = [{ type: 'void', series, first: 0, last: 0 }] as const;
    return signTrustRecord(caKey, { isSnapshot: false, author: members.name, entries });
  });
  send(records.slice(1), members);
  const covers = t.mock.method(SerialRanges.prototype, 'covers');
  send(records.slice(0, 1), members);
  assert.equal(members.store.voidRecords.length, records.length);
  assert.ok(covers.mock.callCount() < 3 * records.length);
});

test("'weave rmpeer' does not end an ephemeral host's timeout, but leaving does", () => {
  const world = new MembersWorld(new SeededRandom(8));
  const [admin] = world.build(1, 0) as [MemberNode];
  const [dead, leaving] = [startEphemeral(world, 2, admin), startEphemeral(world, 3, admin)];
  world.awaitMesh([admin, dead, leaving]);
  dead.kill();
  leaving.mesh.leave();
  leaving.input((nowMs) => leaving.mesh.stop(nowMs));
  world.run(90_000);
  admin.input((nowMs) => admin.mesh.removePeer(dead.name, nowMs));
  addExpiry(admin);
  assert.deepEqual(
    [dead, leaving].map(({ name }) => admin.members.isRevoked(name)),
    [false, true],
  );
});

test('a worker that keeps forging the topology entry of a relay gets no host expired', () => {
  const world = new MembersWorld(new SeededRandom(9));
  const admin = world.launch(1);
  const [relay, attacker] = [world.join(2, admin), world.join(3, admin)];
  for (const node of [relay, attacker]) node.connect([admin]);
  const victim = startEphemeral(world, 4, admin);
  world.partition([victim], [admin, attacker]);
  victim.connect([relay]);
  addExpiry(admin);
  world.run(90_000);
  assert.ok(admin.mesh.canReach(victim.name));

  const sender = attacker.mesh.registerChannel({ name: 'topology' });
  let hiddenMs = 0;
  for (let ms = 0; ms < 150_000; ms += 100) {
    const { uid, shortId, version } = relay.mesh.topology.self;
    const connections = linkMap([link(admin.name)]);
    const forged = entry(relay.name, { uid, shortId, version: version + 1n, connections });
    attacker.input(() => sender.sendToRandomNeighbours(fixedGossipData(encodeTopology([forged]))));
    world.run(100);
    if (!admin.mesh.canReach(victim.name)) hiddenMs += 100;
  }
  assert.ok(hiddenMs > 140_000, `the host was hidden for only ${hiddenMs} ms`);
  assert.equal(admin.members.isRevoked(victim.name), false);
  victim.losePower();
  world.runUntil(() => admin.members.isRevoked(victim.name), 200_000, 'the expiry of a dead host');
});
