/** Tests waiting for a file descriptor in the event loop. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { watchClockSteps } from '../../../../lib/sys/clock-steps.ts';
import { EventFd } from '../../../../lib/sys/eventfd.ts';
import { watchReadable } from '../../../../lib/sys/watch-readable.ts';

const PAUSE_MS = 500;

async function runEventLoop(): Promise<void> {
  for (let turn = 0; turn < 5; turn++) await nextTurn();
}

test('input is reported immediately, and further input only after the pause', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const event = EventFd.create();
  let calls = 0;
  const stop = watchReadable(event.fd, PAUSE_MS, () => {
    event.clear();
    calls += 1;
  });
  const countAfter = async (step: () => void): Promise<number> => {
    step();
    await runEventLoop();
    return calls;
  };
  const signal = (): void => event.signal();
  const endPause = (): void => t.mock.timers.tick(PAUSE_MS);
  assert.equal(await countAfter(() => {}), 0);
  assert.equal(await countAfter(signal), 1);
  assert.equal(await countAfter(signal), 1);
  assert.equal(await countAfter(endPause), 2);
  assert.equal(await countAfter(endPause), 2, 'there is no new input');
  assert.equal(await countAfter(signal), 3);
  stop();
  signal();
  assert.equal(await countAfter(endPause), 3, 'the watch has ended');
  event.close();
});

test('a clock that runs normally is not reported as stepped', async () => {
  let steps = 0;
  const stop = watchClockSteps(PAUSE_MS, () => steps++);
  await runEventLoop();
  stop();
  assert.equal(steps, 0);
});
