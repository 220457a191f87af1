/** Tests how grants follow their hosts through joins, expiries, removals and password rotations. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { GrantService } from '../../../../features/access/guards/grant-service.ts';
import type { GrantsContext } from '../../../../features/access/guards/guarded-names.ts';
import { FeatureFacts } from '../../../../features/facts.ts';
import type { ChangeMembersRequest } from '../../../../lib/api/membership-endpoints.ts';
import { hostHolder } from '../../../../mesh/members/grants.ts';
import { computeHostKeyId, decodeTrustRecord } from '../../../../mesh/members/trust-record.ts';
import { fake } from '../../../support/context.ts';
import { listPublications } from '../../../support/policy-authority.ts';
import { addRule, identityOf, MemberRig, nameOf, peerOf, replicate } from './member-rig.ts';

const TOKEN = '11'.repeat(8);
const WORKER = { isAdmin: false, tokenId: null };
const FLEET = { isAdmin: false, tokenId: TOKEN, removeAfterSeconds: 60, grants: ['ci', 'web'] };
const HOUR_MS = 3_600_000;

function start() {
  const rig = new MemberRig();
  const context = fake<GrantsContext>({
    env: rig.env,
    scope: rig.context.scope,
    facts: new FeatureFacts(),
    names: null,
    enforcement: {},
    sleeve: { setAddressGuard: () => {} },
    store: { state: { guardedAddresses: [] } },
    host: { exposedCidrs: () => [] },
    hostDeps: {},
  });
  const service = new GrantService(context, rig.context.authority);
  const { members } = rig;
  return {
    rig,
    members,
    grant: (host: string, ...subjects: string[]) => service.change(host, subjects, true),
    withdraw: (host: string, ...subjects: string[]) => service.change(host, subjects, false),
    grantsOf: (host: number) => members.grants.subjectsOf(nameOf(host)),
    entries: () =>
      members.policies('grant').flatMap(({ text, isActive }) => (isActive ? text : [])),
    /** Rotates the password, and returns the grants that the summary lists as kept and as new. */
    async rotate(request: Partial<ChangeMembersRequest> = {}) {
      const { rotation } = await rig.service.changeMembers({ remove: [], ...request });
      return [rotation?.kept, rotation?.tooNew].map((listed) =>
        listed?.flatMap((entry) => (entry.type === 'grant' ? entry.text : [])).sort(),
      );
    },
    /** Returns the value of `--since` for the changes from now on. */
    markTime(): string {
      rig.wallMs += 2 * HOUR_MS;
      return new Date(rig.wallMs - HOUR_MS).toISOString();
    },
  };
}

/** Lets enough hosts of another token expire for the earlier expiries to be discarded. */
function discardExpiries({ members }: MemberRig): void {
  const hosts = Array.from({ length: 64 }, (_, index) => identityOf(100 + index));
  for (const host of hosts) members.admit(host, { ...WORKER, removeAfterSeconds: 60 });
  members.expire(hosts);
  members.discardExpiredRecords(new Set());
}

test("a token's grants come with the certificate, and are one entry for all of its hosts", () => {
  const { rig, members, grantsOf, entries } = start();
  const other = rig.addAdmin(2);
  members.admit(identityOf(3), FLEET);
  const { certificate } = members.admit(identityOf(4), FLEET);
  rig.addWorker(5, '22'.repeat(8));
  other.receive([decodeTrustRecord(Uint8Array.fromHex(certificate))], 'session');
  assert.deepEqual(other.grants.subjectsOf(nameOf(4)), ['ci', 'web']);
  assert.deepEqual([3, 5].map(grantsOf), [['ci', 'web'], []]);
  assert.deepEqual(entries(), [`ci token:${TOKEN}`, `web token:${TOKEN}`]);
});

test('a member that joins again gets the grants of its second token', () => {
  const { rig, members, grantsOf } = start();
  rig.addWorker(2, '00'.repeat(7).concat('01'));
  members.admit(identityOf(2), { ...WORKER, tokenId: TOKEN, grants: ['db'] });
  assert.deepEqual(grantsOf(2), ['db']);
});

for (const [change, isAdmin] of [
  ['promoted', true],
  ['made permanent', false],
] as const) {
  test(`a worker that is ${change} keeps its first token's grants, however the IDs sort`, async () => {
    for (const tokenId of ['01'.repeat(8), 'ff'.repeat(8)]) {
      const { members, rotate, withdraw, grantsOf } = start();
      members.admit(identityOf(2), FLEET);
      members.admit(identityOf(2), { isAdmin, tokenId });
      await rotate();
      if (isAdmin) withdraw(peerOf(2), '*');
      assert.deepEqual(grantsOf(2), ['ci', 'web']);
    }
  });
}

