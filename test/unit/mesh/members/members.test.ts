/** What a single host makes of rosters and messages that others could have made up. */
import assert from 'node:assert/strict';
import { createHash, createHmac } from 'node:crypto';
import { test } from 'node:test';
import { ByteWriter, concatBytes, encodeUtf8 } from '../../../../core/bytes.js';
import { HOST_KEY_BYTES, HostKey } from '../../../../core/crypto/host-key.js';
import { parseNetworkPassword } from '../../../../core/crypto/network-password.js';
import { DecodeError } from '../../../../core/errors.js';
import type { PeerName } from '../../../../core/peer-name.js';
import {
  computeAdmissionTag,
  createMemberIdentity,
  type MemberIdentity,
  signMembershipVote,
  writeMemberRecord,
} from '../../../../mesh/members/member-identity.js';
import { NetworkMembership, type StoredMembershipState } from '../../../../mesh/members/members.js';
import { MembershipExchange } from '../../../../mesh/members/members-exchange.js';
import {
  decodeMembershipList,
  signMembershipList,
} from '../../../../mesh/members/membership-list.js';
import {
  decodeMembershipMessage,
  encodeMembershipMessage,
} from '../../../../mesh/members/messages.js';
import { MembersWorld } from '../../../sim/world/members-world.js';
import { SeededRandom } from '../../../sim/world/seeded-random.js';
import { hostKeyOf } from '../../../support/members.js';

const SECRET = new Uint8Array(32).fill(7);
const password = parseNetworkPassword(encodeUtf8(`weave3-${'A'.repeat(64)}`));
const nameOf = (number: number): PeerName => number as PeerName;

function membersOf(number: number, state: StoredMembershipState | null = null): NetworkMembership {
  const name = nameOf(number);
  const options = { name, hostKey: hostKeyOf(name), password, state };
  return new NetworkMembership(options, { random: new SeededRandom(number), wallMs: () => 0 });
}

/** Of hosts named 100 and higher. */
function cards(count: number): MemberIdentity[] {
  const key = (i: number): Uint8Array =>
    new ByteWriter()
      .u32be(i + 1)
      .bytes(new Uint8Array(HOST_KEY_BYTES - 4))
      .finish();
  return Array.from({ length: count }, (_, i) => createMemberIdentity(nameOf(i + 100), key(i)));
}

test('rejects a membership list with an invalid signature', () => {
  const key = new HostKey(SECRET);
  const members = new Map([['0'.repeat(32), nameOf(2)]]);
  const content = { number: 1, secret: SECRET, members, replaced: new Map(), removed: new Map() };
  const { bytes, id } = signMembershipList(content, nameOf(1), key);
  assert.equal(decodeMembershipList(bytes).id, id);
  for (let at = 0; at < bytes.length; at += 7) {
    const forged = bytes.slice();
    forged[at] = (forged[at] ?? 0) ^ 1;
    assert.throws(() => decodeMembershipList(forged), DecodeError, `byte ${at}`);
  }
});

test('member IDs, admission tags, votes and membership lists match the protocol specification', () => {
  const key = new HostKey(SECRET);
  const sha256 = (...parts: Uint8Array[]): Buffer =>
    createHash('sha256').update(Buffer.concat(parts)).digest();
  const hmac = (label: string, ...parts: Uint8Array[]): Buffer =>
    createHmac('sha256', SECRET).update(label).update(Buffer.concat(parts)).digest();
  const name = Buffer.from('0000000000ab', 'hex');
  const id = sha256(encodeUtf8('weave-net host'), name, key.publicKey).subarray(0, 16);
  const card = createMemberIdentity(nameOf(0xab), key.publicKey, nameOf(0xcd), 3);
  assert.equal(card.id, id.toString('hex'));
  const mark = hmac('weave-net 3 let in', id).subarray(0, 16);
  assert.equal(computeAdmissionTag(SECRET, card.id), mark.toString('hex'));

  const follows = ['0102030405060708'];
  const content = Buffer.from(`00000000000501${follows[0]}`, 'hex');
  const vote = signMembershipVote(key, card.id, { version: 5, follows });
  assert.deepEqual(vote.signature, key.sign('weave-net 3 vote', id, content));
  const writer = new ByteWriter();
  writeMemberRecord(writer, { card, mark: mark.toString('hex'), vote });
  const head = [name, key.publicKey, Buffer.from('0000000000030000000000cd', 'hex'), mark];
  assert.deepEqual(Buffer.from(writer.finish()), Buffer.concat([...head, content, vote.signature]));

  const tag = hmac('weave-net 3 replaced').subarray(0, 16);
  const list = Buffer.concat([
    ...[Buffer.from('000000000009', 'hex'), SECRET],
    ...[Buffer.from('0001' + '000000000008', 'hex'), tag],
    ...[Buffer.from('00000001', 'hex'), name, id],
    ...[Buffer.from('0001', 'hex'), name, id, name, Buffer.from('000000000009', 'hex')],
  ]);
  const unsigned = Buffer.concat([list, name, key.publicKey]);
  const removed = { name: nameOf(0xab), by: nameOf(0xab), number: 9 };
  const roster = signMembershipList(
    {
      number: 9,
      secret: SECRET,
      members: new Map([[card.id, card.name]]),
      replaced: new Map([[tag.toString('hex'), 8]]),
      removed: new Map([[card.id, removed]]),
    },
    ...[nameOf(0xab), key],
  );
  const signature = key.sign('weave-net 3 roster', unsigned);
  assert.deepEqual(Buffer.from(roster.bytes), Buffer.concat([unsigned, signature]));
  assert.equal(roster.tag, tag.toString('hex'));
  assert.equal(roster.alias, sha256(tag).toString('hex', 0, 8));
  assert.equal(roster.id, sha256(list).toString('hex', 0, 16));
});

