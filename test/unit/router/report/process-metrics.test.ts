/** Tests the event loop delay metric. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { PeriodicTask, TICK_MS } from '../../../../lib/core/io/periodic-task.ts';
import { startEventLoopDelayGauge } from '../../../../router/report/metrics.ts';

test('the event loop delay is the lateness of the shared timer since the last scrape', async (t) => {
  t.mock.timers.enable({ apis: ['setInterval'] });
  let nowMs = 0;
  t.mock.method(performance, 'now', () => nowMs);
  const task = new PeriodicTask(TICK_MS, () => {});
  t.after(() => task.stop());
  const gauge = startEventLoopDelayGauge();
  const scrape = async () => (await gauge.get()).values.map(({ value }) => value.toFixed(2));
  for (const lateMs of [0, 0, 2_000, -1, 0]) {
    nowMs += TICK_MS + lateMs;
    t.mock.timers.tick(TICK_MS);
  }
  assert.deepEqual(await scrape(), ['0.00', '2.00', '2.00']);
  assert.deepEqual(await scrape(), ['0.00', '0.00', '0.00']);
});
