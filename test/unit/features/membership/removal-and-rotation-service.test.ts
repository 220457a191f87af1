/** Tests what removals and password rotations keep, drop, save and report. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { readMemberDirectory } from '../../../../features/membership/member-directory.ts';
import type {
  ChangeMembersRequest,
  ListedEntry,
  MembersChangePreview,
  MembersChangeResult,
} from '../../../../lib/api/membership-endpoints.ts';
import { prepareUnattendedRotation } from '../../../../mesh/members/member-change.ts';
import { addRule, identityOf, MemberRig, nameOf, peerOf, replicate } from './member-rig.ts';

const WORKER = { isAdmin: false, tokenId: null };

const names = (entries: readonly ListedEntry[] = []): string[] =>
  entries.map((entry) => (entry.type === 'host' ? entry.label : entry.text));

async function preview(
  rig: MemberRig,
  request: ChangeMembersRequest,
): Promise<MembersChangePreview> {
  const reply = await rig.service.changeMembers({ ...request, dryRun: true });
  assert.ok(!reply.isApplied);
  return reply;
}

async function apply(rig: MemberRig, request: ChangeMembersRequest): Promise<MembersChangeResult> {
  const reply = await rig.service.changeMembers(request);
  assert.ok(reply.isApplied);
  return reply;
}

/** Returns a host whose key sorts before the key of `host`, and would therefore shadow it. */
function findLowerKey(host: number): number {
  const isLower = (other: number): boolean =>
    Buffer.compare(identityOf(other).publicKey, identityOf(host).publicKey) < 0;
  let other = 100;
  while (!isLower(other)) other++;
  return other;
}

test('the preview of a removal lists the forged IPAM state that will stay', async () => {
  const rig = new MemberRig();
  for (const host of [2, 3]) rig.addWorker(host);
  for (const host of [1, 2, 3]) rig.owners.add(nameOf(host));
  const list = async () => (await preview(rig, { remove: [peerOf(2)] })).aftermath.join('\n');
  assert.equal(await list(), '');
  rig.owners.add(nameOf(9));
  rig.ringEntries = Array.from({ length: 40_000 }, (_, at) => ({ version: 2 ** 32 - 1 - at }));
  assert.match(
    await list(),
    new RegExp(`^.*'weave rmpeer ${peerOf(9)}'.*\n.*forged version \\(1\\).*\n.*uses 40000 of.*$`),
  );
});

test('removing a worker revokes its key, keeps the password and lists the users of its token', async () => {
  const rig = new MemberRig();
  for (const host of [2, 3]) rig.addWorker(host, '11'.repeat(8));
  rig.addWorker(4, '22'.repeat(8));
  rig.owners.add(nameOf(2));
  const password = rig.members.password();
  const result = await apply(rig, { remove: [peerOf(2)] });
  assert.deepEqual([names(result.removed), names(result.sameToken)], [['host2'], ['host3']]);
  assert.deepEqual([result.rotation, result.addresses, result.confirmations], [null, 256, 2]);
  assert.deepEqual(rig.acceptedHosts(), [1, 3, 4]);
  assert.equal(rig.members.password(), password);
  assert.deepEqual(rig.saved, rig.members.state());
});

test('a removal revokes every token that the worker has used, and no other', async () => {
  const rig = new MemberRig();
  const [first, second, other, departed] = ['1', '2', '3', '4'].map((digit) => digit.repeat(16));
  rig.addWorker(3, first);
  rig.addWorker(3, second, rig.addAdmin(2));
  rig.addWorker(4, other);
  rig.addWorker(5, departed);
  rig.addWorker(6, second);
  rig.departed.add(nameOf(5));
  rig.listTokens = () => assert.fail('the token file is unreadable');
  const { sameToken } = await apply(rig, { remove: [peerOf(3)] });
  assert.deepEqual([...rig.members.store.revokedTokens], [first, second]);
  assert.deepEqual(names(sameToken), ['host6']);
});

