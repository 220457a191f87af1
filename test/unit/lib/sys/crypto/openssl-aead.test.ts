/**
 * Tests every AEAD implementation against a reference, byte for byte, and against misuse.
 *
 * @tools aegis
 */
import assert from 'node:assert/strict';
import { type CipherGCMTypes, createDecipheriv, randomBytes } from 'node:crypto';
import { test } from 'node:test';
import type { AeadFactory } from '../../../../../lib/core/crypto/datagram-ciphers.ts';
import type { OpensslCipher } from '../../../../../lib/sys/crypto/aead.ts';
import { loadAegisBackend } from '../../../../../lib/sys/crypto/aegis.ts';
import { loadAesGcmBackend, loadChaChaBackend } from '../../../../../lib/sys/crypto/load-aead.ts';
import { NativeCallBatch } from '../../../../../lib/sys/crypto/native-call-batch.ts';
import { createNodeCryptoBackend } from '../../../../../lib/sys/crypto/node-crypto-aead.ts';
import { loadOpensslBackend } from '../../../../../lib/sys/crypto/openssl-aead.ts';
import { fc } from '../../../../support/fast-check.ts';
import { openAegis } from './libaegis.ts';

const KEY = new Uint8Array(32).fill(1);
const SALT = Uint8Array.of(9, 8, 7, 6);
const CONTEXT = Uint8Array.of(1, 2, 3, 4, 5, 6, 0, 1, 0x57, 0x4e, 1);
const MAX_PLAINTEXT = 65_511;
const OFFSET = 21;
const OPENSSL_CIPHERS = ['aes-256-gcm', 'chacha20-poly1305'] as const;

/**
 * All available implementations, including the fallbacks for CPUs that do not support batched
 * native calls.
 */
const available = [
  ...OPENSSL_CIPHERS.flatMap((cipher) => [
    labelled(cipher, loadOpensslBackend(cipher)),
    labelled(
      cipher,
      loadOpensslBackend(cipher, () => new NativeCallBatch(false)),
    ),
    labelled(cipher, createNodeCryptoBackend(cipher)),
  ]),
  labelled('aegis-256', loadAegisBackend()),
  labelled(
    'aegis-256',
    loadAegisBackend(() => new NativeCallBatch(false)),
  ),
].filter((aead) => aead !== null);

/** Prefixes a backend's library name with its cipher. */
function labelled(cipher: string, aead: AeadFactory | null): AeadFactory | null {
  return aead && { ...aead, libraryName: `${cipher} ${aead.libraryName}` };
}
const cipherOf = (library: string) => library.split(' ')[0] as OpensslCipher;
const isAegis = (library: string): boolean => library.endsWith('libaegis');
/** Returns a second implementation of the same cipher, for cross-checking. */
const otherOf = (library: string): AeadFactory =>
  isAegis(library)
    ? (loadAegisBackend(() => new NativeCallBatch(false)) as AeadFactory)
    : createNodeCryptoBackend(cipherOf(library));

/**
 * Decrypts a datagram as the protocol specifies: the nonce is salt ‖ counter, and the associated
 * data is context ‖ plaintext length.
 */
function reference(sealed: Uint8Array, library: string): Uint8Array {
  const textBytes = sealed.length - 24;
  const nonce = Buffer.concat([SALT, sealed.subarray(0, 8)]);
  const aad = Buffer.concat([CONTEXT, Uint8Array.of(textBytes >>> 8, textBytes & 255)]);
  if (isAegis(library)) {
    const opened = openAegis(
      KEY,
      Buffer.concat([nonce, Buffer.alloc(20)]),
      aad,
      sealed.subarray(8),
    );
    return opened ?? Buffer.from('forged');
  }
  const cipher = createDecipheriv(cipherOf(library) as CipherGCMTypes, KEY, nonce);
  cipher.setAAD(aad);
  cipher.setAuthTag(sealed.subarray(8 + textBytes));
  return Buffer.concat([cipher.update(sealed.subarray(8, 8 + textBytes)), cipher.final()]);
}

test('the OpenSSL library bundled with Node can be called directly through FFI', () => {
  assert.match(loadAesGcmBackend().libraryName, /^OpenSSL 3/);
  assert.match(loadChaChaBackend().libraryName, /^OpenSSL 3/);
});

