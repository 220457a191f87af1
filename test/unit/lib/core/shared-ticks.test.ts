/** Tests periodic tasks that share a single timer. */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { PeriodicTask } from '../../../../lib/core/io/periodic-task.ts';

/** Returns a function that advances the timers and the clock. */
function useFakeTimers(t: TestContext): (ms: number) => void {
  t.mock.timers.enable({ apis: ['setInterval'] });
  t.after(() => PeriodicTask.stopAll());
  let nowMs = 0;
  t.mock.method(performance, 'now', () => nowMs);
  return (ms) => {
    for (const endMs = nowMs + ms; nowMs < endMs;) {
      nowMs += 100;
      t.mock.timers.tick(100);
    }
  };
}

test('a periodic task runs at its interval until it is stopped, and can be stopped from its own callback', (t) => {
  const advance = useFakeTimers(t);
  const runs = { often: 0, seldom: 0, twice: 0 };
  const often = new PeriodicTask(500, () => runs.often++);
  const seldom = new PeriodicTask(2000, () => runs.seldom++);
  const twice = new PeriodicTask(1000, () => {
    runs.twice++;
    if (runs.twice === 2) twice.stop();
  });
  advance(8000);
  assert.deepEqual(runs, { often: 16, seldom: 4, twice: 2 });
  often.stop();
  advance(2000);
  assert.deepEqual(runs, { often: 16, seldom: 5, twice: 2 });
  seldom.stop();
  advance(4000);
  assert.deepEqual(runs, { often: 16, seldom: 5, twice: 2 });
});

test('the shared timer restarts when a periodic task is added after all others have stopped', (t) => {
  const advance = useFakeTimers(t);
  let runs = 0;
  new PeriodicTask(500, () => {}).stop();
  const repetition = new PeriodicTask(500, () => runs++);
  advance(1000);
  assert.equal(runs, 2);
  repetition.stop();
});

test('tasks with intervals of whole seconds share a tick, whenever they start', (t) => {
  const advance = useFakeTimers(t);
  const runs: string[] = [];
  new PeriodicTask(1000, () => runs.push('first'));
  advance(500);
  new PeriodicTask(1000, () => runs.push('second'));
  advance(500);
  assert.deepEqual(runs.splice(0), ['first', 'second']);
  advance(500);
  assert.deepEqual(runs, []);
});

test('the timer sleeps until the next task is due, and a new task shortens its sleep', (t) => {
  const advance = useFakeTimers(t);
  const { mock: wakes } = t.mock.method(PeriodicTask, 'onWake');
  const runs: string[] = [];
  new PeriodicTask(10_000, () => runs.push(`slow ${performance.now()}`));
  advance(3000);
  const once = new PeriodicTask(1000, () => {
    runs.push(`once ${performance.now()}`);
    once.stop();
  });
  advance(17_000);
  assert.deepEqual(runs, ['once 4000', 'slow 10000', 'slow 20000']);
  // A stopped task leaves one wake-up behind.
  assert.equal(wakes.callCount(), 4);
});