test('removing an admin rotates the password and lists what stays, newest first', async () => {
  const rig = new MemberRig();
  rig.addAdmin(2);
  rig.addAdmin(3);
  addRule(rig.members, 'web [db]');
  rig.wallMs += 1;
  rig.addWorker(4);
  const route = `192.168.1.0/24 ${peerOf(4)} ${'0'.repeat(32)}`;
  rig.members.setPolicies([{ type: 'route', text: route, isActive: true }]);
  const { caKey } = rig.members;
  const { rotation, previewId } = await preview(rig, { remove: [peerOf(2)] });
  assert.deepEqual(names(rotation?.kept), [
    '192.168.1.0/24 via host4',
    'host4',
    'web -> db',
    'host3',
  ]);
  assert.deepEqual(names(rotation?.demoted), ['host3']);
  assert.deepEqual([rig.members.caKey, rig.saved], [caKey, null], 'a preview changes nothing');
  const result = await apply(rig, { remove: [peerOf(2)], previewId });
  assert.deepEqual(result.rotation, rotation);
  assert.deepEqual([result.passwordFile, result.password], ['/etc/weave/password', null]);
  assert.deepEqual(rig.acceptedHosts(), [1, 3, 4]);
  assert.notEqual(rig.members.caKey, caKey);
  assert.equal(rig.saved?.caKey, rig.members.caKey);
});

test('removing a Weave Net 2 host rotates the password, even while that host is offline', async () => {
  const rig = new MemberRig();
  rig.owners.add(nameOf(2));
  rig.online.set(nameOf(3), 'old3');
  const { removed, rotation, addresses } = await apply(rig, { remove: [peerOf(2)] });
  assert.deepEqual([names(removed), names(rotation?.disconnected)], [[peerOf(2)], ['old3']]);
  assert.equal(addresses, 256);
});

test('a rotation drops and reports what a stolen admin adds after the preview', async () => {
  const rig = new MemberRig();
  const stolen = rig.addAdmin(2);
  rig.addWorker(3);
  addRule(rig.members, 'web [db]');
  const { previewId } = await preview(rig, { remove: [peerOf(2)] });
  replicate(rig.members, stolen);
  addRule(stolen, 'web [db]', false);
  rig.addWorker(4, null, stolen);
  addRule(stolen, 'any [db]');
  replicate(stolen, rig.members);
  const { rotation } = await apply(rig, { remove: [peerOf(2)], previewId });
  assert.deepEqual(names(rotation?.addedAfterPreview), ['any -> db', 'host4']);
  assert.deepEqual(names(rotation?.removedAfterPreview), ['web -> db']);
  assert.deepEqual([rig.acceptedHosts(), rig.activeRules()], [[1, 3], []]);
});

test('keys that a stolen admin certifies after the preview neither replace nor revoke honest hosts', async () => {
  const rig = new MemberRig();
  const stolen = rig.addAdmin(2);
  rig.addWorker(3);
  const { previewId } = await preview(rig, { remove: [peerOf(2)] });
  // The stolen admin has not seen host3's certificate, so this only shadows that key.
  stolen.admit(identityOf(3, findLowerKey(3)), WORKER);
  stolen.admit(identityOf(8, 1), WORKER);
  stolen.admit(identityOf(9, 3), WORKER);
  replicate(stolen, rig.members);
  assert.notDeepEqual(rig.members.keyOf(nameOf(3)), identityOf(3).publicKey);
  await apply(rig, { remove: [peerOf(2)], previewId });
  assert.deepEqual([rig.acceptedHosts(), rig.members.status], [[1, 3], 'member']);
  assert.deepEqual(rig.members.keyOf(nameOf(3)), identityOf(3).publicKey);
});

test('a compromised admin host cannot block a confirmed password rotation by revoking the local host key', async () => {
  const rig = new MemberRig();
  const stolen = rig.addAdmin(2);
  const { previewId } = await preview(rig, { remove: [peerOf(2)] });
  stolen.admit(identityOf(1, 7), WORKER);
  replicate(stolen, rig.members);
  await assert.rejects(rig.service.changeMembers({ remove: [peerOf(2)] }), { code: 'not-member' });
  await apply(rig, { remove: [peerOf(2)], previewId });
  assert.deepEqual(rig.acceptedHosts(), []);
  assert.deepEqual([rig.members.isAdmin, rig.members.identityToReplace], [true, 'key']);
});