test('rejects truncated or oversized membership messages before allocating memory', () => {
  const head = new ByteWriter().u48be(1).bytes(SECRET);
  const endless = head.u16be(0).u32be(0xffff_ffff).finish();
  assert.throws(() => decodeMembershipList(endless), { code: 'roster-invalid' });
  const tell = concatBytes(Uint8Array.of(2, 0, 255));
  assert.throws(() => decodeMembershipMessage(tell), DecodeError);
  const hosts = concatBytes(Uint8Array.of(2, 0, 0, 0, 0, 0, 0xff, 0xff));
  assert.throws(() => decodeMembershipMessage(hosts), { code: 'members-message' });
  assert.throws(() => decodeMembershipMessage(Uint8Array.of(9)), { code: 'members-message' });
});

test('a host is rejected if its proof of admission uses the wrong secret or belongs to another host', () => {
  const members = membersOf(1);
  const [first, second] = cards(2) as [MemberIdentity, MemberIdentity];
  const right = computeAdmissionTag(password.secret as Uint8Array, first.id);
  members.learn(
    {
      roster: null,
      hosts: [{ card: first, mark: computeAdmissionTag(SECRET, first.id), vote: null }],
    },
    null,
  );
  members.learn({ roster: null, hosts: [{ card: second, mark: right, vote: null }] }, null);
  assert.equal(members.list().length, 1);
  members.learn({ roster: null, hosts: [{ card: first, mark: right, vote: null }] }, null);
  assert.deepEqual(
    members.list().map(({ id }) => id),
    [members.own.card.id, first.id],
  );
});

test('a host never adopts a membership list that excludes it', () => {
  const [a, b, hostile] = [membersOf(1), membersOf(2), membersOf(3)];
  for (const one of [a, b, hostile]) {
    one.learn({ roster: null, hosts: [a.own, b.own, hostile.own] }, null);
  }
  const before = a.digest();
  hostile.remove([nameOf(1)]);
  const roster = hostile.rosterBeyond('');
  a.learn({ roster, hosts: [] }, null);
  assert.deepEqual(a.digest(), before);
  b.learn({ roster, hosts: [] }, null);
  assert.ok(!b.isMember(a.own.card.id));
});

test('rejects a membership message that contains too many signed votes', () => {
  const key = hostKeyOf(nameOf(3));
  const [card] = cards(1) as [MemberIdentity];
  const vote = signMembershipVote(key, card.id, { version: 5, follows: [] });
  const hosts = cards(100).map((one) => ({ card: one, mark: '', vote }));
  const many = encodeMembershipMessage({ kind: 'tell', hasMore: false, roster: null, hosts });
  assert.throws(() => decodeMembershipMessage(many), { code: 'members-message' });
});

test('membership state does not grow as hosts repeatedly join by token and are removed', () => {
  const members = membersOf(1);
  for (let i = 2; i < 10; i++) {
    members.admit(nameOf(i), hostKeyOf(nameOf(i)).publicKey);
    members.remove([nameOf(i)]);
  }
  assert.equal(members.state().ownGuests.length, 1);
});

