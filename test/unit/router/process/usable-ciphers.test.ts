/** A host without AEGIS announces the other ciphers, and says so if the user excludes them. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { CIPHERS } from '../../../../mesh/peer/negotiate-cipher.js';
import { usableCiphers } from '../../../../router/process/usable-ciphers.js';

test('only ciphers that this host can use are accepted', () => {
  assert.deepEqual(usableCiphers(CIPHERS, true), CIPHERS);
  assert.deepEqual(usableCiphers(CIPHERS, false), ['aes-256-gcm', 'nacl']);
  assert.throws(() => usableCiphers(['aegis-256'], false), /add aes-256-gcm to --cipher/);
});
