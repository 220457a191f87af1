/** Checks the rotation of `npm run explore`. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { chooseTrial, type Trial, trialsOf } from '../../runner/explore.ts';

const TRIALS: Trial[] = ['a1', 'a2', 'b1'].map((file) => ({ track: file.charAt(0), file }));

test('runs that have time for only one file take turns through all tracks and files', () => {
  const history: Record<string, number> = {};
  const order = [1, 2, 3, 4, 5].map((nowMs) => {
    const file = chooseTrial(TRIALS, new Map(), history, 1)?.file ?? '';
    history[file] = nowMs;
    return file;
  });
  assert.deepEqual(order, ['a1', 'b1', 'a2', 'b1', 'a1']);
});

test('the track that has had the least time is next', () => {
  assert.equal(chooseTrial(TRIALS, new Map([['a', 600]]), { b1: 1 }, 1)?.file, 'b1');
});

test('no file starts after the end, and a long file starts only if it fits', () => {
  assert.equal(chooseTrial(TRIALS, new Map(), {}, 0), undefined);
  const upstream = trialsOf('cluster/upstream');
  assert.equal(chooseTrial(upstream, new Map(), {}, 30), undefined);
  assert.equal(chooseTrial(upstream, new Map(), {}, 300)?.file, 'cluster/upstream');
});

test("a gate's file is explored only if a seed or a Docker engine can change its result", () => {
  const files = ['structure', 'unit/properties/order', 'sim/ipam/faults', 'e2e/docker/plugin'];
  assert.deepEqual(
    files.map((file) => trialsOf(file).length),
    [0, 1, 1, 4],
  );
});