test('a worker that becomes an admin after the preview causes a second preview', async () => {
  const rig = new MemberRig();
  rig.addWorker(2);
  const first = await preview(rig, { remove: [peerOf(2)] });
  rig.addAdmin(2);
  const second = await rig.service.changeMembers({
    remove: [peerOf(2)],
    previewId: first.previewId,
  });
  assert.ok(!second.isApplied && second.rotation !== null);
  assert.deepEqual(rig.acceptedHosts(), [1, 2]);
  await apply(rig, { remove: [peerOf(2)], previewId: second.previewId });
  assert.deepEqual(rig.acceptedHosts(), [1]);
  const again = { remove: [], previewId: second.previewId };
  await assert.rejects(rig.service.changeMembers(again), { code: 'preview-expired' });
});

test('`since` rotates the password and drops the hosts and rules first seen after that time', async () => {
  const rig = new MemberRig();
  rig.addWorker(2);
  addRule(rig.members, 'web [db]');
  rig.addWorker(3);
  const since = new Date(rig.wallMs - 1).toISOString();
  rig.addWorker(4);
  addRule(rig.members, 'any [db]');
  const { rotation } = await apply(rig, { remove: [peerOf(2)], since });
  assert.deepEqual(names(rotation?.tooNew), ['any -> db', 'host4']);
  assert.deepEqual([rig.acceptedHosts(), rig.activeRules()], [[1, 3], ['web [db]']]);
});

test('a host that has left is revoked by the next removal if it is a worker, and otherwise by a rotation', async () => {
  const rig = new MemberRig();
  rig.addAdmin(2);
  for (const host of [3, 4]) rig.addWorker(host);
  rig.departed.add(nameOf(2)).add(nameOf(3));
  assert.deepEqual(names((await apply(rig, { remove: [peerOf(4)] })).departed), ['host3']);
  assert.deepEqual(rig.acceptedHosts(), [1, 2]);
  assert.deepEqual(names((await apply(rig, { remove: [] })).departed), ['host2']);
  assert.deepEqual(rig.acceptedHosts(), [1]);
});

test('a worker refuses changes and names the admins, unless it is forced to create a new CA', async () => {
  const rig = new MemberRig();
  const admin = rig.addAdmin(2);
  addRule(admin, 'web [db]');
  rig.rotateOn(admin);
  await assert.rejects(rig.service.changeMembers({ remove: [], dryRun: true }), {
    code: 'not-admin',
    message: 'host1 is a worker. Run this command on an admin: host2.',
  });
  rig.owners.add(nameOf(2));
  const { rotation } = await apply(rig, { remove: [peerOf(2)], force: true });
  assert.deepEqual([rotation?.isNewCa, rig.members.isAdmin], [true, true]);
  assert.deepEqual([rig.acceptedHosts(), rig.activeRules()], [[1], ['web [db]']]);
});

test('refuses to remove this host, a Kubernetes node or a malformed peer name', async () => {
  const rig = new MemberRig();
  rig.addAdmin(2);
  rig.context.facts.nodeNames.provide(() => new Map([[peerOf(2), 'node-a']]));
  await assert.rejects(rig.service.changeMembers({ remove: [peerOf(1)] }), /cannot remove itself/);
  await assert.rejects(
    rig.service.changeMembers({ remove: [peerOf(2)] }),
    /kubectl delete node node-a/,
  );
  await assert.rejects(rig.service.changeMembers({ remove: ['host2'] }), {
    code: 'member-invalid',
  });
  prepareUnattendedRotation(rig.context, rig.members.generatePassword(), [nameOf(2)]).apply();
  assert.deepEqual(rig.acceptedHosts(), [1]);
});

