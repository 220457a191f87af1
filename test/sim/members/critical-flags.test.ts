/** Tests how routers treat certificates with flags and extensions that a later version defines. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { listMembershipWarnings } from '../../../features/membership/membership-monitor.ts';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import { SigningKey } from '../../../lib/core/crypto/host-key.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { formatProblem } from '../../../lib/core/problem.ts';
import { signTrustRecord } from '../../../mesh/members/trust-record.ts';
import { networkPassword } from '../../support/members.ts';
import { type MemberNode, MembersWorld } from '../world/members-world.ts';
import { SeededRandom } from '../world/seeded-random.ts';

/** Builds a network, and signs a second certificate with unknown fields for one of its workers. */
function setUp(flags: number) {
  const world = new MembersWorld(new SeededRandom(1));
  const [admin, other, worker] = world.build(1, 2) as [MemberNode, MemberNode, MemberNode];
  const certificate = admin.members.store.holderOf(worker.name);
  assert.ok(certificate);
  const unknown = { flags, extension: 'c0ffee' };
  const caKey = new SigningKey(networkPassword(encodeUtf8(world.firstPassword)).caSeed);
  const entries = [{ ...certificate, unknown }];
  const record = signTrustRecord(caKey, { isSnapshot: false, author: admin.name, entries });
  return { world, admin, other, worker, unknown, record };
}

const warningsOf = ({ members }: MemberNode): string =>
  listMembershipWarnings(members, { certifiedKeys: members.list(), displayNameOf: String })
    .map(formatProblem)
    .join();

test('a host with an unknown critical flag is refused, even with its older certificate', () => {
  const { world, admin, other, worker, record } = setUp(0x10);
  admin.members.receive([record], 'local');
  world.run(10_000);
  assert.equal(worker.members.status, 'member', 'the worker has only its older certificate');
  world.assertRefused(worker, [admin, other], 'certificate-unsupported');
  assert.equal(other.members.keyOf(worker.name), null);
  assert.match(warningsOf(other), /refusing 3 .*upgrade Weave Net/);
});

test('a router disconnects if its own certificate has an unknown critical flag', () => {
  const { world, admin, other, worker, record } = setUp(0x80);
  worker.members.receive([record], 'gossip');
  world.run(10_000);
  world.assertRefused(worker, [admin, other], 'certificate-unsupported');
  assert.match(warningsOf(worker), /this host's certificate .*upgrade Weave Net/);
});

test('a host with an unknown extension and no critical flag stays a member', () => {
  const { world, admin, other, worker, record } = setUp(0);
  admin.members.receive([record], 'local');
  world.awaitMesh([admin, other, worker]);
});

test('unknown fields survive a rename, a new key and a rotation', () => {
  const {
    world,
    admin,
    worker: { name },
    unknown,
    record,
  } = setUp(0x30);
  const { members } = admin;
  members.receive([record], 'local');
  members.rename(name, 'renamed');
  members.admit({ name, publicKey: world.newKey().publicKey }, { isAdmin: false, tokenId: null });
  members.prepareRotation().apply();
  assert.deepEqual(members.store.holderOf(name)?.unknown, unknown);
});

test('an ephemeral host that returns with its older certificate keeps its critical flag', () => {
  const {
    world,
    admin: { members },
    unknown,
  } = setUp(0x10);
  const name = 99 as PeerName;
  const terms = { isAdmin: false, tokenId: null, removeAfterSeconds: 60 };
  members.admit({ name, publicKey: world.newKey().publicKey }, terms);
  const former = members.store.holderOf(name);
  assert.ok(former);
  const caKey = new SigningKey(networkPassword(encodeUtf8(world.firstPassword)).caSeed);
  const entries = [{ ...former, unknown }];
  members.receive([signTrustRecord(caKey, { isSnapshot: false, author: name, entries })], 'local');
  members.expire([former]);
  const returning = members.checkReturningHost(former);
  members.admit(
    { name, publicKey: world.newKey().publicKey },
    { ...terms, ...returning, label: 'back' },
  );
  assert.deepEqual(members.store.holderOf(name)?.unknown, unknown);
});