test('encrypting and decrypting a batch gives the same result as processing each datagram separately', () => {
  const STRIDE = 150;
  for (const { makeSealer, makeOpener, libraryName: library } of available) {
    for (const [count, lastBytes] of [
      [1, 100],
      [2, 7],
      [64, 100],
      [45, 99],
    ] as const) {
      const sealer = makeSealer(KEY, SALT, CONTEXT);
      const opener = makeOpener(KEY, SALT, CONTEXT);
      const group = new Uint8Array(OFFSET + count * STRIDE);
      for (let i = 0; i < group.length; i++) group[i] = (i * 7) & 0xff;
      const single = group.slice();
      const bytesOf = (i: number): number => (i === count - 1 ? lastBytes : 100);
      const fullBytes = count === 1 ? lastBytes : 100;
      sealer.sealBatch(group, OFFSET, count, STRIDE, fullBytes, lastBytes);
      const reference = otherOf(library).makeSealer(KEY, SALT, CONTEXT);
      for (let i = 0; i < count; i++) reference.seal(single, OFFSET + i * STRIDE, bytesOf(i));
      assert.ok(Buffer.from(group).equals(single), `${library}, ${count}`);
      // The counter continues from the end of the batch.
      const next = new Uint8Array(32);
      sealer.seal(next, 0, 8);
      assert.equal(new DataView(next.buffer).getUint32(4), count);
      const forged = Math.floor(count / 2);
      const at = OFFSET + forged * STRIDE + 9;
      group[at] = (group[at] as number) ^ 1;
      const results = new Uint8Array(64).fill(9);
      opener.openBatch(group, OFFSET, count, STRIDE, fullBytes + 24, lastBytes + 24, results);
      for (let i = 0; i < count; i++) {
        assert.equal(results[i], i === forged ? 0 : 1, `${library}, ${i} of ${count}`);
        if (i === forged) continue;
        const start = OFFSET + i * STRIDE + 8;
        const isRight = group
          .subarray(start, start + bytesOf(i))
          .every((byte, j) => byte === (((start + j) * 7) & 0xff));
        assert.ok(isRight, `${library}, ${i} of ${count}`);
      }
      sealer.destroy();
      opener.destroy();
    }
  }
});

test('interleaving batches with different keys does not mix up cipher state', async () => {
  const STRIDE = 60;
  const step = fc.record({ key: fc.nat(2), count: fc.integer({ min: 1, max: 6 }) });
  const keys = [0, 1, 2].map((i) => KEY.map((byte) => byte + i));
  await fc.assert(
    fc.property(fc.array(step, { minLength: 2, maxLength: 12 }), (steps) => {
      for (const { makeSealer, makeOpener, libraryName: library } of available) {
        const sealers = keys.map((key) => makeSealer(key, SALT, CONTEXT));
        const openers = keys.map((key) => makeOpener(key, SALT, CONTEXT));
        const references = keys.map((key) => otherOf(library).makeOpener(key, SALT, CONTEXT));
        for (const { key, count } of steps) {
          const group = new Uint8Array(count * STRIDE).fill(key);
          sealers[key]?.sealBatch(group, 0, count, STRIDE, 30, 20);
          const copy = group.slice();
          const results = new Uint8Array(count);
          openers[key]?.openBatch(group, 0, count, STRIDE, 54, 44, results);
          assert.ok(
            results.every((result) => result === 1),
            library,
          );
          for (let i = 0; i < count; i++) {
            const bytes = i === count - 1 ? 44 : 54;
            assert.ok(references[key]?.open(copy, i * STRIDE, bytes), library);
          }
          assert.ok(
            group.subarray(8, 28).every((byte) => byte === key),
            library,
          );
        }
      }
    }),
    { numRuns: 30 },
  );
});

test('encrypted datagrams of all sizes match the reference cipher, with counters starting at 0', async () => {
  const sizes = fc.array(
    fc.oneof(fc.nat(100), fc.nat(2000), fc.nat(MAX_PLAINTEXT), fc.constantFrom(0, MAX_PLAINTEXT)),
    { minLength: 1, maxLength: 6 },
  );
  await fc.assert(
    fc.property(sizes, (list) => {
      for (const { makeSealer, makeOpener, libraryName: library } of available) {
        const sealer = makeSealer(KEY, SALT, CONTEXT);
        const opener = makeOpener(KEY, SALT, CONTEXT);
        list.forEach((textBytes, counter) => {
          const text = randomBytes(textBytes);
          const buffer = new Uint8Array(OFFSET + textBytes + 24 + 5);
          buffer.set(text, OFFSET + 8);
          sealer.seal(buffer, OFFSET, textBytes);
          const sealed = buffer.slice(OFFSET, OFFSET + textBytes + 24);
          assert.equal(new DataView(sealed.buffer).getBigUint64(0), BigInt(counter), library);
          assert.ok(text.equals(reference(sealed, library)), library);
          assert.ok(opener.open(buffer, OFFSET, sealed.length), library);
          assert.ok(text.equals(buffer.subarray(OFFSET + 8, OFFSET + 8 + textBytes)), library);
          // Bytes outside the datagram are not modified.
          assert.ok(buffer.subarray(0, OFFSET).every((byte) => byte === 0));
          assert.ok(buffer.subarray(OFFSET + textBytes + 24).every((byte) => byte === 0));
        });
        sealer.destroy();
        opener.destroy();
      }
    }),
    { numRuns: 60 },
  );
});