test('a preview has each warning of the access rules that applies to the removed hosts', async () => {
  const rig = new MemberRig();
  for (const host of [2, 3, 4]) rig.addWorker(host);
  rig.context.facts.removalWarnings.provide(() => [
    { text: 'any', ifRemoved: [] },
    { text: 'either', ifRemoved: [[nameOf(2), nameOf(3)]] },
    { text: 'either', ifRemoved: [[nameOf(2)]] },
    { text: 'both', ifRemoved: [[nameOf(2)], [nameOf(3)]] },
    { text: 'unless', ifRemoved: [], unlessRemoved: nameOf(3) },
  ]);
  const warn = async (...hosts: number[]) =>
    (await rig.service.changeMembers({ remove: hosts.map(peerOf), dryRun: true })).aftermath;
  assert.deepEqual(await warn(), []);
  assert.deepEqual(await warn(2), ['any', 'either', 'unless']);
  assert.deepEqual(await warn(2, 3), ['any', 'either', 'both']);
});

test('a confirmation from the removed host does not count', async () => {
  const rig = new MemberRig();
  for (const host of [2, 3]) rig.addWorker(host);
  rig.silent.add(nameOf(3));
  assert.equal((await apply(rig, { remove: [peerOf(2)] })).confirmations, 0);
});

test('if the disk fails, a rotation changes nothing and a revocation takes effect', async () => {
  const rig = new MemberRig();
  rig.addWorker(2);
  rig.diskError = new Error('disk full');
  const { caKey } = rig.members;
  await assert.rejects(rig.service.changeMembers({ remove: [] }), /disk full/);
  assert.equal(rig.members.caKey, caKey);
  await apply(rig, { remove: [peerOf(2)] });
  assert.deepEqual(rig.acceptedHosts(), [1]);
});

test('a removal names the unreachable admins if the addresses are not released in time', async () => {
  const rig = new MemberRig();
  rig.addAdmin(2);
  rig.addWorker(3);
  rig.owners.add(nameOf(3));
  readMemberDirectory(rig.context);
  rig.online.delete(nameOf(2));
  rig.releasesAddresses = false;
  const { faults, addresses } = await apply(rig, { remove: [peerOf(3)] });
  assert.match(faults.join(), /will be released once more admins are reachable \(host2\)/);
  assert.equal(addresses, 0);
});

test('an admin that has just stopped is reported as unreachable, although its route remains', async () => {
  const rig = new MemberRig();
  rig.addAdmin(2);
  rig.stopping.add(nameOf(2));
  assert.deepEqual(names((await apply(rig, { remove: [] })).unreachable), ['host2']);
});

test('a removed host stays revoked across a rotation, until it joins with a new key', async () => {
  const rig = new MemberRig();
  rig.addWorker(2);
  rig.members.admit(identityOf(2, 20), WORKER);
  assert.equal(rig.members.isRevoked(nameOf(2)), false, 'its key was only replaced');
  await apply(rig, { remove: [peerOf(2)] });
  await apply(rig, { remove: [] });
  assert.equal(rig.members.isRevoked(nameOf(2)), true);
  rig.members.admit(identityOf(2, 21), WORKER);
  assert.equal(rig.members.isRevoked(nameOf(2)), false);
});

test('a rotation undoes a rename that a stolen admin makes after the preview', async () => {
  const rig = new MemberRig();
  rig.addWorker(3);
  rig.members.rename(nameOf(3), 'db');
  rig.members.rename(nameOf(1), 'host1');
  const stolen = rig.addAdmin(2);
  const { previewId } = await preview(rig, { remove: [peerOf(2)] });
  stolen.rename(nameOf(3), 'public');
  stolen.rename(nameOf(1), 'db');
  replicate(stolen, rig.members);
  await apply(rig, { remove: [peerOf(2)], previewId });
  assert.equal(rig.members.hostNames.nameOf(nameOf(3)), 'db');
  assert.equal(rig.members.hostNames.nameOf(nameOf(1)), 'host1');
});

test('the preview of a rotation lists renamed hosts', async () => {
  const rig = new MemberRig();
  rig.members.rename(nameOf(1), 'db');
  const stolen = rig.addAdmin(2);
  stolen.rename(nameOf(1), 'public');
  replicate(stolen, rig.members);
  const { aftermath } = await preview(rig, { remove: [peerOf(2)] });
  assert.match(aftermath.join(), /db was renamed to public; .*'weave rename \S+:01 db'/);
});

