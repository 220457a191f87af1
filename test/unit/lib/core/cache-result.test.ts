/** Tests caching the result of an asynchronous function for a limited time. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { cacheResult } from '../../../../lib/core/promises.ts';

test('a cached result is shared by all callers until it expires', async () => {
  let nowMs = 0;
  const ends: ((isGood: boolean) => void)[] = [];
  const work = (): Promise<number> =>
    new Promise((resolve, reject) => {
      const number = ends.length;
      ends.push((isGood) => (isGood ? resolve(number) : reject(new Error('no'))));
    });
  const ask = cacheResult(work, 1000, { nowMs: () => nowMs, wallMs: () => 0 });
  const first = [ask(), ask()];
  nowMs = 5000;
  first.push(ask());
  assert.equal(ends.length, 1, 'the first call is still in progress');
  ends[0]?.(true);
  assert.deepEqual(await Promise.all(first), [0, 0, 0]);
  nowMs = 5999;
  assert.equal(await ask(), 0);
  nowMs = 6000;
  const failed = ask();
  ends[1]?.(false);
  await assert.rejects(failed, /no/);
  const next = ask();
  ends[2]?.(true);
  assert.equal(await next, 2);
});
