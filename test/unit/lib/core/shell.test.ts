/** Tests the quoting of suggested commands against real shells. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { splitAtQuotedCommands } from '../../../../lib/api/split-at-commands.ts';
import { sh } from '../../../../lib/core/shell.ts';
import { escapeUnprintable } from '../../../../lib/core/untrusted-text.ts';
import { fc } from '../../../support/fast-check.ts';
import { runSync } from '../../../support/shell.ts';

const ASCII = Array.from({ length: 128 }, (_, code) => String.fromCharCode(code));

test('a shell reads each value as one word, with control characters made visible', async () => {
  const words = [
    ...['', '$(echo a)', '`echo a`', '{a,b}', '!!', 'a\necho b', "';echo a;'", 'é 😀', '[::1]:80'],
    ...ASCII,
    ...(await fc.sample(fc.string(), { numRuns: 500 })),
  ];
  for (const shell of [['sh'], ['bash', '-H', '-o', 'history']]) {
    const lines = runSync(shell, sh`printf '%s\\n' ${words}`).split('\n');
    assert.deepEqual(lines, [...words.map(escapeUnprintable), '']);
  }
});

test('ordinary values stay readable, and the dashboard copies the whole command', () => {
  const advice = sh`run 'a ${'10.0.0.0/8'} ${7} ${['[::1]:80', 'b c', 'd;e']}' here`;
  assert.equal(splitAtQuotedCommands(advice)[1], 'a 10.0.0.0/8 7 "[::1]:80" "b c" d\\;e');
});
