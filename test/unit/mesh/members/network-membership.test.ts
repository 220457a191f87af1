/**
 * Tests the limits of the membership state, and the work and memory that a peer can cause.
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import { encodeUtf8 } from '../../../../lib/core/bytes.ts';
import { isSignedBy, SigningKey } from '../../../../lib/core/crypto/host-key.ts';
import { MAX_PEERS } from '../../../../lib/core/limits.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { MembershipExchange } from '../../../../mesh/members/membership-exchange.ts';
import {
  encodeMembershipMessage,
  type MembershipMessage,
} from '../../../../mesh/members/membership-messages.ts';
import type {
  MembershipOptions,
  StoredMembershipState,
} from '../../../../mesh/members/membership-types.ts';
import { NetworkMembership } from '../../../../mesh/members/network-membership.ts';
import {
  decodeTrustRecord,
  encodeTrustRecordList,
  signCaKeyLink,
  signTrustRecord,
  type TrustEntry,
  type TrustRecord,
} from '../../../../mesh/members/trust-record.ts';
import { TrustRecordChannel } from '../../../../mesh/members/trust-record-channel.ts';
import { MAX_CA_KEY_LINKS, TRUST_STORE_LIMITS } from '../../../../mesh/members/trust-store.ts';
import { SeededRandom } from '../../../sim/world/seeded-random.ts';
import { claimCaKey, hostKeyOf, networkPassword } from '../../../support/members.ts';

const [LOCAL, PEER] = [1, 2] as [PeerName, PeerName];
const password = networkPassword(encodeUtf8(`weave3-${'A'.repeat(64)}`));
const ca = new SigningKey(password.caSeed);
const outsider = new SigningKey(new Uint8Array(32).fill(6));
const peer = { name: PEER, publicKey: hostKeyOf(PEER).publicKey };
const random = new SeededRandom(1);
let signatureChecks = 0;

function createHost(options: Partial<MembershipOptions> = {}): NetworkMembership {
  return new NetworkMembership(
    { name: LOCAL, hostKey: hostKeyOf(LOCAL), password, ...options },
    {
      random,
      wallMs: () => 0,
      verifySignature: (...args) => ++signatureChecks > 0 && isSignedBy(...args),
    },
  );
}

const sign = (key: SigningKey, entries: TrustEntry[], isSnapshot = false): TrustRecord =>
  signTrustRecord(key, { isSnapshot, author: PEER, entries });
const certificate = (name: number, publicKey = random.bytes(64)): TrustEntry => ({
  type: 'certificate',
  name: name as PeerName,
  publicKey,
  isAdmin: false,
  tokenId: null,
  author: PEER,
});
const hello = (caKey: string, records: TrustRecord[] = []): MembershipMessage => ({
  kind: 'hello',
  caKey,
  hasSnapshot: false,
  hasPassword: false,
  records,
});
const times = <T>(length: number, create: (i: number) => T): T[] =>
  Array.from({ length }, (_, i) => create(i));

/** Returns a function that delivers a message from an unadmitted peer on a given connection. */
function listen(members: NetworkMembership): (message: MembershipMessage, connId?: number) => void {
  const exchange = new MembershipExchange({
    members,
    send: () => {},
    isNameFree: () => assert.fail('the name check ran for a peer without a certificate'),
    onDecided: () => {},
  });
  return (message, connId = 1) => {
    if (!exchange.isPending(connId)) exchange.startExchange(connId, peer, 0);
    exchange.handleMessage(connId, encodeMembershipMessage(message), 0);
  };
}

/** Returns snapshots of different CA keys, each with many links that `from` did not sign. */
const forgeSnapshots = (from: string, links: number): TrustRecord[] =>
  times(16, () => {
    const next = new SigningKey(random.bytes(32));
    const link = { ...signCaKeyLink(outsider, next.publicKey.toHex()), from };
    return sign(next, Array(links).fill(link), true);
  });

test('a message from an unadmitted peer causes at most eight signature checks', () => {
  const members = createHost();
  const { caKey } = members;
  const forged = times(16, (i) => claimCaKey(sign(outsider, [certificate(i + 2)]), caKey));
  for (const records of [forged, forgeSnapshots(caKey, 1), forgeSnapshots(caKey, 500)]) {
    const deliver = listen(members);
    signatureChecks = 0;
    deliver(hello(caKey, records));
    assert.ok(signatureChecks <= 4, `${signatureChecks} checks for a hello`);
    signatureChecks = 0;
    assert.throws(() => deliver({ kind: 'records', records }), /invalid signature/);
    assert.ok(signatureChecks <= 8, `${signatureChecks} checks for records`);
  }
});

