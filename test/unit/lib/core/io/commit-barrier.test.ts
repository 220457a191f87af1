/** Tests what a request waits for at the commit barrier, and what it reports. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import {
  type Committable,
  deferFirewallError,
  noteChange,
  runAndCommit,
} from '../../../../../lib/core/io/commit-barrier.ts';

function createTarget(medium: Committable['medium'], error: string | null = null) {
  const target = {
    medium,
    error,
    commits: 0,
    async commit(): Promise<void> {
      await nextTurn();
      target.commits += 1;
      if (target.error !== null) throw new Error(target.error);
    },
  };
  return target;
}

test('a request waits for its own changes, and not for those of a concurrent one', async () => {
  const [working, broken] = [createTarget('disk'), createTarget('firewall', 'rejected')];
  const change = (target: Committable) => () => nextTurn().then(() => noteChange(target));
  const own = runAndCommit('own', change(working));
  const other = assert.rejects(runAndCommit('other', change(broken)), /rejected/);
  noteChange(broken);
  await own;
  assert.equal(working.commits, 1);
  await other;
});

test('the error says what is in force, and whether a restart would undo it', async () => {
  for (const [nftError, diskError, message] of [
    ['ENOMEM', null, /still has its previous rules \(ENOMEM\); a restart would not undo it/],
    [null, 'ENOSPC', /is in effect; .* a restart would undo it \(ENOSPC\).* free some disk/],
    ['ENOMEM', 'ENOSPC', /previous rules \(ENOMEM\); .* a restart would undo it \(ENOSPC\)/],
  ] as const) {
    const targets = [createTarget('firewall', nftError), createTarget('disk', diskError)];
    const request = runAndCommit(`${message}`, () => targets.map(noteChange));
    await assert.rejects(request, { code: 'change-incomplete', message });
  }
});

test('a repeated request fails until the first attempt is complete', async () => {
  const file = createTarget('disk', 'ENOSPC');
  await assert.rejects(runAndCommit('repeated', () => noteChange(file)));
  await assert.rejects(runAndCommit('repeated', () => {}));
  await runAndCommit('unrelated', () => {});
  file.error = null;
  await runAndCommit('repeated', () => {});
  assert.equal(file.commits, 3);
});

test('a deferred firewall error fails the request after its other steps', async () => {
  const file = createTarget('disk');
  const request = runAndCommit('deferred', () => {
    deferFirewallError(new Error('ENOMEM'));
    noteChange(file);
  });
  await assert.rejects(request, /previous rules \(ENOMEM\)/);
  assert.equal(file.commits, 1);
  assert.throws(() => deferFirewallError(new Error('outside a request')), /outside/);
});
