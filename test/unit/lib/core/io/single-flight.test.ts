/**
 * Tests singleFlight, which shares one run among concurrent callers without returning stale
 * results.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { singleFlight } from '../../../../../lib/core/io/waiting.ts';

test('concurrent singleFlight calls wait for the current run to finish and then share a single new run', async () => {
  let count = 0;
  let state = 'old';
  const ask = singleFlight(async () => {
    count += 1;
    const seen = state;
    await new Promise(setImmediate);
    return seen;
  });
  const first = ask();
  await Promise.resolve();
  await Promise.resolve();
  state = 'new';
  const later = Array.from({ length: 100 }, ask);
  assert.deepEqual([await first, ...new Set(await Promise.all(later))], ['old', 'new']);
  assert.equal(count, 2);
});
