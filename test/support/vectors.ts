/** Loads and compares test vectors. See test/vectors/README.md. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';

export const projectRoot = join(import.meta.dirname, '../..');

/** Parses a JSON test vector file. The result is cast to `T` without validation. */
export function loadVectors<T>(file: string): T {
  return JSON.parse(readFileSync(join(projectRoot, 'test/vectors/data', file), 'utf8')) as T;
}

/**
 * Converts a value to the vector file's JSON form, with bytes as hex and bigints as decimal
 * strings.
 */
export function asJson(value: unknown): unknown {
  if (value instanceof Uint8Array) return value.toHex();
  if (typeof value === 'bigint') return `${value}`;
  if (value instanceof Map || value instanceof Set) return [...value].map(asJson);
  if (Array.isArray(value)) return value.map(asJson);
  if (typeof value !== 'object' || value === null) return value;
  const fields = Object.entries(value).filter(([, field]) => field !== undefined);
  return Object.fromEntries(fields.map(([key, field]) => [key, asJson(field)]));
}

/** Asserts deep equality, except that the objects in `actual` may have additional keys. */
export function assertIncludes(actual: unknown, expected: unknown, path = 'value'): void {
  if (typeof expected !== 'object' || expected === null) {
    assert.deepEqual({ [path]: actual }, { [path]: expected });
    return;
  }
  assert.ok(typeof actual === 'object' && actual !== null, `${path} is ${actual}`);
  // The own properties of an array include its length.
  for (const key of Object.getOwnPropertyNames(expected))
    assertIncludes(Reflect.get(actual, key), Reflect.get(expected, key), `${path}.${key}`);
}
