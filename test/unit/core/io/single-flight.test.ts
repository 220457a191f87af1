/** Work that must be as new as the question is done once for many who ask together. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { singleFlight } from '../../../../core/io/single-flight.js';

test('who asks during the work gets what is newer than the question, with all others', async () => {
  let [count, state] = [0, 'old'];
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
