/** Tests CoDel's control law against RFC 8289, with one frame per millisecond. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { CODEL_TARGET_MS, Codel } from '../../../../fastdp/queue/codel.ts';

/** Returns the times in the range at which CoDel signals. */
function signalTimes(codel: Codel, fromMs: number, toMs: number, waitedMs: number): number[] {
  const times = Array.from({ length: toMs - fromMs }, (_, i) => fromMs + i);
  return times.filter((nowMs) => codel.shouldSignal(waitedMs, nowMs));
}

test('a delay below the target, and a burst shorter than the interval, cause no signal', () => {
  const codel = new Codel();
  assert.deepEqual(signalTimes(codel, 0, 1000, CODEL_TARGET_MS - 1), []);
  for (let atMs = 1000; atMs < 2000; atMs += 100) {
    assert.deepEqual(signalTimes(codel, atMs, atMs + 99, 500), []);
    assert.equal(codel.shouldSignal(0, atMs + 99), false);
  }
});

test('a standing queue is signalled at intervals of 100 ms divided by the root of the count', () => {
  assert.deepEqual(signalTimes(new Codel(), 0, 400, CODEL_TARGET_MS), [100, 200, 271, 329, 379]);
});

test('congestion that returns soon resumes at the previous rate, and later starts over', () => {
  const gapAfterPause = (pauseMs: number): number => {
    const codel = new Codel();
    signalTimes(codel, 0, 400, 50);
    signalTimes(codel, 400, 400 + pauseMs, 0);
    const [first = 0, second = 0] = signalTimes(codel, 400 + pauseMs, 700 + pauseMs, 50);
    return second - first;
  };
  assert.deepEqual([gapAfterPause(100), gapAfterPause(2000)], [50, 100]);
});
