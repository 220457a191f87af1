/**
 * In-place AEGIS-256 (RFC 10032) with 16-byte tags, using libaegis. It is twice as fast as
 * AES-256-GCM per datagram. It is used only on CPUs with AES instructions, because the software
 * fallback is slow and leaks secrets through timing. deploy/package/libaegis.sh builds the library.
 *
 *   int aegis256_encrypt_detached(out, tag, tag bytes, in, bytes, aad, aad bytes, nonce, key)
 *   int aegis256_decrypt_detached(out, in, bytes, tag, tag bytes, aad, aad bytes, nonce, key)
 *
 * Source: aegis256.h. The 32-byte nonce is salt ‖ counter ‖ zeros.
 */

import { readFileSync } from 'node:fs';
import { type AeadFactory, MAX_BATCH_DATAGRAMS } from '../../core/crypto/datagram-ciphers.js';
import { resolvePackageFile } from '../../core/io/package-file.js';
import { BufferAddressCache, NativeMemory } from '../native-memory.js';
import {
  AAD_BYTES,
  AEAD_KEY_BYTES,
  AEAD_NONCE_COUNTER_BYTES,
  AEAD_NONCE_SALT_BYTES,
  AEAD_OVERHEAD_BYTES,
  type AeadBackendKey,
  createAeadFactory,
  TAG_BYTES,
  writePlaintextLengthToAad,
} from './aead.js';
import { findNativeFunctionAddress, NativeCallBatch } from './native-call-batch.js';

const NONCE_BYTES = 32;
/** Number of bytes reserved for one copy of the AEAD associated data. */
const AAD_SPACE = 16;

/**
 * Loads the AEGIS-256 backend. Returns null if the library is missing or the CPU lacks the required
 * instructions.
 */
export function loadAegisBackend(
  createCallBatch = () => new NativeCallBatch(),
): AeadFactory | null {
  try {
    if (!hasFeatures(process.arch === 'x64' ? ['aes', 'avx'] : ['aes'])) return null;
    const library = resolvePackageFile(import.meta.url, `dist/aegis/${process.arch}.so`);
    const sharedFor = (name: string): Shared => ({
      calls: createCallBatch(),
      cipher: findNativeFunctionAddress(name, library),
      nonces: NativeMemory.low(MAX_BATCH_DATAGRAMS * NONCE_BYTES),
      buffers: new BufferAddressCache(),
    });
    const sealing = sharedFor('aegis256_encrypt_detached');
    const opening = sharedFor('aegis256_decrypt_detached');
    return createAeadFactory(
      'libaegis',
      (isSealing, ...keyMaterial) =>
        new AegisKey(isSealing ? sealing : opening, isSealing, ...keyMaterial),
    );
  } catch {
    return null;
  }
}

/**
 * The call list and buffers that a thread's AEGIS keys share. Encryption and decryption have
 * separate instances. This avoids rewriting the constant call arguments whenever the thread
 * switches between encrypting and decrypting.
 */
interface Shared {
  readonly calls: NativeCallBatch;
  readonly cipher: number;
  readonly nonces: NativeMemory;
  readonly buffers: BufferAddressCache;
}

class AegisKey implements AeadBackendKey {
  readonly #shared: Shared;
  readonly #isSealing: boolean;
  readonly #key = new NativeMemory(AEAD_KEY_BYTES);
  readonly #salt: Uint8Array;
  /**
   * Two copies of the associated data, which includes the plaintext length. The first copy is used
   * for every datagram of a batch except the last. The second copy is used for the last datagram,
   * which may be shorter.
   */
  readonly #aads = new NativeMemory(2 * AAD_SPACE);
  readonly #ownerId: number;

  constructor(
    shared: Shared,
    isSealing: boolean,
    key: Uint8Array,
    salt: Uint8Array,
    context: Uint8Array,
  ) {
    this.#shared = shared;
    this.#isSealing = isSealing;
    this.#key.bytes.set(key);
    this.#salt = new Uint8Array(salt);
    for (const at of [0, AAD_SPACE]) this.#aads.bytes.set(context, at);
    this.#ownerId = shared.calls.newOwner();
  }

  run(
    buffer: Uint8Array,
    offset: number,
    count: number,
    stride: number,
    bytes: number,
    lastBytes: number,
    results: Uint8Array,
  ): void {
    const { buffers, calls, nonces } = this.#shared;
    writePlaintextLengthToAad(this.#aads.bytes, 0, bytes - AEAD_OVERHEAD_BYTES);
    writePlaintextLengthToAad(this.#aads.bytes, AAD_SPACE, lastBytes - AEAD_OVERHEAD_BYTES);
    const view = buffers.viewOf(buffer);
    const address = buffers.of(buffer);
    // The encrypt function takes the tag before the input, and the decrypt function takes it after.
    const tagAt = this.#isSealing ? 2 : 4;
    const textAt = this.#isSealing ? 4 : 2;
    for (let i = 0; i < count; i++) {
      const isLast = i === count - 1;
      const at = offset + i * stride;
      const counterAt = i * NONCE_BYTES + AEAD_NONCE_SALT_BYTES;
      nonces.view.setInt32(counterAt, view.getInt32(at));
      nonces.view.setInt32(counterAt + 4, view.getInt32(at + 4));
      if (calls.claim(i, this.#ownerId)) this.#setConstants(i);
      const text = address + at + AEAD_NONCE_COUNTER_BYTES;
      const textBytes = (isLast ? lastBytes : bytes) - AEAD_OVERHEAD_BYTES;
      calls.set(i, 1, text);
      calls.set(i, tagAt, text + textBytes);
      calls.set(i, textAt, text);
      calls.set(i, textAt + 1, textBytes);
      calls.set(i, 6, this.#aads.address + (isLast ? AAD_SPACE : 0));
    }
    calls.run(count);
    for (let i = 0; i < count; i++) results[i] = calls.result(i) === 0 ? 1 : 0;
  }

  #setConstants(call: number): void {
    const { calls, cipher, nonces } = this.#shared;
    nonces.bytes.set(this.#salt, call * NONCE_BYTES);
    calls.set(call, 0, cipher);
    calls.set(call, this.#isSealing ? 3 : 5, TAG_BYTES);
    calls.set(call, 7, AAD_BYTES);
    calls.set(call, 8, nonces.address + call * NONCE_BYTES);
    calls.set(call, 9, this.#key.address);
  }

  destroy(): void {
    this.#key.bytes.fill(0);
  }
}

/** Returns whether /proc/cpuinfo lists all the given CPU features, such as `aes` and `avx`. */
function hasFeatures(wanted: readonly string[]): boolean {
  const line = /^(?:flags|Features)\s*:(.*)$/m.exec(readFileSync('/proc/cpuinfo', 'utf8'))?.[1];
  const features = new Set(line?.split(' '));
  return wanted.every((feature) => features.has(feature));
}
