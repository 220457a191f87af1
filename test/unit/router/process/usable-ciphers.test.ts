/** Tests cipher selection on a host without AEGIS support. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { CIPHERS } from '../../../../mesh/peer/negotiate-cipher.js';
import { usableCiphers } from '../../../../router/process/usable-ciphers.js';

test('drops AEGIS when it is unavailable, and fails if no other cipher is configured', () => {
  assert.deepEqual(usableCiphers(CIPHERS, true), CIPHERS);
  assert.deepEqual(usableCiphers(CIPHERS, false), ['aes-256-gcm', 'nacl']);
  assert.throws(() => usableCiphers(['aegis-256'], false), /add aes-256-gcm to --cipher/);
});
