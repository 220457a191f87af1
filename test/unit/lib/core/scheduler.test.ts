/** Tests the periodic checks that do not always run. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { OwnedFact } from '../../../../lib/core/facts.ts';
import { testEnv } from '../../../support/env.ts';

test('a host check runs after changes, while it fails or is needed, and once a minute', async (t) => {
  t.mock.timers.enable({ apis: ['setInterval'] });
  const { scheduler } = testEnv();
  t.after(() => scheduler.stop());
  const state = { changes: 0, isNeeded: false, fails: false, runs: 0 };
  scheduler.watchHost(() => state.changes);
  const run = (): void => {
    state.runs++;
    if (state.fails) throw new Error('refused');
  };
  scheduler.afterHostChanges(5000, 'check', run, () => state.isNeeded);
  const countRuns = async (seconds: number, change: Partial<typeof state> = {}) => {
    Object.assign(state, change, { runs: 0 });
    for (let tick = 0; tick < 2 * seconds; tick++) {
      t.mock.timers.tick(500);
      await nextTurn();
    }
    return state.runs;
  };
  assert.equal(await countRuns(15), 3);
  assert.equal(await countRuns(120), 2);
  assert.equal(await countRuns(5, { changes: 1 }), 1);
  assert.equal(await countRuns(30), 2);
  assert.equal(await countRuns(10, { isNeeded: true, fails: true }), 2);
  assert.equal(await countRuns(20, { isNeeded: false }), 4);
  assert.equal(await countRuns(20, { fails: false }), 1);
});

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