test('closes the session of an unadmitted peer after 16 messages', () => {
  const members = createHost();
  const deliver = listen(members);
  for (let i = 0; i < 16; i++) deliver(hello(members.caKey));
  assert.throws(() => deliver(hello(members.caKey)), /too many messages/);
});

test('does not keep the large records in the hello of an unadmitted peer in memory', () => {
  setFlagsFromString('--expose-gc');
  const collectGarbage = runInNewContext('gc') as () => void;
  const measure = (): number => {
    collectGarbage();
    collectGarbage();
    const { heapUsed, arrayBuffers } = process.memoryUsage();
    return heapUsed + arrayBuffers;
  };
  const deliver = listen(createHost());
  const large = sign(outsider, Array(5_000).fill(certificate(PEER)));
  const message = hello(large.caKey, [large, large]);
  const before = measure();
  for (let connId = 1; connId <= 16; connId++) deliver(message, connId);
  const bytesPerPeer = (measure() - before) / 16;
  deliver({ kind: 'accept' });
  assert.ok(bytesPerPeer < 200_000, `${bytesPerPeer} bytes for each peer`);
});

test('limits the rate at which a neighbour can gossip forged records and links', () => {
  const members = createHost();
  const forgedRecord = claimCaKey(sign(outsider, [certificate(PEER)]), members.caKey);
  for (const records of [[forgedRecord], forgeSnapshots(members.caKey, 1)]) {
    const channel = new TrustRecordChannel(members, () => []);
    const payload = encodeTrustRecordList(records);
    for (let i = 0; i < 100; i++) assert.throws(() => channel.onGossip(payload, PEER, 0));
    signatureChecks = 0;
    assert.equal(channel.onGossip(payload, PEER, 0), null);
    assert.equal(signatureChecks, 0);
  }
});

test('a revocation is relayed as an urgent update, and a certificate is not', () => {
  const members = createHost();
  const channel = new TrustRecordChannel(members, () => []);
  const isUrgent = (entries: Parameters<typeof sign>[1]) =>
    channel.onGossip(encodeTrustRecordList([sign(ca, entries)]), PEER, 0)?.isUrgent;
  assert.equal(isUrgent([certificate(PEER)]), false);
  const { keyId } = members.list().find(({ name }) => name === PEER) ?? assert.fail();
  assert.ok(
    isUrgent([{ type: 'revocation', name: PEER, keyId, reason: 'removed', author: LOCAL }]),
  );
});

test('a rotation never keeps another key for the name of the admin that performs it', () => {
  const members = createHost();
  members.receive([sign(ca, [certificate(LOCAL, new Uint8Array(64))])], 'gossip');
  assert.equal(members.status, 'shadowed');
  members.prepareRotation().apply();
  assert.equal(members.status, 'member');
  assert.deepEqual(members.rivalKeys(), []);
});

test('an admin whose key is revoked does not answer a request to take over its name', () => {
  const members = createHost();
  members.admit(peer, { isAdmin: false, tokenId: null });
  const { keyId } = members.list()[0] ?? assert.fail();
  const revocation = {
    type: 'revocation',
    name: LOCAL,
    keyId,
    reason: 'removed',
    author: PEER,
  } as const;
  members.receive([sign(ca, [revocation])], 'gossip');
  const sent: Uint8Array[] = [];
  const exchange = new MembershipExchange({
    members,
    send: (_, payload) => void sent.push(payload),
    isNameFree: () => true,
    onDecided: () => {},
  });
  exchange.startExchange(1, peer, 0);
  exchange.handleMessage(1, encodeMembershipMessage(hello(members.caKey)), 0);
  sent.length = 0;
  exchange.handleMessage(1, encodeMembershipMessage({ kind: 'name-free' }), 0);
  assert.deepEqual(sent, []);
});

test('a host follows 1,024 missed rotations, but not 1,025', () => {
  const keys = [ca, ...times(MAX_CA_KEY_LINKS, () => new SigningKey(random.bytes(32)))];
  const links = keys
    .slice(1)
    .map((to, i) => signCaKeyLink(keys[i] as SigningKey, to.publicKey.toHex()));
  const current = createHost();
  current.receive([sign(keys.at(-1) as SigningKey, links, true)], 'gossip');
  assert.equal(current.caKey, links.at(-1)?.to);

  const { text, caSeed } = networkPassword(encodeUtf8(current.generatePassword()));
  const last = new SigningKey(caSeed);
  const link = signCaKeyLink(keys.at(-1) as SigningKey, last.publicKey.toHex());
  current.receive([sign(last, [...links.slice(1), link], true)], 'gossip');
  current.setPassword(networkPassword(text));
  current.prepareRotation().apply();
  assert.equal(current.store.validLinks().length, MAX_CA_KEY_LINKS);
  const stale = createHost();
  stale.receive(current.store.rotationRecords, 'gossip');
  assert.equal(stale.caKey, ca.publicKey.toHex());
});

