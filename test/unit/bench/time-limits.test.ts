/** Tests the table and the verdicts of `npm run bench -- limits`. */
import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { TIME_LIMITS } from '../../../bench/limits/time-limits.ts';
import { judgeDurations } from '../../../bench/limits/verdict.ts';
import type { Duration } from '../../support/durations.ts';
import { projectRoot } from '../../support/vectors.ts';

const verdictsOf = (...durations: Duration[]): string[] =>
  judgeDurations('e2e/overlay/paths', durations).map(({ verdict }) => verdict);

test('a time limit applies to the worst sample', () => {
  const name = 'failover';
  const ms = TIME_LIMITS[name].limitMs;
  assert.deepEqual(verdictsOf({ name, ms: 0 }, { name, ms }), ['OK']);
  assert.deepEqual(verdictsOf({ name, ms: ms + 1 }, { name, ms: 0 }), ['EXCEEDED']);
});

test('a time limit without a sample does not pass', () => {
  assert.deepEqual(verdictsOf({ name: 'dhcp-lease', ms: 0 }), ['NOT MEASURED']);
});

test('the time limits name only test files that exist', () => {
  for (const file of Object.values(TIME_LIMITS).flatMap(({ files }) => files)) {
    assert.ok(existsSync(join(projectRoot, `test/${file}.test.ts`)), file);
  }
});
