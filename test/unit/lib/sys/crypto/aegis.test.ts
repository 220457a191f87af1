/**
 * Tests the library built by deploy/package/libaegis.sh against the vectors in RFC 10032, appendix
 * A.3.
 *
 * @tools aegis
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { loadAegisBackend } from '../../../../../lib/sys/crypto/aegis.ts';
import { loadAndTestAegisBackend } from '../../../../../lib/sys/crypto/load-aead.ts';
import { createNodeCryptoBackend } from '../../../../../lib/sys/crypto/node-crypto-aead.ts';
import { requireAegis } from '../../../../support/requirements.ts';
import { openAegis } from './libaegis.ts';

const KEY = Uint8Array.fromHex(`1001${'00'.repeat(30)}`);
const NONCE = Uint8Array.fromHex(`100002${'00'.repeat(29)}`);
const range = (from: number, to: number): string =>
  Uint8Array.from({ length: to - from }, (_, i) => from + i).toHex();

/**
 * Each vector lists the associated data, the plaintext (null for a forgery), the ciphertext and the
 * tag.
 */
const VECTORS: readonly (readonly [string, string | null, string, string])[] = [
  ['', '00'.repeat(16), '754fc3d8c973246dcc6d741412a4b236', '3fe91994768b332ed7f570a19ec5896e'],
  ['', '', '', 'e3def978a0f054afd1e761d7553afba3'],
  [
    ...([range(0, 8), range(0, 32)] as const),
    'f373079ed84b2709faee373584585d60accd191db310ef5d8b11833df9dec711',
    '8d86f91ee606e9ff26a01b64ccbdd91d',
  ],
  [range(0, 8), range(0, 14), 'f373079ed84b2709faee37358458', 'c60b9c2d33ceb058f96e6dd03c215652'],
  [
    ...([range(0, 42), range(16, 56)] as const),
    '57754a7d09963e7c787583a2e7b859bb24fa1e04d49fd550b2511a358e3bca252a9b1b8b30cc4a67',
    'ab8a7d53fd0e98d727accca94925e128',
  ],
  [range(0, 8), null, 'f373079ed84b2709faee37358459', 'c60b9c2d33ceb058f96e6dd03c215652'],
  ['0001020304050608', null, 'f373079ed84b2709faee37358458', 'c60b9c2d33ceb058f96e6dd03c215652'],
  [range(0, 8), null, 'f373079ed84b2709faee37358458', 'c60b9c2d33ceb058f96e6dd03c215653'],
];

test('libaegis matches the AEGIS-256 test vectors', (t) => {
  if (!requireAegis(t)) return;
  for (const [aad, plaintext, ciphertext, tag] of VECTORS) {
    const opened = openAegis(
      KEY,
      NONCE,
      Uint8Array.fromHex(aad),
      Uint8Array.fromHex(ciphertext + tag),
    );
    assert.equal(opened?.toHex() ?? null, plaintext, tag);
  }
});

test('a cipher library that fails the AEGIS self-test is not used', () => {
  assert.equal(loadAndTestAegisBackend() === null, loadAegisBackend() === null);
  assert.equal(loadAndTestAegisBackend(createNodeCryptoBackend('aes-256-gcm')), null);
});
