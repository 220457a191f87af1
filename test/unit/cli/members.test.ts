/**
 * Tests `weave remove` and `weave password rotate` against a real `RemovalAndRotationService`: host selection,
 * confirmation prompts and output.
 */

import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { EXIT_CODES } from '../../../cli/command-interface.ts';
import type { MembersChangeResult } from '../../../lib/api/membership-endpoints.ts';
import { serve } from '../../support/served-report.ts';
import {
  addRule,
  identityOf,
  listedToken,
  MemberRig,
  nameOf,
  peerOf,
  replicate,
} from '../features/membership/member-rig.ts';
import { fixture } from './fixture.ts';

/** Creates a network in which host1 and host2 are admins, and host3 and host4 share a token. */
async function network(t: TestContext) {
  const { control, host, weave } = await fixture(t);
  const rig = new MemberRig();
  const admin = rig.addAdmin(2);
  for (const worker of [3, 4]) rig.addWorker(worker, '11'.repeat(8));
  addRule(rig.members, 'web [db]');
  control.members.handle = (request) => rig.service.changeMembers(request);
  const run = (...words: string[]) => {
    control.reporter.base = serve(rig.report());
    return weave(words);
  };
  return { rig, admin, host, run };
}

/** Returns the lines of some output, without fingerprints, times and column padding. */
const linesOf = (text: string): string[] =>
  text
    .replace(/(\w{5}-){3}\w{5}/g, 'KEY')
    .replace(/\d{4}-\d\d-\d\d \d\d:\d\d/g, 'TIME')
    .replace(/ +/g, ' ')
    .trimEnd()
    .split('\n');

