/** Checks the sliding replay window against a simple reference model. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { REPLAY_WINDOW_SIZE, ReplayWindow } from '../../../../fastdp/keys/replay-window.ts';
import { fc } from '../../../support/fast-check.ts';

function offer(window: ReplayWindow, number: number): boolean {
  if (!window.isFresh(number)) return false;
  window.markSeen(number);
  return true;
}

test('the replay window covers at least 65,536 datagrams', () => {
  assert.ok(REPLAY_WINDOW_SIZE >= 65_536);
  const window = new ReplayWindow();
  assert.ok(offer(window, REPLAY_WINDOW_SIZE));
  assert.ok(!offer(window, 0), 'just outside the window');
  assert.ok(offer(window, 1), 'just inside the window');
  assert.ok(!offer(window, 1));
});

test('checking a counter with isFresh() does not record it in the replay window', () => {
  const window = new ReplayWindow();
  assert.ok(window.isFresh(5));
  assert.ok(offer(window, 5));
  assert.ok(window.isFresh(6) && window.isFresh(4) && !window.isFresh(5));
});

test('the replay window handles counters up to 2^32 - 1', () => {
  const window = new ReplayWindow();
  for (const number of [2 ** 31 - 1, 2 ** 31, 2 ** 32 - 1, 2 ** 32 - 2]) {
    assert.ok(offer(window, number), `${number}`);
    assert.ok(!offer(window, number), `${number} again`);
  }
  assert.ok(!offer(window, 2 ** 31));
});

test('the replay window matches a reference model for any order of counters', async () => {
  const moves = fc.array(
    fc.oneof(
      fc.integer({ min: -40, max: 40 }),
      fc.integer({ min: -REPLAY_WINDOW_SIZE - 40, max: REPLAY_WINDOW_SIZE + 40 }),
      fc.constantFrom(-REPLAY_WINDOW_SIZE, 1 - REPLAY_WINDOW_SIZE, REPLAY_WINDOW_SIZE, 31, 32, 33),
      fc.integer({ min: 0, max: 1 << 26 }),
    ),
    { maxLength: 100 },
  );
  await fc.assert(
    fc.property(fc.integer({ min: 0, max: 2 ** 31 }), moves, (start, steps) => {
      const window = new ReplayWindow();
      const seen = new Set<number>();
      let highest = -1;
      let number = start;
      for (const step of steps) {
        number = Math.max(0, Math.min(2 ** 32 - 1, number + step));
        const expected = highest - number < REPLAY_WINDOW_SIZE && !seen.has(number);
        assert.equal(offer(window, number), expected, `${number} after ${highest}`);
        if (!expected) continue;
        seen.add(number);
        highest = Math.max(highest, number);
      }
    }),
    { numRuns: 300 },
  );
});