test('each AEAD implementation decrypts the datagrams of the others, even if they are reordered or repeated', () => {
  for (const from of available) {
    const sealer = from.makeSealer(KEY, SALT, CONTEXT);
    const sealed = Array.from({ length: 5 }, (_, i) => {
      const buffer = new Uint8Array(24 + 10).fill(i);
      sealer.seal(buffer, 0, 10);
      return buffer;
    });
    for (const to of available) {
      if (cipherOf(to.libraryName) !== cipherOf(from.libraryName)) continue;
      const opener = to.makeOpener(KEY, SALT, CONTEXT);
      for (const i of [4, 0, 0, 3, 1]) {
        const copy = (sealed[i] as Uint8Array).slice();
        assert.ok(opener.open(copy, 0, copy.length), `${from.libraryName} to ${to.libraryName}`);
        assert.ok(copy.subarray(8, 18).every((byte) => byte === i));
      }
    }
  }
});

test('decryption fails if a datagram is modified or truncated, or if the key, salt or context differs', () => {
  for (const { makeOpener, libraryName: library } of available) {
    const sealed = new Uint8Array(24 + 50);
    otherOf(library).makeSealer(KEY, SALT, CONTEXT).seal(sealed, 0, 50);
    const opener = makeOpener(KEY, SALT, CONTEXT);
    for (let bit = 0; bit < sealed.length * 8; bit++) {
      const forged = sealed.slice();
      forged[bit >> 3] = (forged[bit >> 3] as number) ^ (1 << (bit & 7));
      assert.equal(opener.open(forged, 0, forged.length), false, `${library}, bit ${bit}`);
    }
    for (let bytes = 0; bytes < sealed.length; bytes++) {
      assert.equal(opener.open(sealed.slice(), 0, bytes), false, `${library}, ${bytes} bytes`);
    }
    const other = (bytes: Uint8Array): Uint8Array => bytes.map((byte) => byte ^ 1);
    for (const wrong of [
      makeOpener(other(KEY), SALT, CONTEXT),
      makeOpener(KEY, other(SALT), CONTEXT),
      makeOpener(KEY, SALT, other(CONTEXT)),
    ]) {
      assert.equal(wrong.open(sealed.slice(), 0, sealed.length), false, library);
    }
    // The opener still works after failures.
    assert.equal(opener.open(sealed.slice(), 0, sealed.length), true, library);
  }
});

test('a cipher keeps its own copy of the key and stops working once destroyed', () => {
  for (const { makeSealer, makeOpener, libraryName: library } of available) {
    const given = [Buffer.from(KEY), Buffer.from(SALT), Buffer.from(CONTEXT)] as const;
    const sealer = makeSealer(...given);
    const opener = makeOpener(...given);
    for (const bytes of given) bytes.fill(0);
    const buffer = new Uint8Array(24 + 8).fill(3);
    sealer.seal(buffer, 0, 8);
    assert.deepEqual([...reference(buffer, library)], new Array(8).fill(3), library);
    assert.ok(opener.open(buffer.slice(), 0, buffer.length));
    for (const made of [sealer, opener, sealer, opener]) made.destroy();
    assert.throws(() => sealer.seal(new Uint8Array(32), 0, 8), /failed to encrypt datagram/);
    assert.equal(opener.open(buffer, 0, buffer.length), false);
  }
});

test('the AEAD wrappers reject offsets and lengths that are out of bounds', () => {
  for (const { makeSealer, makeOpener } of available) {
    const sealer = makeSealer(KEY, SALT, CONTEXT);
    const opener = makeOpener(KEY, SALT, CONTEXT);
    const buffer = new Uint8Array(64);
    const huge = new Uint8Array(70_000);
    for (const [at, bytes] of [
      [0, 41],
      [-1, 10],
      [41, 0],
      [0, -1],
    ] as const) {
      assert.throws(() => sealer.seal(buffer, at, bytes), RangeError, `${at} ${bytes}`);
      assert.throws(() => opener.open(buffer, at, 24 + Math.abs(bytes) + 40), RangeError);
    }
    const results = new Uint8Array(65);
    for (const [count, stride] of [
      [65, 40],
      [0, 40],
      [3, 21_000],
      [2, -1],
    ] as const) {
      assert.throws(() => sealer.sealBatch(buffer, 0, count, stride, 16, 16), RangeError);
      assert.throws(() => opener.openBatch(buffer, 0, count, stride, 40, 40, results), RangeError);
    }
    assert.throws(() => sealer.sealBatch(huge, 0, 65, 40, 16, 16), RangeError);
    assert.throws(() => sealer.seal(huge, 0, MAX_PLAINTEXT + 1), RangeError);
    assert.throws(() => opener.open(huge, 0, MAX_PLAINTEXT + 25), RangeError);
    assert.throws(() => makeSealer(KEY.subarray(1), SALT, CONTEXT), RangeError);
    assert.throws(() => makeOpener(KEY, SALT.subarray(1), CONTEXT), RangeError);
    assert.throws(() => makeSealer(KEY, SALT, CONTEXT.subarray(1)), RangeError);
  }
});