test("a token's grant is withdrawn from all of its hosts, and a later join does not restore it", () => {
  const { members, grant, withdraw, grantsOf } = start();
  members.admit(identityOf(2), FLEET);
  assert.throws(() => withdraw(peerOf(2), 'web'), {
    message: new RegExp(`from its join token.*'weave grant --remove token:${TOKEN} web'`),
  });
  assert.throws(() => withdraw(`token:${TOKEN}`, 'wbe'), /has no grant for wbe/);
  assert.throws(() => grant('token:null', 'db'), /no member/);
  assert.deepEqual(withdraw(`token:${TOKEN}`, 'web'), ['web']);
  assert.deepEqual(withdraw(`token:${TOKEN}`, 'web'), []);
  grant(`token:${TOKEN}`, 'db');
  for (const host of [2, 3]) members.admit(identityOf(host), FLEET);
  for (const host of [2, 3]) assert.deepEqual(grantsOf(host), ['ci', 'db']);
});

test("a token's grants are discarded with the records of its last expired host", () => {
  const { rig, members, entries } = start();
  const other = rig.addAdmin(2);
  const { certificate } = members.admit(identityOf(3), FLEET);
  replicate(members, other);
  members.expire([identityOf(3)]);
  rig.monitor.takeEvents();
  discardExpiries(rig);
  replicate(other, members);
  members.receive([decodeTrustRecord(Uint8Array.fromHex(certificate))], 'gossip');
  assert.deepEqual(entries(), []);
  assert.doesNotMatch(JSON.stringify(rig.monitor.takeEvents()), /grant/);
});

test('an expired key stays revoked for as long as a grant names it', () => {
  const { rig, members, grant } = start();
  members.admit(identityOf(2), FLEET);
  grant(peerOf(2), 'db');
  members.expire([identityOf(2)]);
  discardExpiries(rig);
  assert.ok(members.store.revocations.has(computeHostKeyId(identityOf(2).publicKey)));
});

test('only the grants of current members count towards the limit, which also applies to a join', () => {
  const { rig, members, grant } = start();
  rig.addWorker(2);
  grant(peerOf(2), ...Array.from({ length: 1498 }, (_, index) => `name${index}`));
  for (const host of [3, 4]) members.admit(identityOf(host), FLEET);
  const joinWithOtherToken = () =>
    members.admit(identityOf(5), { ...FLEET, tokenId: '22'.repeat(8) });
  assert.throws(joinWithOtherToken, { code: 'membership-full' });
  // A part of the limit is reserved for rules, so that grants cannot prevent one.
  addRule(members, 'web [db]');
  members.removeWorkers([nameOf(2)]);
  joinWithOtherToken();
});

test('a reinstalled worker inherits no grants', () => {
  const { members, grant, grantsOf } = start();
  members.admit(identityOf(2), FLEET);
  grant(peerOf(2), 'db');
  members.admit(identityOf(2, 9), { ...WORKER, tokenId: '22'.repeat(8) });
  assert.deepEqual(grantsOf(2), []);
});

test('a rotation keeps the grants of the remaining hosts, including one that has returned', async () => {
  const { rig, members, grant, grantsOf, entries, rotate } = start();
  for (const host of [2, 3]) rig.addWorker(host);
  for (const host of [4, 5]) members.admit(identityOf(host), FLEET);
  rig.online.set(nameOf(5), 'host5');
  for (const host of [2, 3, 5]) grant(peerOf(host), `db${host}`);
  members.expire([identityOf(5)]);
  const firstKeyId = computeHostKeyId(identityOf(5).publicKey);
  members.admit(identityOf(5, 9), { ...FLEET, firstKeyId });
  members.removeWorkers([nameOf(3), nameOf(4)]);
  const [kept] = await rotate();
  const shared = (subject: string) => `${subject} for token:${TOKEN}`;
  assert.deepEqual(kept, [shared('ci'), 'db2 for host2', 'db5 for host5', shared('web')]);
  assert.deepEqual([2, 5].map(grantsOf), [['db2'], ['ci', 'db5', 'web']]);
  assert.equal(entries().length, 4);
});

