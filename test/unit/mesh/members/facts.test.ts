/** Tests that a change of the membership disturbs its readers, and no others. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { trackReaders } from '../../../support/fact-readers.ts';
import { hostKeyOf } from '../../../support/members.ts';
import { createAdmin, shareRecords } from '../../../support/policy-authority.ts';

const WORKER = 3 as PeerName;
const HOST_READERS = ['grants', 'names', 'members', 'key', 'removal'];

function setup() {
  const [admin, members] = [createAdmin(1), createAdmin(2)];
  shareRecords(admin, members);
  const disturbedBy = trackReaders({
    rules: () => members.policies('rule'),
    routes: () => members.policies('route'),
    grants: () => members.grants,
    names: () => members.hostNames,
    members: () => members.list(),
    key: () => members.keyOf(WORKER),
    removal: () => members.isRevoked(WORKER),
    caKey: () => members.caKey,
    role: () => members.isAdmin,
  });
  const afterGossip = (change: () => unknown): string[] =>
    disturbedBy(() => {
      change();
      shareRecords(admin, members);
    });
  return { admin, afterGossip };
}

test('a policy entry disturbs only the readers of its type', () => {
  const { admin, afterGossip } = setup();
  for (const type of ['rule', 'route', 'grant'] as const) {
    const sign = () => admin.setPolicies([{ type, text: 'web token:00', isActive: true }]);
    assert.deepEqual(afterGossip(sign), [`${type}s`]);
  }
});

test('records that are already known disturb no reader', () => {
  assert.deepEqual(
    setup().afterGossip(() => {}),
    [],
  );
});

test('a join, a new name and a removal disturb the readers of hosts, and not those of rules', () => {
  const { admin, afterGossip } = setup();
  const host = { name: WORKER, publicKey: hostKeyOf(WORKER).publicKey };
  for (const change of [
    () => admin.admit(host, { isAdmin: false, tokenId: null }),
    () => admin.rename(WORKER, 'web'),
    () => admin.removeWorkers([WORKER]),
  ]) {
    assert.deepEqual(afterGossip(change), HOST_READERS);
  }
});

test('a rotation disturbs every reader', () => {
  const { admin, afterGossip } = setup();
  assert.deepEqual(
    afterGossip(() => admin.prepareRotation().apply()),
    ['rules', 'routes', ...HOST_READERS, 'caKey', 'role'],
  );
});
