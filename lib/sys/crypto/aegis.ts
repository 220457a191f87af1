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

import { type AeadFactory, MAX_BATCH_DATAGRAMS } from '../../core/crypto/datagram-ciphers.ts';
import { resolvePackageFile } from '../../core/io/package-file.ts';
import { NativeMemory } from '../native-memory.ts';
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
} from './aead.ts';
import { readCpuFeatures } from './cpu-features.ts';
import { findNativeFunctionAddress, NativeCallBatch } from './native-call-batch.ts';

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
    const features = readCpuFeatures();
    if (!features.has('aes') || (process.arch === 'x64' && !features.has('avx'))) return null;
    const library = resolvePackageFile(import.meta.url, `dist/aegis/${process.arch}.so`);
    const sharedFor = (name: string): AegisBackendState => ({
      calls: createCallBatch(),
      cipherFunctionAddress: findNativeFunctionAddress(name, library),
      nonces: new NativeMemory(MAX_BATCH_DATAGRAMS * NONCE_BYTES),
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
interface AegisBackendState {
  readonly calls: NativeCallBatch;
  readonly cipherFunctionAddress: number;
  readonly nonces: NativeMemory;
}

class AegisKey implements AeadBackendKey {
  readonly #backend: AegisBackendState;
  readonly #isSealing: boolean;
  readonly #key = new NativeMemory(AEAD_KEY_BYTES);
  readonly #salt: Uint8Array;
  /**
   * Two copies of the associated data, which includes the plaintext length. The second copy is used
   * only for a shorter last datagram of a batch.
   */
  readonly #associatedData = new NativeMemory(2 * AAD_SPACE);
  readonly #ownerId: number;

  constructor(
    shared: AegisBackendState,
    isSealing: boolean,
    key: Uint8Array,
    salt: Uint8Array,
    context: Uint8Array,
  ) {
    this.#backend = shared;
    this.#isSealing = isSealing;
    this.#key.bytes.set(key);
    this.#salt = new Uint8Array(salt);
    for (const at of [0, AAD_SPACE]) this.#associatedData.bytes.set(context, at);
    this.#ownerId = shared.calls.allocateOwnerId();
  }

  cryptBatch(
    memory: NativeMemory,
    offset: number,
    count: number,
    stride: number,
    bytes: number,
    lastBytes: number,
    results: Uint8Array,
  ): void {
    const { calls, nonces } = this.#backend;
    writePlaintextLengthToAad(this.#associatedData.bytes, 0, bytes - AEAD_OVERHEAD_BYTES);
    const { view } = memory;
    // The encrypt function takes the tag before the input, and the decrypt function takes it after.
    const tagAt = this.#isSealing ? 2 : 4;
    const textAt = this.#isSealing ? 4 : 2;
    for (let i = 0; i < count; i++) {
      const isLast = i === count - 1;
      const at = offset + i * stride;
      const counterAt = i * NONCE_BYTES + AEAD_NONCE_SALT_BYTES;
      nonces.view.setInt32(counterAt, view.getInt32(at));
      nonces.view.setInt32(counterAt + 4, view.getInt32(at + 4));
      if (calls.claimCall(i, this.#ownerId)) this.#setConstants(i);
      const text = at + AEAD_NONCE_COUNTER_BYTES;
      const textBytes = (isLast ? lastBytes : bytes) - AEAD_OVERHEAD_BYTES;
      calls.setCallPointer(i, 1, memory, text);
      calls.setCallPointer(i, tagAt, memory, text + textBytes);
      calls.setCallPointer(i, textAt, memory, text);
      calls.setCallWord(i, textAt + 1, textBytes);
    }
    if (lastBytes === bytes) calls.run(count);
    else this.#runWithShortLast(count, lastBytes);
    for (let i = 0; i < count; i++) results[i] = calls.result(i) === 0 ? 1 : 0;
  }

  /** Runs a batch whose last datagram has a different length, and so its own associated data. */
  #runWithShortLast(count: number, lastBytes: number): void {
    const { calls } = this.#backend;
    const aad = this.#associatedData;
    writePlaintextLengthToAad(aad.bytes, AAD_SPACE, lastBytes - AEAD_OVERHEAD_BYTES);
    calls.setCallPointer(count - 1, 6, aad, AAD_SPACE);
    calls.run(count);
    calls.setCallPointer(count - 1, 6, aad, 0);
  }

  #setConstants(call: number): void {
    const { calls, cipherFunctionAddress, nonces } = this.#backend;
    nonces.bytes.set(this.#salt, call * NONCE_BYTES);
    calls.setCallWord(call, 0, cipherFunctionAddress);
    calls.setCallWord(call, this.#isSealing ? 3 : 5, TAG_BYTES);
    calls.setCallPointer(call, 6, this.#associatedData, 0);
    calls.setCallWord(call, 7, AAD_BYTES);
    calls.setCallPointer(call, 8, nonces, call * NONCE_BYTES);
    calls.setCallPointer(call, 9, this.#key, 0);
  }

  destroy(): void {
    this.#key.bytes.fill(0);
  }
}
