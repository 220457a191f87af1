/**
 * The fallback backend for AES-256-GCM and ChaCha20-Poly1305, using node:crypto. It works
 * everywhere, but is ten times slower than the native backends.
 */
import { type CipherGCMTypes, createCipheriv, createDecipheriv } from 'node:crypto';
import type { AeadFactory } from '../../core/crypto/datagram-ciphers.ts';
import type { NativeMemory } from '../native-memory.ts';
import {
  AAD_BYTES,
  AEAD_NONCE_COUNTER_BYTES,
  AEAD_NONCE_SALT_BYTES,
  AEAD_OVERHEAD_BYTES,
  type AeadBackendKey,
  createAeadFactory,
  type OpensslCipher,
  TAG_BYTES,
  writePlaintextLengthToAad,
} from './aead.ts';

export function createNodeCryptoBackend(cipher: OpensslCipher): AeadFactory {
  return createAeadFactory('node:crypto', (...given) => new NodeCryptoKey(cipher, ...given));
}

class NodeCryptoKey implements AeadBackendKey {
  /** The cipher. Its type is narrowed to select one overload, as both ciphers share an API. */
  readonly #cipher: CipherGCMTypes;
  readonly #isSealing: boolean;
  readonly #key: Uint8Array;
  readonly #nonce = new Uint8Array(AEAD_NONCE_SALT_BYTES + AEAD_NONCE_COUNTER_BYTES);
  readonly #aad = new Uint8Array(AAD_BYTES);

  constructor(
    cipher: OpensslCipher,
    isSealing: boolean,
    key: Uint8Array,
    salt: Uint8Array,
    context: Uint8Array,
  ) {
    this.#cipher = cipher as CipherGCMTypes;
    this.#isSealing = isSealing;
    this.#key = new Uint8Array(key);
    this.#nonce.set(salt);
    this.#aad.set(context);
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
    for (let i = 0; i < count; i++) {
      const at = offset + i * stride;
      const datagram = memory.bytes.subarray(at, at + (i === count - 1 ? lastBytes : bytes));
      this.#nonce.set(datagram.subarray(0, AEAD_NONCE_COUNTER_BYTES), AEAD_NONCE_SALT_BYTES);
      writePlaintextLengthToAad(this.#aad, 0, datagram.length - AEAD_OVERHEAD_BYTES);
      const text = datagram.subarray(AEAD_NONCE_COUNTER_BYTES, datagram.length - TAG_BYTES);
      const tag = datagram.subarray(datagram.length - TAG_BYTES);
      results[i] = (this.#isSealing ? this.#seal(text, tag) : this.#open(text, tag)) ? 1 : 0;
    }
  }

  #seal(text: Uint8Array, tag: Uint8Array): boolean {
    const cipher = createCipheriv(this.#cipher, this.#key, this.#nonce);
    cipher.setAAD(this.#aad);
    text.set(cipher.update(text));
    cipher.final();
    tag.set(cipher.getAuthTag());
    return true;
  }

  #open(text: Uint8Array, tag: Uint8Array): boolean {
    const options = { authTagLength: TAG_BYTES };
    const cipher = createDecipheriv(this.#cipher, this.#key, this.#nonce, options);
    cipher.setAAD(this.#aad);
    cipher.setAuthTag(tag);
    const opened = cipher.update(text);
    try {
      cipher.final();
    } catch {
      return false;
    }
    text.set(opened);
    return true;
  }

  destroy(): void {
    this.#key.fill(0);
  }
}
