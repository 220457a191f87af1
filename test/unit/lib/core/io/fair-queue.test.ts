/** Tests that the fair queue shares the thread by cost. Only simulated work advances the clock. */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { FairQueue } from '../../../../../lib/core/io/fair-queue.ts';

function createRig(t: TestContext) {
  const queue = new FairQueue();
  const clock = { nowMs: 0 };
  t.mock.method(performance, 'now', () => clock.nowMs);
  /** Resolves to the time at which the request was served, or to null if it was refused. */
  const request = async (source: string, costMs: number): Promise<number | null> => {
    if (!(await queue.waitForTurn(source))) return null;
    const servedAtMs = clock.nowMs;
    // Work that follows further promises is charged too.
    for (let step = 0; step < 10; step++) await Promise.resolve();
    clock.nowMs += costMs;
    return servedAtMs;
  };
  const requests = (count: number, source: string, costMs: number) =>
    Promise.all(Array.from({ length: count }, () => request(source, costMs)));
  return { clock, request, requests };
}

test('two busy sources get the same time, however much their requests cost', async (t) => {
  const { requests } = createRig(t);
  const [, cheap] = await Promise.all([requests(50, 'costly', 4), requests(400, 'cheap', 0.05)]);
  // The cheap requests need 20 ms in total.
  const lastMs = cheap.at(-1) as number;
  assert.ok(lastMs > 35 && lastMs < 45, `the last one was served after ${lastMs} ms`);
});

test('the event loop keeps turning while requests are waiting', async (t) => {
  const { clock, requests } = createRig(t);
  const ticks: number[] = [0];
  const timer = setInterval(() => ticks.push(clock.nowMs), 1);
  await requests(100, 'a', 1);
  clearInterval(timer);
  const gaps = [...ticks, clock.nowMs].map((atMs, index) => atMs - (ticks[index - 1] ?? 0));
  assert.ok(Math.max(...gaps) <= 10, `${gaps}`);
});

test('a source does not pay for a stall of the whole process', async (t) => {
  const { request, requests } = createRig(t);
  const [, next] = await Promise.all([
    request('stalled', 60_000),
    request('stalled', 0),
    requests(200, 'other', 1),
  ]);
  assert.ok((next as number) < 60_100, `${next}`);
});

test('the backlog is limited, and only the sources with the most requests lose any', async (t) => {
  const { requests } = createRig(t);
  const counts = [50, 5000, 5000, 50];
  const results = await Promise.all(counts.map((count, index) => requests(count, `${index}`, 0)));
  const served = results.map((all) => all.filter((atMs) => atMs !== null).length);
  assert.deepEqual(served, [50, 974, 974, 50]);
});

test('the event loop keeps turning while the pause of one queue ends in the slice of another', async () => {
  let served = 0;
  const request = async (queue: FairQueue): Promise<void> => {
    await queue.waitForTurn('a');
    // Timers follow the real clock, so this work must take real time.
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 8);
    served++;
  };
  for (const queue of [new FairQueue(), new FairQueue()]) {
    for (let count = 0; count < 10; count++) void request(queue);
  }
  for (let before = 0; served < 20; before = served) {
    await setImmediate();
    assert.ok(served - before <= 4, `${served - before} requests were served in one turn`);
  }
});
