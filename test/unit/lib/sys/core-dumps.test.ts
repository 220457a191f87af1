/** Tests that a process can opt out of core dumps, including those that are piped to a program. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import { disableCoreDumps } from '../../../../lib/sys/core-dumps.ts';
import { declareCFunction } from '../../../../lib/sys/libc.ts';

const PR_GET_DUMPABLE = 3;

test('disableCoreDumps clears the dumpable flag and both core size limits', () => {
  const prctl = declareCFunction<(option: number) => number>('int prctl(int)');
  assert.equal(prctl(PR_GET_DUMPABLE), 1);
  disableCoreDumps();
  assert.equal(prctl(PR_GET_DUMPABLE), 0);
  assert.match(readFileSync('/proc/self/limits', 'utf8'), /^Max core file size +0 +0 /m);
});
