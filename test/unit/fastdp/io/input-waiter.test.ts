/** Tests when the data plane thread busy-polls, pauses or sleeps, using a fake clock. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  BUSY_POLL_BURST_MS,
  BUSY_POLL_CPU_SHARE,
  InputWaiter,
  type InputWaiterOptions,
} from '../../../../fastdp/io/input-waiter.ts';

const POLL_MS = 0.002;
const RUN_MS = 1000;
type Counter = 'framesCaptured' | 'framesInjected' | 'framesRelayed';
/** A frame's direction, and the time since the previous frame. */
type Arrival = readonly [Counter, gapMs: number];

/** Repeats a pattern of frames for RUN_MS, and reports how the thread waited for them. */
function run(pattern: readonly Arrival[], options: Partial<InputWaiterOptions> = {}) {
  const counters = { framesCaptured: 0, framesInjected: 0, framesRelayed: 0 };
  const result = { frames: 0, sleeps: 0, pauses: 0, yields: 0, pollingMs: 0, maxDelayMs: 0 };
  const next = (): Arrival => pattern[result.frames % pattern.length] as Arrival;
  let nowMs = 0;
  let nextAtMs = next()[1];
  const waiter = new InputWaiter(
    { busyPolls: true, batchesStreams: true, ...options },
    {
      counters,
      poll: (timeoutMs) => {
        if (timeoutMs === 0) {
          nowMs += POLL_MS;
          result.pollingMs += POLL_MS;
        } else if (nextAtMs > nowMs) {
          nowMs = nextAtMs;
          result.sleeps++;
        }
        return nextAtMs <= nowMs ? 1 : 0;
      },
      yield: () => void result.yields++,
      sleepMicroseconds: (microseconds) => {
        nowMs += microseconds / 1000;
        result.pauses++;
      },
      preciseMs: () => nowMs,
    },
  );
  while (nowMs < RUN_MS) {
    waiter.wait(500);
    for (; nextAtMs <= nowMs; nextAtMs += next()[1]) {
      result.maxDelayMs = Math.max(result.maxDelayMs, nowMs - nextAtMs);
      counters[next()[0]]++;
      result.frames++;
    }
  }
  return result;
}

const exchange = (replyMs: number, thinkMs: number): Arrival[] => [
  ['framesCaptured', thinkMs],
  ['framesInjected', replyMs],
];

test('the thread busy-polls for a prompt reply, but not for a request that comes much later', () => {
  const { frames, sleeps, pollingMs } = run(exchange(0.1, 0.9));
  assert.ok(sleeps <= frames / 2 + 10, `${sleeps} sleeps for ${frames} frames`);
  assert.ok(pollingMs < 0.11 * RUN_MS, `${pollingMs} ms`);
});

test('busy polling stays within its CPU budget', () => {
  const { pollingMs } = run(exchange(0.1, 0.1));
  const budgetMs = BUSY_POLL_CPU_SHARE * RUN_MS + BUSY_POLL_BURST_MS;
  assert.ok(pollingMs > 0.9 * budgetMs && pollingMs < 1.03 * budgetMs, `${pollingMs} ms`);
});

test('the thread does not busy-poll for slow replies, and rarely for slightly late ones', () => {
  assert.equal(run(exchange(1, 1)).pollingMs, 0);
  assert.ok(run(exchange(0.3, 0.7)).pollingMs < 0.06 * RUN_MS);
});

test('a rapid one-way stream is handled in batches, without busy polling', () => {
  for (const counter of ['framesCaptured', 'framesInjected'] as const) {
    const { frames, sleeps, pauses, pollingMs, maxDelayMs } = run([[counter, 0.05]]);
    assert.ok(sleeps + pauses < frames / 4, `${sleeps + pauses} wake-ups for ${frames} frames`);
    assert.ok(pollingMs === 0 && maxDelayMs <= 0.26);
  }
});

test('neither a slow stream nor the simultaneous requests of 50 clients are delayed', () => {
  const convoy = (counter: Counter): Arrival[] => new Array(50).fill([counter, 0.02]);
  assert.equal(run([['framesCaptured', 1]]).pauses, 0);
  assert.equal(run([...convoy('framesCaptured'), ...convoy('framesInjected')]).pauses, 0);
});

test('the thread yields before it sleeps only if frames arrive rapidly', () => {
  const convoy = (counter: Counter): Arrival[] => new Array(10).fill([counter, 0.02]);
  const { frames, yields } = run([...convoy('framesCaptured'), ...convoy('framesInjected')]);
  assert.ok(yields > 0.9 * frames);
  assert.equal(run(exchange(1, 1)).yields, 0);
});

test('relayed frames interrupt a stream, because they may be requests and replies', () => {
  const stream: Arrival[] = new Array(20).fill(['framesCaptured', 0.05]);
  assert.equal(run([...stream, ['framesRelayed', 0.05]]).pauses, 0);
});

test('busy polling and stream batching can be disabled', () => {
  assert.equal(run(exchange(0.1, 0.1), { busyPolls: false }).pollingMs, 0);
  assert.equal(run([['framesCaptured', 0.05]], { batchesStreams: false }).pauses, 0);
});
