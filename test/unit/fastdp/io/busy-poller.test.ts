/** Tests when the data plane thread busy-polls and when it sleeps, using a fake clock. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { BUSY_POLL_MS, BusyPoller } from '../../../../fastdp/io/busy-poller.js';

/**
 * A fake poll(2) whose next event arrives at a preset time. Each non-blocking poll takes 1% of the
 * busy-poll window.
 */
class FakePoll {
  nowMs = 100;
  sleeps = 0;
  polls = 0;
  yields = 0;
  nextAtMs = Number.POSITIVE_INFINITY;
  readonly wait = new BusyPoller({
    poll: (timeoutMs) => this.#poll(timeoutMs),
    yield: () => {
      this.yields++;
    },
    preciseMs: () => this.nowMs,
  });

  #poll(timeoutMs: number): number {
    if (timeoutMs === 0) this.polls++;
    else this.sleeps++;
    const untilMs = this.nowMs + (timeoutMs === 0 ? BUSY_POLL_MS / 100 : timeoutMs);
    if (this.nextAtMs > untilMs) {
      this.nowMs = untilMs;
      return 0;
    }
    this.nowMs = Math.max(this.nowMs, this.nextAtMs);
    return 1;
  }

  /** Waits for an event that arrives after `ms` milliseconds. */
  await(ms: number, hasTraffic = true): void {
    this.nextAtMs = this.nowMs + ms;
    this.wait.wait(500, hasTraffic);
  }
}

test('the event loop does not busy-poll when events arrive less often than the busy-poll window', () => {
  const poll = new FakePoll();
  for (let i = 0; i < 10; i++) poll.await(BUSY_POLL_MS * 1.5);
  poll.await(1000);
  assert.deepEqual([poll.sleeps, poll.polls, poll.yields], [11, 0, 0]);
});

test('replies to latency probes do not trigger busy-polling', () => {
  const poll = new FakePoll();
  for (let i = 0; i < 10; i++) {
    poll.await(400, false);
    poll.await(BUSY_POLL_MS / 2, false);
  }
  assert.deepEqual([poll.sleeps, poll.polls], [20, 0]);
});

test('the event loop starts busy-polling when an event arrives after only a short sleep', () => {
  const poll = new FakePoll();
  poll.await(BUSY_POLL_MS / 2);
  assert.equal(poll.sleeps, 1);
  for (let i = 0; i < 10; i++) poll.await(BUSY_POLL_MS / 2);
  assert.equal(poll.sleeps, 1);
  assert.equal(poll.wait.hits, 10);
  assert.ok(poll.yields >= 10 * 40, `${poll.yields} yields`);
});

test('the event loop polls only once if an event is ready immediately', () => {
  const poll = new FakePoll();
  poll.await(0);
  poll.await(0);
  assert.deepEqual([poll.sleeps, poll.polls, poll.yields], [1, 1, 0]);
});

test('the event loop stops busy-polling after three consecutive attempts find no event', () => {
  const poll = new FakePoll();
  poll.await(0);
  poll.polls = 0;
  for (let i = 0; i < 3; i++) poll.await(50);
  assert.equal(poll.sleeps, 4);
  const { polls } = poll;
  assert.ok(polls >= 3 * 90);
  for (let i = 0; i < 5; i++) poll.await(50);
  assert.deepEqual([poll.sleeps, poll.polls], [9, polls]);
});

test('a busy-poll that finds an event resets the count of unsuccessful attempts', () => {
  const poll = new FakePoll();
  poll.await(0);
  for (let i = 0; i < 5; i++) {
    poll.await(50);
    poll.await(50);
    poll.await(BUSY_POLL_MS / 2);
  }
  assert.equal(poll.wait.hits, 5);
});
