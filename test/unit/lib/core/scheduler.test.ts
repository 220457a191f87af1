/** Tests the periodic checks that do not always run. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { OwnedFact } from '../../../../lib/core/facts.ts';
import { noteChange, runAndCommit } from '../../../../lib/core/io/commit-barrier.ts';
import { testEnv } from '../../../support/env.ts';
import { waitFor } from '../../../support/wait.ts';

test('a task that is needed again waits for its call from before the pause', async (t) => {
  t.mock.timers.enable({ apis: ['setInterval'] });
  const { scheduler } = testEnv();
  t.after(() => scheduler.stop());
  const isNeeded = new OwnedFact(true);
  const call = Promise.withResolvers<void>();
  const run = t.mock.fn(() => call.promise);
  scheduler.everyWhile(() => isNeeded.value, 500, 'probe', run);
  const countCalls = async (value: boolean): Promise<number> => {
    isNeeded.value = value;
    scheduler.catchUp();
    await nextTurn();
    t.mock.timers.tick(500);
    return run.mock.callCount();
  };
  for (const value of [true, false, true]) assert.equal(await countCalls(value), 1);
  call.resolve();
  assert.deepEqual([await countCalls(true), await countCalls(false)], [2, 2]);
});

test('a request that starts a task does not wait for what the tasks change', async (t) => {
  const { scheduler } = testEnv();
  t.after(() => scheduler.stop());
  const file = { medium: 'disk', commit: () => Promise.reject(new Error('disk full')) } as const;
  const run = t.mock.fn(() => noteChange(file));
  await runAndCommit('slow', () => {
    scheduler.every(500, 'probe', run);
    return waitFor('the task', 5000, () => run.mock.callCount() > 0);
  });
});
