/**
 * Tests parsing and formatting of network passwords. The expected values were computed with
 * Python's hashlib and base64.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8, toHex } from '../../../../core/bytes.js';
import {
  formatNetworkPassword,
  parseNetworkPassword,
} from '../../../../core/crypto/network-password.js';

const BYTES = Uint8Array.from({ length: 48 }, (_, i) => i);
const TEXT = 'weave3-AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8gISIjJCUmJygpKissLS4v';

test('a generated network password contains two secrets: the pre-shared key and the network secret', () => {
  const [door, secret] = [BYTES.subarray(0, 16), BYTES.subarray(16)];
  assert.equal(formatNetworkPassword(door, secret), TEXT);
  const parsed = parseNetworkPassword(encodeUtf8(TEXT));
  assert.equal(toHex(parsed.psk), toHex(door));
  assert.equal(toHex(parsed.secret ?? assert.fail()), toHex(secret));
});

test('a user-chosen password yields only a pre-shared key, without a separate network secret', () => {
  const { psk: door, secret } = parseNetworkPassword(encodeUtf8('correct horse'));
  assert.equal(toHex(door), 'd27366ca71e2cb9acb64e125b8f8b1e4');
  assert.equal(secret, null);
  for (const text of [TEXT.slice(0, -1), `${TEXT}A`, ` ${TEXT}`, `${TEXT}\n`, TEXT.toUpperCase()]) {
    assert.equal(parseNetworkPassword(encodeUtf8(text)).secret, null, text);
  }
});
