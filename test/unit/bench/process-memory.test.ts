/** Tests how the benchmarks read a process's memory usage. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseProcessMemory } from '../../../bench/measure/parse.ts';

test('memory-mapped files count towards resident memory but not private memory', () => {
  const status = 'VmHWM:\t 9216 kB\nVmRSS:\t 5120 kB\nRssAnon:\t 2048 kB\nRssFile:\t 3072 kB\n';
  assert.deepEqual(parseProcessMemory(status), { residentMb: 5, privateMb: 2 });
});
