/** Tests the delays of exponential backoff. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { type BackoffPolicy, nextBackoffMs, withJitter } from '../../../../lib/core/backoff.ts';

function firstDelays(policy: BackoffPolicy): number[] {
  let delayMs = 0;
  return Array.from({ length: 5 }, () => {
    delayMs = nextBackoffMs(policy, delayMs);
    return delayMs;
  });
}

test('the delay grows by the factor until it reaches the maximum', () => {
  assert.deepEqual(firstDelays({ firstMs: 100, maxMs: 500 }), [100, 200, 400, 500, 500]);
  assert.deepEqual(firstDelays({ firstMs: 8, maxMs: 30, factor: 1.5 }), [8, 12, 18, 27, 30]);
});

test('jitter shortens a delay by at most half', () => {
  assert.deepEqual([withJitter(100, 0), withJitter(100, 1)], [50, 100]);
});