test('a host never returns to its former CA key, even if the link from it was not stored', () => {
  const members = createHost();
  const former = members.caKey;
  const next = outsider.publicKey.toHex();
  const unstored = claimCaKey(sign(ca, [signCaKeyLink(ca, next)]), next);
  members.receive([sign(outsider, [], true), unstored], 'gossip');
  assert.equal(members.caKey, next);
  members.receive([sign(ca, [signCaKeyLink(outsider, former)], true)], 'gossip');
  assert.equal(members.caKey, next);
});

test('a snapshot with the maximum of hosts, revocations and rules fits in a record', () => {
  const members = createHost();
  const revoke = (): TrustEntry => ({
    type: 'revocation',
    name: PEER,
    keyId: random.bytes(16).toHex(),
    reason: 'removed',
    author: PEER,
  });
  const certificates = times(MAX_PEERS - 1, (i) => certificate(i + 10));
  members.receive([sign(ca, certificates), sign(ca, times(10_500, revoke))], 'gossip');
  const rule = (i: number) => ({ type: 'rule', text: `${i}`.padEnd(255), isActive: true }) as const;
  members.setPolicies(times(2_000, rule));
  assert.throws(() => members.setPolicies([rule(2_000)]), { code: 'membership-full' });
  assert.throws(() => members.admit(peer, { isAdmin: false, tokenId: null }), {
    code: 'membership-full',
  });
  members.prepareRotation().apply();
  assert.equal(members.list().length, MAX_PEERS);
  assert.equal(members.revocations().length, 10_000);
  assert.equal(members.policies('rule').length, 2_000);
});

test('other policies leave room for a closing rule, and for the grants that it needs', () => {
  const members = createHost();
  const route = (i: number) => ({ type: 'route', text: `${i}`, isActive: true }) as const;
  members.setPolicies(times(1_500, route));
  assert.throws(() => members.setPolicies([route(1_500)]), /limit of 1500 routes, grants/);
  members.setPolicies([route(1_500)], true);
  members.setPolicies([{ type: 'rule', text: 'nobody [db]', isActive: true }]);
  assert.equal(members.policies('rule').length, 1);
});

/** Returns the saved state of a host, with its store filled up to the limit. */
function fillStore(members: NetworkMembership): StoredMembershipState {
  const saved = members.state();
  // Saved records are not verified again, so the filler needs no valid signatures.
  const { bytes } = sign(ca, []);
  const filler = times(TRUST_STORE_LIMITS.records - saved.records.length, (i) => {
    new DataView(bytes.buffer).setUint32(bytes.length - 4, i);
    return decodeTrustRecord(bytes).bytes.toHex();
  });
  return { ...saved, records: [...saved.records, ...filler] };
}

test('a full store does not make an admin throw when a peer claims its name or downgrades', () => {
  const admin = createHost();
  admin.receive([sign(ca, [certificate(LOCAL), certificate(PEER)])], 'gossip');
  const full = createHost({ state: fillStore(admin) });
  assert.equal(full.takeOverName(), false);
  full.admitLegacyPeer(PEER);
});

test('a worker with a full store can start with the password and rotate it', () => {
  const grant = createHost().admit(peer, { isAdmin: false, tokenId: null });
  const identity = { name: PEER, hostKey: hostKeyOf(PEER) };
  const state = fillStore(createHost({ ...identity, password: null, grant }));
  const promoted = createHost({ ...identity, state });
  promoted.prepareRotation().apply();
  assert.equal(promoted.hasAdminCertificate(PEER), true);
});

test('a known key that is certified with another name or signing key counts as new', () => {
  let nowMs = 1_000;
  const members = new NetworkMembership(
    { name: LOCAL, hostKey: hostKeyOf(LOCAL), password },
    { random, wallMs: () => nowMs },
  );
  members.admit(peer, { isAdmin: true, tokenId: null });
  nowMs = 2_000;
  const impostor = Uint8Array.from(peer.publicKey).fill(0, 0, 32);
  members.receive(
    [sign(ca, [certificate(3, peer.publicKey), certificate(PEER, impostor)])],
    'gossip',
  );
  members.prepareRotation({ keepsMember: ({ firstSeenMs }) => firstSeenMs < 2_000 }).apply();
  assert.equal(members.keyOf(3 as PeerName), null);
  assert.deepEqual(members.keyOf(PEER), peer.publicKey);
});

