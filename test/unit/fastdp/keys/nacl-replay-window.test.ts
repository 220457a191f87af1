/** Checks the NaCl replay window against Weave Net 2 test vectors and a simple reference model. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { NaclReplayWindow } from '../../../../fastdp/keys/nacl-replay-window.ts';
import { fc } from '../../../support/fast-check.ts';
import { sleeveVectors } from '../bytes.ts';

function offer(window: NaclReplayWindow, sequence: bigint): boolean {
  return window.accept(Number(sequence >> 32n), Number(sequence & 0xffff_ffffn));
}

test('the NaCl replay window accepts the same packets as Weave Net 2', () => {
  for (const { name, packets } of sleeveVectors.replay_window.runs) {
    const window = new NaclReplayWindow();
    for (const { sequence, accepted } of packets) {
      assert.equal(offer(window, BigInt(sequence)), accepted, `${name}: ${sequence}`);
    }
  }
});

test('the NaCl replay window matches a reference model for any order of sequence numbers', async () => {
  const steps = fc.array(
    fc.oneof(
      fc.bigInt({ min: -3n, max: 3n }),
      fc.bigInt({ min: -(1n << 21n), max: 1n << 21n }),
      fc.bigInt({ min: 0n, max: 1n << 40n }),
    ),
    { maxLength: 60 },
  );
  await fc.assert(
    fc.property(steps, (moves) => {
      const window = new NaclReplayWindow();
      let current = 0n;
      let used = new Set<bigint>();
      let previous: Set<bigint> | null = null;
      let sequence = 0n;
      for (const move of moves) {
        sequence += move;
        if (sequence < 0n) sequence = 0n;
        const ahead = (sequence >> 20n) - current;
        let set: Set<bigint> | null = used;
        if (ahead < -1n) set = null;
        else if (ahead === -1n) set = previous;
        else if (ahead > 0n) {
          previous = ahead === 1n ? used : new Set();
          used = new Set();
          current = sequence >> 20n;
          set = used;
        }
        const expected: boolean = set !== null && !set.has(sequence);
        set?.add(sequence);
        assert.equal(offer(window, sequence), expected);
      }
    }),
  );
});

test('the NaCl replay window handles sequence numbers up to 2^63 - 1', () => {
  const window = new NaclReplayWindow();
  const last = (1n << 63n) - 1n;
  assert.ok(offer(window, last));
  assert.ok(!offer(window, last));
  assert.ok(offer(window, last - (1n << 20n)));
  assert.ok(!offer(window, last - (1n << 21n)));
});
