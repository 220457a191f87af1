/** Tests periodic tasks that share a single timer. */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { PeriodicTask } from '../../../../lib/core/io/periodic-task.ts';

function useFakeTimers({ mock }: TestContext): void {
  mock.timers.enable({ apis: ['setInterval'] });
}

test('a periodic task runs at its interval until it is stopped, and can be stopped from its own callback', (t) => {
  useFakeTimers(t);
  const runs = { often: 0, seldom: 0, twice: 0 };
  const often = new PeriodicTask(500, () => runs.often++);
  const seldom = new PeriodicTask(2000, () => runs.seldom++);
  const twice = new PeriodicTask(1000, () => {
    runs.twice++;
    if (runs.twice === 2) twice.stop();
  });
  t.mock.timers.tick(8000);
  assert.deepEqual(runs, { often: 16, seldom: 4, twice: 2 });
  often.stop();
  t.mock.timers.tick(2000);
  assert.deepEqual(runs, { often: 16, seldom: 5, twice: 2 });
  seldom.stop();
  t.mock.timers.tick(4000);
  assert.deepEqual(runs, { often: 16, seldom: 5, twice: 2 });
});

test('the shared timer restarts when a periodic task is added after all others have stopped', (t) => {
  useFakeTimers(t);
  let runs = 0;
  new PeriodicTask(500, () => {}).stop();
  const repetition = new PeriodicTask(500, () => runs++);
  t.mock.timers.tick(1000);
  assert.equal(runs, 2);
  repetition.stop();
});

test('tasks with intervals of whole seconds share a tick, whenever they start', (t) => {
  useFakeTimers(t);
  t.after(() => PeriodicTask.stopAll());
  const runs: string[] = [];
  new PeriodicTask(1000, () => runs.push('first'));
  t.mock.timers.tick(500);
  new PeriodicTask(1000, () => runs.push('second'));
  t.mock.timers.tick(500);
  assert.deepEqual(runs.splice(0), ['first', 'second']);
  t.mock.timers.tick(500);
  assert.deepEqual(runs, []);
});
