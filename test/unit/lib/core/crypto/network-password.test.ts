/**
 * Tests parsing and formatting of network passwords. The expected values were computed with
 * Python's hashlib and base64.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../../../../lib/core/bytes.ts';
import {
  formatNetworkPassword,
  isGuessablePsk,
  parseNetworkPassword,
} from '../../../../../lib/core/crypto/network-password.ts';

const BYTES = Uint8Array.from({ length: 48 }, (_, i) => i);
const TEXT = 'weave3-AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4v';

test('a generated network password contains the pre-shared key and the CA seed', () => {
  const psk = BYTES.subarray(0, 16);
  const caSeed = BYTES.subarray(16);
  assert.equal(formatNetworkPassword(psk, caSeed), TEXT);
  const parsed = parseNetworkPassword(encodeUtf8(TEXT));
  assert.equal(parsed.psk.toHex(), psk.toHex());
  assert.equal(parsed.caSeed.toHex(), caSeed.toHex());
  assert.equal(isGuessablePsk(parsed.psk), false);
});

test('derives both secrets from a user-chosen password with scrypt, and marks it as guessable', () => {
  const { psk, caSeed } = parseNetworkPassword(encodeUtf8('correct horse'));
  assert.equal(psk.toHex(), 'db6ff81acf9d4df1a8b8a01373d6b5a7');
  assert.equal(caSeed.toHex(), '576e8d90e9b710c9862c0f06e00c9e63cc15d80a1f43e37c64428aab39f95185');
  for (const text of [TEXT.slice(0, -1), `${TEXT}A`, ` ${TEXT}`, `${TEXT}\n`, TEXT.toUpperCase()]) {
    assert.ok(isGuessablePsk(parseNetworkPassword(encodeUtf8(text)).psk), text);
  }
});
