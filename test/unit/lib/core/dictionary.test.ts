/** Tests the builders of large objects against the built-in ones. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { mergeDictionaries, toDictionary } from '../../../../lib/core/dictionary.ts';

test('dictionaries equal plain objects, and keep any key in order', () => {
  const entries = ['b', '__proto__', 'constructor', 'a'].map((key, at) => [key, { at }] as const);
  const plain = Object.fromEntries(entries);
  assert.deepEqual(toDictionary(entries), plain);
  assert.equal(JSON.stringify(toDictionary(entries)), JSON.stringify(plain));
  const later = { b: { at: 9 }, c: { at: 10 } };
  assert.deepEqual(mergeDictionaries(plain, later), { ...plain, ...later });
});