test('the preview of a rotation lists a rename whose records arrive in reverse order', async () => {
  const rig = new MemberRig();
  const stolen = rig.addAdmin(2);
  stolen.admit(identityOf(3), { isAdmin: false, tokenId: null, label: 'db' });
  stolen.rename(nameOf(3), 'public');
  for (const record of [...stolen.store.records.values()].reverse())
    rig.members.receive([record], 'gossip');
  const { aftermath } = await preview(rig, { remove: [peerOf(2)] });
  assert.match(aftermath.join(), /db was renamed to public; .*'weave rename \S+:03 db'/);
});

test('removing an offline worker that went back to Weave Net 2 rotates the password', async () => {
  const rig = new MemberRig();
  rig.addWorker(2);
  readMemberDirectory(rig.context);
  rig.members.admitLegacyPeer(nameOf(2));
  rig.online.delete(nameOf(2));
  rig.owners.add(nameOf(2));
  assert.deepEqual(names((await preview(rig, { remove: [] })).rotation?.disconnected), ['host2']);
  const { caKey } = rig.members;
  assert.equal((await apply(rig, { remove: [peerOf(2)] })).addresses, 256);
  assert.notEqual(rig.members.caKey, caKey);
});

test('a removed Weave Net 2 host is revoked until it returns with the new password', async () => {
  const rig = new MemberRig();
  rig.owners.add(nameOf(2));
  for (let round = 0; round < 2; round++) {
    await apply(rig, { remove: [peerOf(2)] });
    assert.equal(rig.members.isRevoked(nameOf(2)), true);
    rig.members.admitLegacyPeer(nameOf(2));
    assert.equal(rig.members.isRevoked(nameOf(2)), false);
  }
});

test('a removed host that rejoined and went back to Weave Net 2 is not revoked', async () => {
  const rig = new MemberRig();
  rig.addWorker(2);
  await apply(rig, { remove: [peerOf(2)] });
  rig.members.admit(identityOf(2, 20), WORKER);
  rig.members.admitLegacyPeer(nameOf(2));
  assert.equal(rig.members.isRevoked(nameOf(2)), false);
});

test('a removed host is revoked on an admin that receives the records newest first', async () => {
  const rig = new MemberRig();
  const other = rig.addAdmin(2);
  other.admit(identityOf(3), WORKER);
  other.admit(identityOf(3, 30), WORKER);
  other.removeWorkers([nameOf(3)]);
  rig.members.receive([...other.store.records.values()].reverse(), 'gossip');
  assert.equal(rig.members.isRevoked(nameOf(3)), true);
  const { changed, rotation } = await apply(rig, { remove: [peerOf(3)] });
  assert.deepEqual([changed, rotation], [false, null]);
  await apply(rig, { remove: [] });
  assert.equal(rig.members.isRevoked(nameOf(3)), true, 'the snapshot keeps the order');
});

test('removing an ephemeral host revokes its token, even if the host has expired', async () => {
  for (const hasExpired of [false, true]) {
    const rig = new MemberRig();
    const tokenId = '11'.repeat(8);
    rig.members.admit(identityOf(2), { isAdmin: false, tokenId, removeAfterSeconds: 60 });
    if (hasExpired) rig.members.expire([identityOf(2)]);
    assert.equal(rig.members.store.revokedTokens.size, 0);
    const { changed, rotation } = await apply(rig, { remove: [peerOf(2)] });
    assert.deepEqual([changed, rotation, rig.acceptedHosts()], [true, null, [1]]);
    assert.deepEqual([...rig.members.store.revokedTokens], [tokenId]);
  }
});

test('removing an expired host is a change, even if its token is kept', async () => {
  const rig = new MemberRig();
  rig.members.admit(identityOf(2), { isAdmin: false, tokenId: null, removeAfterSeconds: 60 });
  rig.members.expire([identityOf(2)]);
  const request = { remove: [peerOf(2)], keepToken: true };
  const { changed, removed } = await apply(rig, request);
  assert.deepEqual([changed, removed.map(({ peer }) => peer)], [true, [peerOf(2)]]);
  assert.equal(rig.members.revocationReasonOf(nameOf(2)), 'removed');
  assert.equal((await apply(rig, request)).changed, false);
});