test('a rotation keeps a publication to a host that has returned', async () => {
  const { rig, members, rotate } = start();
  members.admit(identityOf(5), FLEET);
  rig.online.set(nameOf(5), 'host5');
  members.expire([identityOf(5)]);
  const firstKeyId = computeHostKeyId(identityOf(5).publicKey);
  members.admit(identityOf(5, 9), { ...FLEET, firstKeyId });
  const text = `${hostHolder(identityOf(1))} 25/tcp ${hostHolder(identityOf(5))} 25`;
  members.setPolicies([{ type: 'publication', text, isActive: true }]);
  const listTexts = () => listPublications(members).map((each) => each.text);
  assert.deepEqual(listTexts(), [text]);
  await rotate();
  assert.deepEqual(listTexts(), [text]);
});

test('a removal warns of the publications that end with it', async () => {
  const { rig, members } = start();
  for (const index of [2, 3]) {
    rig.addWorker(index);
    const text = `${hostHolder(identityOf(index))} 25/tcp ${hostHolder(identityOf(1))} 2${index}`;
    members.setPolicies([{ type: 'publication', text, isActive: true }]);
  }
  const preview = await rig.service.changeMembers({ remove: [peerOf(2)], dryRun: true });
  assert.deepEqual(preview.aftermath, [
    'the publication of host2:25/tcp to host1:22 ends with its host.',
  ]);
});

test('a rotation restricts no admin, even before the new admin certificate arrives', async () => {
  const { rig, members, entries, rotate } = start();
  const other = rig.addAdmin(2);
  assert.deepEqual(await rotate(), [[], []]);
  other.receive(members.store.rotationRecords, 'gossip');
  assert.equal(other.hasAdminCertificate(nameOf(1)), false);
  assert.deepEqual([...other.grants.admins].sort(), [nameOf(1), nameOf(2)]);
  assert.deepEqual([other.grants.byWorker.size, entries()], [0, []]);
});

test('a demoted admin shows the grant *, and keeps it until it is withdrawn', async () => {
  const { rig, grant, withdraw, grantsOf, rotate } = start();
  rig.addAdmin(2);
  await rotate();
  assert.deepEqual(await rotate(), [['* for host2'], []]);
  assert.deepEqual(
    rig.report().members?.hosts.map(({ grants }) => grants),
    [[], ['*']],
  );
  grant(peerOf(2), 'web');
  assert.throws(() => withdraw(peerOf(2), 'web'), /would keep web, because it has \*/);
  assert.deepEqual(withdraw(peerOf(2), '*'), ['*']);
  assert.deepEqual(grantsOf(2), ['web']);
  await rotate();
  assert.deepEqual(grantsOf(2), ['web']);
});

test('--since drops every privilege that a stolen admin has given to a worker', async () => {
  const { rig, members, withdraw, grantsOf, rotate, markTime } = start();
  rig.addAdmin(3);
  await rotate();
  withdraw(peerOf(3), '*');
  const stolen = rig.addAdmin(2);
  rig.addAdmin(7);
  rig.addWorker(4);
  rig.addWorker(5, 'ff'.repeat(8), stolen);
  members.admit(identityOf(6), FLEET);
  const since = markTime();
  stolen.admit(identityOf(3), { isAdmin: true, tokenId: null });
  stolen.setPolicies([{ type: 'grant', text: `db ${hostHolder(identityOf(4))}`, isActive: true }]);
  stolen.admit(identityOf(5), { ...WORKER, tokenId: TOKEN });
  replicate(stolen, members);
  assert.deepEqual([3, 4, 5].map(grantsOf), [['*'], ['db'], ['ci', 'web']]);
  const [, tooNew] = await rotate({ remove: [peerOf(2)], since });
  assert.deepEqual(tooNew, ['* for host3', 'db for host4']);
  assert.deepEqual([3, 4, 5, 6, 7].map(grantsOf), [[], [], null, ['ci', 'web'], ['*']]);
});

test('a worker that is promoted after the preview of a rotation does not keep *', async () => {
  const { rig, members, grantsOf, rotate } = start();
  rig.addWorker(2);
  const preview = await rig.service.changeMembers({ remove: [], dryRun: true });
  assert.ok(!preview.isApplied);
  members.admit(identityOf(2), { isAdmin: true, tokenId: null });
  await rotate({ previewId: preview.previewId });
  assert.deepEqual(grantsOf(2), []);
});

test('events name the subject and the host of a grant', () => {
  const { rig, grant, withdraw } = start();
  rig.addWorker(2);
  const texts = [grant, withdraw].map((change) => {
    change(peerOf(2), 'network:shop_*');
    return rig.monitor.takeEvents().at(-1)?.text;
  });
  assert.deepEqual(texts, [
    'added grant network:shop_* for host2',
    'withdrew grant network:shop_* for host2',
  ]);
});
