/** Checks that this version of V8 honours the flags that the router sets at runtime. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { test } from 'node:test';
import { getHeapSpaceStatistics } from 'node:v8';
import { Worker } from 'node:worker_threads';
import { applyMemorySettings } from '../../../../router/process/memory-settings.ts';

const youngGenerationBytes = (): number =>
  getHeapSpaceStatistics().find(({ space_name }) => space_name === 'new_space')?.space_size ?? NaN;

test("V8's young generation does not grow under allocation pressure, even after a worker thread has started", async () => {
  applyMemorySettings();
  await once(new Worker('', { eval: true }), 'exit');
  const before = youngGenerationBytes();
  const survivors = Array.from({ length: 1_000_000 }, (_, index) => ({ index }));
  const after = youngGenerationBytes();
  // V8 may not have committed the second of its two semi-spaces before the first reading.
  assert.ok(after <= 2 * before, `${survivors.length} objects grew it from ${before} to ${after}`);
});
