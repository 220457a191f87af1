/** Tests that fuzz inputs are reproducible from their seed number and bounded in size. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { MAX_INPUT_BYTES, Mutator } from '../../fuzz/mutator.ts';

const seeds = [Buffer.from('a first seed of some length'), Buffer.from('and another')];

test('the fuzz mutator always produces the same input for the same seed', () => {
  const first = new Mutator(seeds);
  const other = new Mutator(seeds);
  for (let seed = 0; seed < 500; seed += 1) first.make(seed);
  for (const seed of [7, 123, 499]) assert.deepEqual(first.make(seed), other.make(seed));
});

test('fuzz inputs are varied and never exceed the size limit', () => {
  const mutator = new Mutator([new Uint8Array(MAX_INPUT_BYTES), ...seeds]);
  const distinct = new Set<string>();
  for (let seed = 0; seed < 2000; seed += 1) {
    const input = mutator.make(seed);
    assert.ok(input.length <= MAX_INPUT_BYTES);
    if (input.length < 100) distinct.add(input.toHex());
  }
  assert.ok(distinct.size > 500, `${distinct.size} short inputs differ`);
});
