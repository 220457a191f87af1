/** Tests that every secretbox library produces the same bytes in place and detects forgeries. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Secretbox } from '../../../../../lib/core/crypto/datagram-ciphers.ts';
import { secretboxSeal } from '../../../../../lib/core/crypto/nacl.ts';
import {
  loadSecretbox,
  loadSodiumNativeSecretbox,
  loadWasmSecretbox,
} from '../../../../../lib/sys/crypto/secretbox.ts';
import { fc } from '../../../../support/fast-check.ts';

const OFFSET = 37;

async function available(): Promise<Secretbox[]> {
  const all = [await loadSodiumNativeSecretbox(), await loadWasmSecretbox()];
  return all.filter((box) => box !== null);
}

test('every secretbox library produces the reference ciphertext and can decrypt it', async () => {
  const boxes = await available();
  await fc.assert(
    fc.property(
      fc.uint8Array({ maxLength: 2000 }),
      fc.uint8Array({ minLength: 24, maxLength: 24 }),
      fc.uint8Array({ minLength: 32, maxLength: 32 }),
      (text, nonce, key) => {
        const expected = secretboxSeal(text, nonce, key);
        for (const box of boxes) {
          const buffer = new Uint8Array(OFFSET + expected.length + 5);
          buffer.set(text, OFFSET + 16);
          box.seal(buffer, OFFSET, text.length, nonce, key);
          const sealed = buffer.slice(OFFSET, OFFSET + expected.length);
          assert.deepEqual(sealed, expected, box.libraryName);
          assert.ok(box.open(buffer, OFFSET, expected.length, nonce, key), box.libraryName);
          assert.deepEqual(buffer.slice(OFFSET + 16, OFFSET + expected.length), text);
          // Bytes outside the box are not modified.
          assert.ok(buffer.subarray(0, OFFSET).every((byte) => byte === 0));
          assert.ok(buffer.subarray(OFFSET + expected.length).every((byte) => byte === 0));
        }
      },
    ),
    { numRuns: 50 },
  );
});

test('secretbox decryption fails if the message is modified or truncated, or if the key is wrong', async () => {
  const nonce = new Uint8Array(24).fill(1);
  const key = new Uint8Array(32).fill(2);
  const sealed = secretboxSeal(new Uint8Array(100).fill(3), nonce, key);
  for (const box of await available()) {
    for (const at of [0, 15, 16, 115]) {
      const forged = sealed.slice();
      forged[at] = (forged[at] as number) ^ 1;
      assert.equal(box.open(forged, 0, forged.length, nonce, key), false, box.libraryName);
    }
    for (const bytes of [0, 1, 15, 16, 99]) {
      assert.equal(box.open(sealed.slice(), 0, bytes, nonce, key), false, box.libraryName);
    }
    const wrongKey = new Uint8Array(32).fill(4);
    assert.equal(box.open(sealed.slice(), 0, sealed.length, nonce, wrongKey), false);
  }
});

test('a libsodium implementation of secretbox is always available', async () => {
  assert.match((await loadSecretbox()).libraryName, /sodium/);
});