test('membership state survives a restart but is discarded when the password changes', () => {
  const members = membersOf(1);
  members.admit(nameOf(2), hostKeyOf(nameOf(2)).publicKey);
  members.remove([]);
  members.admit(nameOf(3), hostKeyOf(nameOf(3)).publicKey);
  const state = JSON.parse(JSON.stringify(members.state()));
  const again = membersOf(1, state);
  assert.deepEqual(again.digest(), members.digest());
  assert.equal(again.passwordId, members.passwordId);
  assert.equal(again.password(), members.password());
  const other = parseNetworkPassword(encodeUtf8(`weave3-${'B'.repeat(64)}`));
  const options = { name: nameOf(1), hostKey: hostKeyOf(nameOf(1)), password: other, state };
  const restarted = new NetworkMembership(options, {
    random: new SeededRandom(1),
    wallMs: () => 0,
  });
  assert.equal(restarted.list().length, 1);
  assert.notEqual(restarted.passwordId, members.passwordId);
});

test('peers forget the public key of a host that downgrades to Weave Net 2 until it upgrades again', () => {
  const [a, b] = [membersOf(1), membersOf(2)];
  a.learn({ roster: null, hosts: [b.own] }, null);
  assert.deepEqual(a.keyOf(nameOf(2)), b.hostKey.publicKey);
  a.admitLegacyPeer(nameOf(2));
  assert.equal(a.keyOf(nameOf(2)), null);
  assert.equal(a.list().length, 1);
  b.learn({ roster: null, hosts: a.cards() }, null);
  b.keepName();
  a.learn({ roster: null, hosts: [b.own] }, null);
  assert.deepEqual(a.keyOf(nameOf(2)), b.hostKey.publicKey);
});

test('a membership list of 1,500 hosts reaches every host and then causes no further traffic', () => {
  const world = new MembersWorld(new SeededRandom(1));
  const [a, b, c] = world.addMany(3);
  assert.ok(a !== undefined && b !== undefined && c !== undefined);
  const secret = password.secret as Uint8Array;
  const hosts = cards(1500).map((card) => ({
    card,
    mark: computeAdmissionTag(secret, card.id),
    vote: null,
  }));
  a.members.learn({ roster: null, hosts }, null);
  world.connect();
  world.settle();
  assert.equal(c.members.list().length, 1503);
  const before = { ...world.traffic };
  for (let hour = 0; hour < 20; hour++) {
    world.nowMs += 3_600_000;
    world.deliver(Number.POSITIVE_INFINITY);
  }
  assert.deepEqual(world.traffic, before, 'idle');
  b.members.admit(nameOf(2000), new HostKey(SECRET).publicKey);
  world.settle();
  assert.equal(a.members.list().length, 1504);
  const bytes = world.traffic.bytes - before.bytes;
  assert.ok(bytes < 20_000, `${bytes} bytes for one more member`);
});

test('an unsolicited membership message closes the session', () => {
  const members = membersOf(1);
  const sent: string[] = [];
  const exchange = new MembershipExchange({
    members,
    send: (_connId, payload) => sent.push(decodeMembershipMessage(payload).kind),
    onDecided: () => assert.fail('nothing is decided'),
    onChanged: () => {},
    isReachable: () => true,
  });
  const host = { name: nameOf(2), publicKey: hostKeyOf(nameOf(2)).publicKey };
  exchange.meet(1, host, { own: 'a', theirs: 'b' }, 0);
  const tell = encodeMembershipMessage({ kind: 'tell', hasMore: false, roster: null, hosts: [] });
  // A kind that only newer routers know is ignored.
  exchange.handleMessage(1, Uint8Array.of(9, 1, 2), 0);
  assert.throws(() => exchange.handleMessage(1, tell, 0), { code: 'members-message' });
  assert.deepEqual(sent, ['ask']);
});

test('a removed host does not receive the new password over its still-open session', () => {
  const [a, gone] = [membersOf(1), membersOf(2)];
  a.learn({ roster: null, hosts: [gone.own] }, null);
  const sent: string[] = [];
  const exchange: MembershipExchange = new MembershipExchange({
    members: a,
    send: (_connId, payload) => sent.push(decodeMembershipMessage(payload).kind),
    onDecided: (connId) => exchange.forget(connId),
    onChanged: () => {},
    isReachable: () => true,
  });
  const host = { name: nameOf(2), publicKey: gone.hostKey.publicKey };
  assert.ok(exchange.meet(1, host, { own: 'a', theirs: 'a' }, 0));
  exchange.welcome(1, 0);
  const { own: self, rosterId: roster } = gone;
  const question = { digest: '00'.repeat(16), self, roster, after: 0, parts: [0n] };
  const ask = encodeMembershipMessage({ kind: 'ask', ...question });
  exchange.handleMessage(1, ask, 0);
  assert.deepEqual(sent.splice(0), ['tell'], 'a member is told');
  a.remove([nameOf(2)]);
  exchange.handleMessage(1, ask, 0);
  assert.deepEqual(sent, []);
  exchange.settle(0);
  assert.deepEqual(sent, ['refuse']);
});
