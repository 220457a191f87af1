/** Tests that a function runs again exactly when a fact that it has read changes. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  createFactMap,
  derive,
  deriveEach,
  Memory,
  OwnedFact,
  ProvidedFact,
} from '../../../../lib/core/facts.ts';
import { hasPassed } from '../../../../lib/core/io/deadlines.ts';
import { TrackedState } from '../../../../lib/core/stored-state.ts';
import { testEnv } from '../../../support/env.ts';
import { problemLines } from '../../../support/problems.ts';
import { waitFor } from '../../../support/wait.ts';

function record<T>(read: () => T, env = testEnv()) {
  const seen: T[] = [];
  const follower = env.scheduler.follow('the test', () => seen.push(read()));
  follower.catchUp();
  return { seen, follower };
}

test('a change computes nothing by itself, and an equal result disturbs no reader', async () => {
  const number = new OwnedFact(1);
  let computations = 0;
  const parity = derive(() => [computations++, number.value % 2].slice(1));
  const { seen, follower } = record(() => parity.value);
  for (number.value = 3; number.value < 99;) number.value += 2;
  assert.equal(computations, 1);
  await follower.settle();
  number.value = 2;
  await follower.settle();
  assert.deepEqual([seen, computations], [[[1], [0]], 3]);
});

test('a reader of the stored state or of a map depends only on its keys', async () => {
  const store = new TrackedState({ rules: 1, routes: 1 });
  const names = createFactMap<string, number>();
  const { seen, follower } = record(() => [store.state.rules, names.get('web')]);
  for (const change of [
    () => store.update({ routes: 2 }),
    () => names.set('db', 1),
    () => store.update({ rules: 2 }),
    () => names.set('web', 1),
  ]) {
    change();
    await follower.settle();
  }
  assert.deepEqual(seen, [
    [1, undefined],
    [2, undefined],
    [2, 1],
  ]);
});

test('a provided fact has its fallback until its one writer starts', async () => {
  const fact = new ProvidedFact('none');
  const { seen, follower } = record(() => fact.value);
  fact.provide(() => 'some');
  await follower.settle();
  assert.deepEqual(seen, ['none', 'some']);
  assert.throws(() => fact.provide(() => 'other'), /two writers/);
});

test('a function that changes what it has read runs until that settles', async () => {
  const number = new OwnedFact(0);
  const { seen } = record(() => (number.value = Math.min(number.value + 1, 3)));
  await waitFor('the last run', 5000, () => seen.length === 4);
  assert.deepEqual(seen, [1, 2, 3, 3]);
});

test('a function that has waited for a deadline runs when it passes', async () => {
  const { clock } = testEnv();
  const atMs = clock.nowMs() + 100;
  const { seen } = record(() => hasPassed(clock, atMs));
  await waitFor('the deadline', 5000, () => seen.at(-1));
  assert.equal(seen[0], false);
});

test('a derived fact that has thrown hides no error, and recovers without a change', async () => {
  const env = testEnv();
  let error = 'no memory';
  const fact = derive(() => (error === '' ? 'fine' : assert.fail(error)));
  const { seen } = record(() => fact.value, env);
  assert.throws(() => fact.value, /no memory/);
  await waitFor('the problem', 5000, () => problemLines(env.health).length > 0);
  assert.match(problemLines(env.health).join(), /failed to update the test: no memory/);
  error = '';
  await waitFor('the retry', 15_000, () => seen.length > 0);
  assert.deepEqual([seen, problemLines(env.health)], [['fine'], []]);
});

test('a new key, or a change to one key, computes only that key', () => {
  const prices = createFactMap<string, number>().set('a', 1);
  const keys = new OwnedFact(['a']);
  const computed: string[] = [];
  const priceOf = deriveEach(keys, (key) => {
    computed.push(key);
    return prices.get(key);
  });
  assert.equal(priceOf('a'), 1);
  keys.value = ['a', 'b'];
  assert.deepEqual(keys.value.map(priceOf), [1, undefined]);
  prices.set('b', 2);
  assert.deepEqual(keys.value.map(priceOf), [1, 2]);
  assert.deepEqual(computed, ['a', 'b', 'b']);
});

test('a memory remembers only what has been kept', () => {
  const number = new OwnedFact(5);
  const highest = new Memory(0, (previous) => Math.max(previous, number.value));
  assert.equal(highest.value, 5);
  number.value = 3;
  assert.equal(highest.keep(), 3);
  number.value = 1;
  assert.equal(highest.value, 3);
  highest.kept = 0;
  assert.equal(highest.value, 1);
});
