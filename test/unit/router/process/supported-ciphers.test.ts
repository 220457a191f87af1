/** Tests cipher selection on a host without AEGIS support. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { CIPHERS } from '../../../../mesh/peer/negotiate-cipher.js';
import { filterSupportedCiphers } from '../../../../router/process/supported-ciphers.js';

test('an unavailable AEGIS cipher is skipped, or causes an error if it is the only configured cipher', () => {
  assert.deepEqual(filterSupportedCiphers(CIPHERS, true), CIPHERS);
  assert.deepEqual(filterSupportedCiphers(CIPHERS, false), ['aes-256-gcm', 'nacl']);
  assert.throws(() => filterSupportedCiphers(['aegis-256'], false), /add aes-256-gcm to --cipher/);
});