test('weave remove asks for confirmation, and lists the hosts that used the same token', async (t) => {
  const { rig, host, run } = await network(t);
  const withoutTerminal = await run('remove', 'host3');
  assert.equal(withoutTerminal.code, EXIT_CODES.failed);
  assert.match(withoutTerminal.stderr, /add --yes/);
  host.consent = false;
  assert.match((await run('remove', 'host3')).stderr, /nothing was changed$/m);
  assert.deepEqual(rig.acceptedHosts(), [1, 2, 3, 4]);
  host.consent = true;
  rig.owners.add(nameOf(3));
  const { stdout, stderr } = await run('remove', 'host3');
  assert.equal(host.questions.at(-1), 'Remove host3?');
  assert.match(stderr, /joined with the same token.*\n.*\n.* host4 /);
  assert.equal(stdout, 'Removed host3.\n256 addresses were reclaimed.\n');
  rig.online.delete(nameOf(3));
  host.consent = null;
  const again = await run('remove', 'host3');
  assert.deepEqual(again, { code: 0, stdout: 'Those hosts were already removed.\n', stderr: '' });
  assert.match((await run('remove', 'host9')).stderr, /no host host9 in this network/);
  rig.members.admit(identityOf(8), { isAdmin: false, tokenId: null, removeAfterSeconds: 60 });
  rig.members.expire([identityOf(8)]);
  assert.match((await run('remove', 'host9')).stderr, /no host host9 .*'weave join-token revoke/);
});

test('weave remove names the token that it revokes, and how to replace it', async (t) => {
  const { rig, admin, run } = await network(t);
  const [shared, foreign, single] = ['11'.repeat(8), '22'.repeat(8), '33'.repeat(8)];
  rig.addWorker(5, foreign, admin);
  rig.addWorker(6, single);
  rig.listTokens = () => [listedToken(shared), listedToken(single, { state: 'used-up' })];
  const kept = await run('remove', '--yes', '--keep-token', 'host3');
  assert.deepEqual([kept.stdout, rig.members.store.revokedTokens.size], ['Removed host3.\n', 0]);
  assert.match(kept.stderr, /^These hosts will be removed, but their token stays valid/);
  const refused = await run('remove', '--yes', '--keep-token', 'host2');
  assert.match(refused.stderr, /nothing was changed, .* omit --keep-token/);
  const { stdout, stderr } = await run('remove', '--yes', 'host4', 'host5', 'host6');
  assert.match(stderr, /join token 1{16} will be revoked.* add --keep-token/);
  assert.deepEqual(linesOf(stdout).slice(1), [
    `Revoked the join token ${shared}. To replace it, run 'weave join-token --ttl 30d --uses 5000'.`,
    `Revoked the join token ${foreign}. If you still need it, run 'weave join-token' with the limits that 'weave join-token list' shows on host2.`,
  ]);
  const rotated = await run('password', 'rotate', '--yes');
  assert.match(rotated.stdout, /^Revoked the join token 1{16}\. To replace it/m);
});

test('weave remove lists a host that used the same token before it joined with another', async (t) => {
  const { rig, run } = await network(t);
  rig.addWorker(4, '22'.repeat(8));
  const { stderr } = await run('remove', '--yes', 'host3');
  assert.match(stderr, /have at some time joined with the same token.*\n.*\n.* host4 /);
});

test('a repeated removal signs nothing, whatever its options', async (t) => {
  const { rig, run } = await network(t);
  rig.online.set(nameOf(6), 'old6');
  const remove = async (...words: string[]) =>
    JSON.parse((await run('remove', '--yes', '--output=json', ...words)).stdout).changed;
  assert.equal(await remove('host2', 'old6'), true);
  for (const host of [2, 6]) rig.online.delete(nameOf(host));
  rig.departed.add(nameOf(4));
  const before = rig.members.state();
  for (const options of [[], ['--force'], ['--since', '1h']])
    assert.equal(await remove('host2', peerOf(6), ...options), false);
  const refused = await run('remove', '--yes', 'host2', '--since', '2019-01-01');
  assert.match(refused.stderr, /already removed; to drop .* 'weave password rotate'/);
  assert.deepEqual(rig.members.state(), before);
  // A list that is partly done is completed, without a rotation.
  assert.equal(await remove('host2', 'host3'), true);
  assert.deepEqual([rig.acceptedHosts(), rig.members.caKey], [[1], before.caKey]);
});

test('two removals of an admin that were previewed together rotate the password once', async (t) => {
  const { rig, host, run } = await network(t);
  let caKey = '';
  host.confirm = async () => {
    await run('remove', '--yes', 'host2');
    rig.online.delete(nameOf(2));
    caKey = rig.members.caKey;
    return true;
  };
  assert.match((await run('remove', 'host2')).stdout, /already removed/);
  assert.equal(rig.members.caKey, caKey);
});

test('an admin that has revoked its own key does not count as removed', async (t) => {
  const { rig, admin, run } = await network(t);
  admin.needsRotationToRemove = () => false;
  admin.removeWorkers([nameOf(2)]);
  replicate(admin, rig.members);
  rig.online.delete(nameOf(2));
  assert.match((await run('remove', '--yes', peerOf(2))).stdout, /The new password is in/);
  assert.match((await run('remove', '--yes', peerOf(2))).stdout, /already removed/);
});

test('removing an admin lists everything that stays, even with --yes', async (t) => {
  const { rig, run } = await network(t);
  rig.wallMs += 1;
  rig.addAdmin(5);
  const { stdout, stderr } = await run('remove', '--yes', 'host2');
  assert.deepEqual(linesOf(stderr), [
    'These hosts will be removed, and cannot rejoin without a new token:',
    ' FIRST SEEN ADDED BY TYPE ENTRY',
    ` TIME host2 admin KEY host2 (${peerOf(2)})`,
    'host2 is an admin, so the password will change.',
    'The join tokens of all admins will be revoked.',
    'These entries will be kept (newest first):',
    ' FIRST SEEN ADDED BY TYPE ENTRY',
    ` TIME host5 admin KEY host5 (${peerOf(5)})`,
    ' TIME host1 rule web -> db',
    ` TIME host1 worker KEY host4 (${peerOf(4)})`,
    ` TIME host1 worker KEY host3 (${peerOf(3)})`,
    'host5 will become a worker.',
  ]);
  assert.deepEqual(linesOf(stdout), [
    'Removed host2.',
    'The new password is in /etc/weave/password. Save a copy in a safe place.',
    `host5 is now a worker. A former admin keeps the grant *, which covers every name and network; to withdraw it, run "weave grant --remove HOST '*'". To make a worker an admin again, run 'weave join-token --admin' on this host, then run the printed command on the worker.`,
    "The join tokens of all admins are revoked. If a script or launch template has one, replace it with a new token from 'weave join-token'.",
  ]);
});

test('without a password file, the new password is printed as text and as JSON', async (t) => {
  const { rig, run } = await network(t);
  rig.passwordFile = null;
  const { stdout } = await run('password', 'rotate', '--yes');
  assert.ok(stdout.includes(`save the new password now:\n    ${rig.members.password()}\n`));
  const json = await run('--output', 'json', 'password', 'rotate', '--yes');
  const { password, rotation } = JSON.parse(json.stdout) as MembersChangeResult;
  assert.equal(password, rig.members.password());
  assert.deepEqual(
    rotation?.kept.map(({ type }) => type),
    ['rule', 'host', 'host', 'grant', 'host'],
  );
});

test('reports what was added while the user was reading the preview', async (t) => {
  const { rig, admin, host, run } = await network(t);
  host.confirm = async () => {
    addRule(admin, 'any [db\u001b[2J]');
    replicate(admin, rig.members);
    return true;
  };
  const { stdout } = await run('remove', 'host2');
  assert.match(
    stdout,
    /added after the preview, and were dropped:\n.*\n.* any%20%5Bdb%1B%5B2J%5D\n/,
  );
  assert.deepEqual(rig.activeRules(), ['web [db]']);
});

test('names unreachable hosts, and warns about unreachable admins and missing confirmations', async (t) => {
  const { rig, run } = await network(t);
  rig.report();
  for (const host of [2, 3, 4]) rig.online.delete(nameOf(host));
  const { stdout, stderr } = await run('password', 'rotate', '--yes');
  for (const text of [stdout, stderr]) {
    assert.match(text, /^host4, host3, host2 are unreachable, and will learn of the change/m);
    assert.match(text, /^Warning: host2 is an unreachable admin\. .* would split the network/m);
  }
  assert.match(stdout, /^Warning: no other host has confirmed the change/m);
});

test('warns that a rotation drops unknown entries and disconnects Weave Net 2 hosts', async (t) => {
  const { rig, run } = await network(t);
  Object.defineProperty(rig.members, 'unknownEntryCount', { value: 2 });
  rig.online.set(nameOf(6), 'old6');
  const { stdout, stderr } = await run('password', 'rotate', '--yes');
  assert.match(stderr, /Warning: 2 entries that only a later version .* will be dropped/);
  assert.match(stderr, /Weave Net 2 hosts will be disconnected .*: old6\./);
  assert.match(stdout, /Restart these Weave Net 2 hosts with the new password: old6\./);
});

test('a host cannot hide behind the nickname, peer name or fingerprint of another host', async (t) => {
  const { rig, run } = await network(t);
  rig.online.set(nameOf(4), 'host3');
  const ambiguous = await run('remove', '--yes', 'host3');
  assert.match(ambiguous.stderr, /several hosts are named host3; .*:03 \(.*:04 \(/);
  const { stderr } = await run('remove', peerOf(4));
  assert.match(stderr, /host3 \(82:00:00:00:00:04\)\n.*\n.*\n.*host3 \(82:00:00:00:00:03\)\n/);
  const fingerprint = rig.report().members?.hosts[2]?.fingerprint ?? '';
  rig.online.set(nameOf(4), fingerprint);
  assert.match((await run('remove', '--yes', fingerprint)).stdout, /^Removed host3\./);
  rig.online.delete(nameOf(3));
  rig.online.set(nameOf(4), peerOf(3));
  assert.match((await run('remove', '--yes', peerOf(3))).stdout, /already removed/);
  rig.online.set(nameOf(4), 'h\u043est2", \u001b');
  assert.match(
    (await run('remove', '--yes', peerOf(4))).stdout,
    /^Removed "h\\u043est2\\u0022, \\u001b" \(82:00:00:00:00:04\)\./,
  );
});

test('--since accepts a time or a duration, and rejects anything else', async (t) => {
  const { rig, run } = await network(t);
  for (const since of ['yesterday', '2020-13-01', '2020-11-31', '2999-01-01']) {
    assert.equal(
      (await run('password', 'rotate', '--yes', '--since', since)).code,
      EXIT_CODES.failed,
    );
  }
  await run('password', 'rotate', '--yes', '--since', '2h');
  assert.deepEqual(rig.acceptedHosts(), [1, 2, 3, 4]);
  const { stderr } = await run('password', 'rotate', '--yes', '--since', '2020-01-01 01:30Z');
  assert.match(
    stderr,
    /will be dropped:\n.*\n.* web -> db\n.* host4 .*\nThese entries will be kept/,
  );
  assert.deepEqual([rig.acceptedHosts(), rig.activeRules()], [[1, 2, 3], []]);
});

test('on a worker, the commands name the admins, and --force explains its effect', async (t) => {
  const { rig, admin, run } = await network(t);
  replicate(rig.members, admin);
  rig.rotateOn(admin);
  const refused = await run('remove', '--yes', 'host3');
  assert.equal(refused.code, EXIT_CODES.failed);
  assert.match(refused.stderr, /host1 is a worker\. Run this command on an admin: host2\./);
  const { stdout, stderr } = await run('password', 'rotate', '--yes', '--force');
  assert.match(stderr, /will generate a new password and become the only admin/);
  assert.match(stdout, /For each one, run 'weave join-token' on this host/);
});

test("join-token --replace explains how to reuse a removed host's name", async (t) => {
  const { rig, run } = await network(t);
  await run('remove', '--yes', 'host3');
  rig.online.delete(nameOf(3));
  const { stderr } = await run('join-token', '--replace', 'host3');
  assert.match(stderr, /already been removed; to reuse its name, join without --replace/);
});
