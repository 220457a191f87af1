/** Tests the events and health warnings that follow from changes of the trust store. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  findForkWarning,
  listMembershipWarnings,
  MembershipMonitor,
} from '../../../../features/membership/membership-monitor.ts';
import { afterDelay } from '../../../../lib/core/io/deadlines.ts';
import { formatProblem, type Problem } from '../../../../lib/core/problem.ts';
import { removeHosts } from '../../../support/members.ts';
import { problemLines } from '../../../support/problems.ts';
import { waitFor } from '../../../support/wait.ts';
import { connection } from '../../router/report/report-rig.ts';
import { addRule, identityOf, MemberRig, nameOf, peerOf, replicate } from './member-rig.ts';

const WORKER = { isAdmin: false, tokenId: null };

function pollEvents(monitor: MembershipMonitor): string[] {
  return monitor.takeEvents().map(({ host, text }) => `${host} ${text}`);
}

function pollWarnings(rig: MemberRig): string {
  rig.monitor.takeEvents();
  return problemLines(rig.env.health).join('\n');
}

test('each change to members, rules or routes emits an event that names the host that made it', () => {
  const rig = new MemberRig();
  const admin = rig.addAdmin(2);
  for (const host of [3, 4]) rig.addWorker(host, null, admin);
  assert.deepEqual(pollEvents(rig.monitor), [
    'host2 became an admin by using the password',
    'host3 was admitted as a worker by host2',
    'host4 was admitted as a worker by host2',
  ]);
  const route = `192.168.1.0/24 ${peerOf(4)} ${'0'.repeat(32)}`;
  rig.members.admit(identityOf(4), { isAdmin: true, tokenId: null });
  rig.members.setPolicies([{ type: 'route', text: route, isActive: true }]);
  admin.removeWorkers([nameOf(3)]);
  addRule(admin, 'web [db]');
  replicate(admin, rig.members);
  assert.deepEqual(pollEvents(rig.monitor), [
    'host3 was removed by host2',
    'host4 was made an admin by host1',
    'host2 added rule web -> db',
    'host1 approved route 192.168.1.0/24 via host4',
  ]);
  addRule(rig.members, 'any [db]');
  addRule(rig.members, 'any [db]', false);
  assert.deepEqual(pollEvents(rig.monitor), ['host1 removed rule any -> db']);
  assert.deepEqual(pollEvents(rig.monitor), []);
});

test('a password rotation emits events only for the password change and for the hosts and rules that it dropped', () => {
  const rig = new MemberRig();
  rig.addWorker(3);
  rig.addWorker(4);
  rig.members.removeWorkers([nameOf(4)]);
  addRule(rig.members, 'web [db]');
  const admin = rig.addAdmin(2);
  rig.addWorker(5);
  addRule(rig.members, 'web [mail]');
  pollEvents(rig.monitor);
  rig.rotateOn(admin);
  assert.deepEqual(pollEvents(rig.monitor), [
    'host2 changed the network password',
    'host5 lost its certificate when host2 changed the password',
    'host2 dropped rule web -> mail by changing the password',
  ]);
});

test('membership events are not emitted again after a router restart', () => {
  const rig = new MemberRig();
  rig.addWorker(2);
  addRule(rig.members, 'web [db]');
  const restarted = new MembershipMonitor(rig.context);
  addRule(rig.members, 'web [mail]');
  assert.deepEqual(pollEvents(restarted), ['host1 added rule web -> mail']);
});

test('a burst of new members produces rate-limited summary events instead of one event per host', () => {
  const rig = new MemberRig();
  rig.tickMs = 0;
  const admin = rig.addAdmin(2);
  pollEvents(rig.monitor);
  for (let host = 10; host < 40; host++) rig.addWorker(host, null, admin);
  assert.deepEqual(pollEvents(rig.monitor), ['host1 learned of 30 admissions by host2']);
  for (let host = 40; host < 60; host++) {
    rig.addWorker(host, null, admin);
    assert.deepEqual(pollEvents(rig.monitor), []);
  }
  rig.nowMs += 10_000;
  assert.deepEqual(pollEvents(rig.monitor), ['host1 learned of 20 admissions by host2']);
});

test('the monitor compares a while after a change of the membership, and only then', async () => {
  const rig = new MemberRig();
  rig.tickMs = 0;
  const batches: string[][] = [];
  const compare = () => void batches.push(pollEvents(rig.monitor));
  const follower = rig.env.scheduler.follow('events', afterDelay(rig.env.clock, 50, compare));
  const pass = async (count: number): Promise<void> => {
    await follower.settle();
    assert.equal(batches.length, count - 1);
    rig.nowMs += 50;
    await waitFor('a comparison', 5_000, () => batches.length === count);
    assert.ok(follower.isSettled);
  };
  await pass(1);
  addRule(rig.members, 'web [db]');
  await follower.settle();
  addRule(rig.members, 'app [db]');
  await pass(2);
  assert.deepEqual(batches, [[], ['host1 added rule web -> db', 'host1 added rule app -> db']]);
  await follower.stop();
});

test('the event for a newly joined host has its certified name before the host connects', () => {
  const rig = new MemberRig();
  rig.members.admit(identityOf(2), { ...WORKER, label: 'host2' });
  assert.deepEqual(pollEvents(rig.monitor), ['host2 was admitted as a worker by host1']);
});

test('a nickname that contains " by " or a control character does not garble an event', () => {
  const rig = new MemberRig();
  rig.addWorker(2);
  rig.online.set(nameOf(2), 'db by host9\n');
  pollEvents(rig.monitor);
  rig.online.delete(nameOf(2));
  rig.members.removeWorkers([nameOf(2)]);
  assert.deepEqual(pollEvents(rig.monitor), [
    `"db by host9\\u000a" (${peerOf(2)}) was removed by host1`,
  ]);
});

test('if a concurrent password rotation undoes a host removal, a warning is shown until the host is removed again', () => {
  const rig = new MemberRig();
  rig.addWorker(3);
  const admin = rig.addAdmin(2);
  rig.members.removeWorkers([nameOf(3)]);
  rig.rotateOn(admin);
  assert.match(
    pollWarnings(rig),
    /removal of host3, .* 'weave remove 82:00:00:00:00:03' on an admin$/,
  );
  removeHosts(admin, [nameOf(3)]);
  replicate(admin, rig.members);
  assert.equal(pollWarnings(rig), '');
});

test('if a removed worker knows the password, a warning is shown until the password is rotated', () => {
  const rig = new MemberRig();
  rig.addWorker(2);
  rig.members.removeWorkers([nameOf(2)]);
  assert.equal(pollWarnings(rig), '');
  rig.addAdmin(2);
  assert.match(pollWarnings(rig), /knows the network password .* 'weave password rotate'/);
  rig.members.prepareRotation().apply();
  assert.equal(pollWarnings(rig), '');
});

test('a host warns when it is removed from the network, but not when a password rotation demotes it', () => {
  const rig = new MemberRig();
  const admin = rig.addAdmin(2);
  rig.rotateOn(admin);
  assert.equal(pollWarnings(rig), '');
  admin.removeWorkers([nameOf(1)]);
  replicate(admin, rig.members);
  assert.match(
    pollWarnings(rig),
    /^this host was removed from the network; run 'weave join-token'/,
  );
});

test('a host warns if it has no certificate, its peer name is taken, or the network is close to the member limit', () => {
  const [key] = new MemberRig().members.list();
  const warn = (status: 'member' | 'uncertified' | 'shadowed', count: number): string =>
    listMembershipWarnings(
      { name: nameOf(1), isAdmin: false, status, isEphemeral: false, isPasswordExposed: false },
      { certifiedKeys: Array(count).fill(key), displayNameOf: String },
    )
      .map(formatProblem)
      .join();
  assert.match(
    warn('uncertified', 1),
    /^this host has no certificate .* 'weave join-token --replace [\da-f:]{17}'/,
  );
  assert.match(
    warn('shadowed', 1),
    /^this host's peer name is registered to a different host key; run/,
  );
  assert.equal(warn('member', 9_000), '');
  assert.match(warn('member', 9_001), /over 9000 members, and the limit is 10000.* --keep-token /);
});

test('if a peer trusts a different CA key, a warning explains how to merge the split network', () => {
  const failed = (code: string) => connection({ state: 'failed', lastError: { code, text: '' } });
  assert.equal(findForkWarning({ connections: [failed('peer-removed'), connection({})] }), null);
  assert.match(
    formatProblem(findForkWarning({ connections: [failed('other-ca')] }) as Problem),
    /in use at 198\.51\.100\.12, .* 'weave join-token --admin'/,
  );
});
