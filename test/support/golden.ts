/**
 * Compares a line-by-line transcript of a scenario with a golden file in `test/golden/`, so that
 * behaviour changes show up as a reviewable diff. Run `UPDATE_GOLDEN=1 npm test -- unit --only
 * golden` to regenerate the files.
 */
import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { projectRoot } from './vectors.ts';

/** Byte strings longer than this are shown as a length and a digest. */
const SHOWN_BYTES = 28;
const CONTEXT_LINES = 4;

export function showBytes(bytes: Uint8Array): string {
  if (bytes.length <= SHOWN_BYTES) return bytes.toHex();
  const digest = createHash('sha256').update(bytes).digest('hex').slice(0, 8);
  return `${bytes.length}:${digest}`;
}

/** Formats a value as single-line JSON, with bigints as strings. */
export function showValue(value: unknown): string {
  return JSON.stringify(value, (_, part) => (typeof part === 'bigint' ? `${part}` : part));
}

/** Formats a status object as one line per field, each prefixed with the host's name. */
export function showStatus(name: string, status: object): string[] {
  return Object.entries(status).map(([key, value]) => `${name} ${key} ${showValue(value)}`);
}

/**
 * Asserts that the transcript matches `test/golden/NAME.txt`, or rewrites that file if
 * UPDATE_GOLDEN is set.
 */
export function assertGolden(name: string, transcript: readonly string[]): void {
  const lines = transcript.flatMap((text) => text.split('\n')).map((line) => line.trimEnd());
  const path = join(projectRoot, 'test/golden', `${name}.txt`);
  if (process.env['UPDATE_GOLDEN'] !== undefined) {
    mkdirSync(dirname(path), { recursive: true });
    writeFileSync(path, `${lines.join('\n')}\n`);
    return;
  }
  const expected = readFileSync(path, 'utf8').trimEnd().split('\n');
  const at = expected.findIndex((line, i) => line !== lines[i]);
  if (at < 0 && expected.length === lines.length) return;
  const from = at < 0 ? expected.length : at;
  const part = (all: readonly string[]): string[] =>
    all.slice(Math.max(0, from - CONTEXT_LINES), from + CONTEXT_LINES);
  const hint = 'if that is what you want: UPDATE_GOLDEN=1, and look at the difference';
  assert.deepEqual(part(lines), part(expected), `test/golden/${name}.txt:${from + 1}; ${hint}`);
}
