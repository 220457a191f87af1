/** Tests that large outputs are produced in pieces, between which the event loop runs. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { splitReportJson } from '../../../../lib/core/report-json.ts';
import { mapInTimeSlices } from '../../../../router/report/map-in-time-slices.ts';

test('mapInTimeSlices yields to the event loop when processing an item takes too long', async () => {
  let hasRun = false;
  setImmediate(() => {
    hasRun = true;
  });
  const seen = await mapInTimeSlices([1, 2], () => {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 10);
    return hasRun;
  });
  assert.deepEqual(seen, [false, true]);
});

test('a large report is serialised in small chunks that concatenate to the output of JSON.stringify', () => {
  const numbers = Array.from({ length: 65 }, (_, index) => index);
  const value = { before: 1, rows: numbers.map((id) => ({ id, numbers })), after: 2 };
  const pieces = [...splitReportJson(value, 4)];
  assert.equal(pieces.join(''), JSON.stringify(value, null, 4));
  assert.ok(pieces.every(({ length }) => length < 1000));
});