test('removing an admin needs a rotation even if it has replaced its key with a worker key', () => {
  const members = createHost();
  members.admit(peer, { isAdmin: true, tokenId: null });
  members.admit({ name: PEER, publicKey: random.bytes(64) }, { isAdmin: false, tokenId: null });
  assert.equal(members.hasAdminCertificate(PEER), false);
  assert.equal(members.needsRotationToRemove([PEER]), true);
  members.prepareRotation().apply();
  assert.equal(members.needsRotationToRemove([PEER]), false);
});

test('an admin cannot block its removal with a flood of keys and revocations for its name', () => {
  const members = createHost();
  const flood = (create: (i: number) => TrustEntry, from: number): void => {
    const entries = times(20_000, (i) => create(from + i));
    members.receive([sign(ca, entries)], 'gossip');
  };
  const keyOf = (i: number): Uint8Array => {
    const key = new Uint8Array(64);
    new DataView(key.buffer).setUint32(32, i);
    return key;
  };
  for (let from = 0; from < 140_000; from += 20_000) {
    flood((i) => certificate(PEER, keyOf(i)), from);
  }
  const revocation = { type: 'revocation', name: PEER, reason: 'removed', author: PEER } as const;
  flood((i) => ({ ...revocation, keyId: i.toString(16).padStart(32, 'f') }), 0);
  const before = process.cpuUsage();
  assert.equal(members.isPasswordExposed, false);
  assert.ok(process.cpuUsage(before).user < 2_000_000, 'the check took quadratic time');
  members.prepareRotation({ keepsMember: () => false }).apply();
  assert.equal(members.keyOf(PEER), null);
});

test('closes the session of a neighbour that announces a new CA key which does not list it', () => {
  const members = createHost();
  // The admin that rotates has never seen the neighbour's certificate, so it does not revoke it.
  const rotated = createHost();
  rotated.prepareRotation().apply();
  members.admit(peer, { isAdmin: false, tokenId: null });
  const decisions: (string | null)[] = [];
  const exchange = new MembershipExchange({
    members,
    send: () => {},
    isNameFree: () => true,
    onDecided: (_, rejection) => void decisions.push(rejection?.reason ?? null),
  });
  const deliver = (message: MembershipMessage): void =>
    exchange.handleMessage(1, encodeMembershipMessage(message), 0);
  exchange.startExchange(1, peer, 0);
  deliver(hello(members.caKey));
  deliver({ kind: 'accept' });
  // The snapshot and the hello arrive together, so the sessions are not reviewed between them.
  members.receive(rotated.store.rotationRecords, 'gossip');
  deliver(hello(rotated.caKey));
  exchange.processPending(5_000);
  assert.deepEqual(decisions, [null, 'silent']);
});

test('a full store still enforces a removal, and a rotation empties it', () => {
  const admin = createHost();
  admin.admit(peer, { isAdmin: false, tokenId: null });
  const full = createHost({ state: fillStore(admin) });
  assert.throws(() => full.admit(peer, { isAdmin: true, tokenId: null }), /weave password rotate/);
  admin.removeWorkers([PEER]);
  full.receive([...admin.store.records.values()], 'gossip');
  assert.equal(full.store.records.size, TRUST_STORE_LIMITS.records);
  assert.equal(full.keyOf(PEER), null);
  full.prepareRotation().apply();
  assert.equal(full.store.records.size, 2);
  assert.equal(full.keyOf(PEER), null);
});

test('the saved state restores a rotated password, and is ignored under another pre-shared key', () => {
  const members = createHost();
  members.admit(peer, { isAdmin: false, tokenId: null });
  // A crash between saving and applying a rotation leaves the former password configured.
  const rotation = members.prepareRotation();
  const restored = createHost({ state: rotation.state });
  assert.equal(restored.password(), rotation.password);
  assert.deepEqual(restored.keyOf(PEER), peer.publicKey);
  const other = networkPassword(encodeUtf8(`weave3-${'B'.repeat(64)}`));
  assert.equal(createHost({ state: rotation.state, password: other }).keyOf(PEER), null);
});

test("neither a worker's state nor any record contains the password", () => {
  const admin = createHost({ password: networkPassword(encodeUtf8('correct horse')) });
  admin.prepareRotation().apply();
  const grant = admin.admit(peer, { isAdmin: false, tokenId: null });
  const worker = createHost({ name: PEER, hostKey: hostKeyOf(PEER), password: null, grant });
  worker.receive([...admin.store.records.values()], 'gossip');
  const disk = JSON.stringify([grant, worker.state()]);
  const { text, caSeed } = admin.state().password ?? assert.fail();
  for (const secret of [text, caSeed, admin.password() ?? '']) assert.ok(!disk.includes(secret));
});
