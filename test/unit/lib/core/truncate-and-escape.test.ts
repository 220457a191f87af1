/** Tests truncation and escaping of untrusted strings. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { escapeUnprintable, truncateText } from '../../../../lib/core/untrusted-text.ts';

test('clip() truncates a string to a prefix of its input', () => {
  assert.equal(truncateText('abc', 3), 'abc');
  assert.equal(truncateText('abcdef', 3), 'abc');
  assert.equal(truncateText('äöü€😀', 4), 'äöü€');
  assert.equal(truncateText('', 0), '');
});

test('a string truncated by clip() does not keep the original string in memory', () => {
  const kept: string[] = [];
  const before = process.memoryUsage().heapUsed;
  for (let i = 0; i < 64; i++) {
    kept.push(truncateText(Buffer.alloc(4 * 1024 * 1024, 97 + (i % 26)).toString('latin1'), 64));
  }
  assert.equal(kept.length, 64);
  const grown = process.memoryUsage().heapUsed - before;
  assert.ok(grown < 128 * 1024 * 1024, `memory grew by ${grown} bytes after truncating 256 MiB`);
});

test('control characters, line separators and bidirectional marks are escaped', () => {
  assert.equal(escapeUnprintable('host-1 äß€😀'), 'host-1 äß€😀');
  assert.equal(escapeUnprintable('\x1b[2Ja\nb'), '\\u001b[2Ja\\u000ab');
  assert.equal(escapeUnprintable('\x7f\x9b\u2028\u202e'), '\\u007f\\u009b\\u2028\\u202e');
});
