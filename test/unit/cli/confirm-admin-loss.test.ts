/** Tests on which hosts `weave reset` asks first. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { CommandContext } from '../../../cli/command-interface.ts';
import { confirmAdminLoss } from '../../../cli/commands/confirm-admin-loss.ts';
import { fake } from '../../support/context.ts';
import { fixture } from './fixture.ts';

const WORKER = { peer: 'b', role: 'worker', hasLeft: false } as const;
const ADMIN = { peer: 'c', role: 'admin', hasLeft: false } as const;

for (const [situation, isAsked, given] of [
  ['the only admin', true, { others: [WORKER] }],
  ['an admin whose second admin has left', true, { others: [WORKER, { ...ADMIN, hasLeft: true }] }],
  ['a host that is alone', false, { others: [] }],
  ['an admin whose workers have left', false, { others: [{ ...WORKER, hasLeft: true }] }],
  ['one of several admins', false, { others: [WORKER, ADMIN] }],
  ['a worker', false, { others: [WORKER], role: 'worker' }],
  ['an admin next to Weave Net 2', false, { others: [WORKER], legacyPeers: [{}] }],
  ['a Kubernetes node', false, { others: [WORKER], kubernetes: 'true' }],
] as const) {
  test(`${situation} is ${isAsked ? '' : 'not '}asked`, async () => {
    const defaults = { role: 'admin', legacyPeers: [], kubernetes: 'false' };
    const { role, others, legacyPeers, kubernetes } = { ...defaults, ...given };
    const members = { role, hosts: [{ peer: 'a', role, hasLeft: false }, ...others], legacyPeers };
    const confirm = test.mock.fn(async () => true);
    const router = {
      report: async () => ({ localPeer: 'a', members }),
      call: async () => ({ options: { kubernetes } }),
    };
    const context = { router: router as never, host: { confirm }, printNote: () => {} };
    await confirmAdminLoss(true, fake<CommandContext>(context));
    assert.equal(confirm.mock.callCount(), isAsked ? 1 : 0);
  });
}

test('--yes is consent, and --force is not', async (t) => {
  const { host, weave } = await fixture(t, false);
  host.requested = { ...host.requested, isOnlyAdmin: true };
  assert.deepEqual([(await weave(['reset', '--force'])).code, host.cleanUps], [5, 0]);
  assert.deepEqual([(await weave(['reset', '--force', '--yes'])).code, host.cleanUps], [0, 1]);
});
