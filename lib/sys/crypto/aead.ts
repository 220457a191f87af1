/**
 * Shared code for the AEAD (authenticated encryption) backends in this directory, which encrypt and
 * decrypt datagrams in place. A backend only has to implement batch encryption and decryption,
 * because a single datagram is processed as a batch of one.
 *
 * An encrypted datagram consists of an 8-byte big-endian nonce counter, the ciphertext, and a
 * 16-byte authentication tag.
 */
import {
  type AeadFactory,
  type AeadOpener,
  type AeadSealer,
  MAX_BATCH_DATAGRAMS,
} from '../../core/crypto/datagram-ciphers.ts';
import { type NativeMemory, NativeMemoryCache } from '../native-memory.ts';

export const AEAD_KEY_BYTES = 32;
export const AEAD_NONCE_SALT_BYTES = 4;
export const AEAD_NONCE_COUNTER_BYTES = 8;
export const AEAD_AAD_PREFIX_BYTES = 11;
export const TAG_BYTES = 16;
/**
 * Size of the AEAD associated data, which is a fixed per-key prefix followed by the 16-bit
 * plaintext length.
 */
export const AAD_BYTES = AEAD_AAD_PREFIX_BYTES + 2;
export const AEAD_OVERHEAD_BYTES = AEAD_NONCE_COUNTER_BYTES + TAG_BYTES;
/** Maximum datagram size including overhead, which must fit in a 16-bit length field. */
const MAX_BYTES = 0xffff;
/**
 * Maximum number of datagrams that one key may encrypt. The limit exists because only the low 32
 * bits of the nonce counter are used. Keys are normally replaced long before they reach it.
 */
const MAX_COUNT = 0x1_0000_0000;
const FAILED = 'failed to encrypt datagram';

/** The ciphers that Node's OpenSSL provides. */
export type OpensslCipher = 'aes-256-gcm' | 'chacha20-poly1305';

/**
 * A key that has been loaded into a crypto backend. Each instance either encrypts (seals) or
 * decrypts (opens), never both.
 */
export interface AeadBackendKey {
  /**
   * Encrypts or decrypts a batch of datagrams in place. Each datagram's nonce is derived from the
   * counter in its first 8 bytes.
   * @param bytes The length of every datagram except the last.
   * @param results Receives one entry per datagram: 1 for success or 0 for failure.
   */
  cryptBatch(
    memory: NativeMemory,
    offset: number,
    count: number,
    stride: number,
    bytes: number,
    lastBytes: number,
    results: Uint8Array,
  ): void;
  /** Wipes the key. It is called exactly once. */
  destroy(): void;
}

export type AeadKeyFactory = (
  isSealing: boolean,
  key: Uint8Array,
  salt: Uint8Array,
  context: Uint8Array,
) => AeadBackendKey;

export function createAeadFactory(libraryName: string, makeKey: AeadKeyFactory): AeadFactory {
  const make = (isSealing: boolean, [key, salt, context]: Secrets): AeadBackendKey => {
    const isRight =
      key.length === AEAD_KEY_BYTES &&
      salt.length === AEAD_NONCE_SALT_BYTES &&
      context.length === AEAD_AAD_PREFIX_BYTES;
    if (!isRight)
      throw new RangeError(
        'the encryption key, nonce salt or associated data has the wrong length',
      );
    return makeKey(isSealing, key, salt, context);
  };
  return {
    libraryName,
    makeSealer: (...secrets) => new BatchSealer(make(true, secrets)),
    makeOpener: (...secrets) => new BatchOpener(make(false, secrets)),
  };
}

type Secrets = [key: Uint8Array, salt: Uint8Array, context: Uint8Array];

/**
 * Validates a batch's offsets and lengths. Native calls take raw addresses, so a wrong length would
 * corrupt memory.
 */
function checkBatch(
  buffer: Uint8Array,
  offset: number,
  count: number,
  stride: number,
  bytes: number,
  lastBytes: number,
): void {
  const end = offset + (count - 1) * stride;
  const isInside =
    Math.min(offset, end) >= 0 && Math.max(offset + bytes, end + lastBytes) <= buffer.length;
  const isRight =
    Math.min(bytes, lastBytes) >= AEAD_OVERHEAD_BYTES && Math.max(bytes, lastBytes) <= MAX_BYTES;
  if (!isInside || !isRight || count < 1 || count > MAX_BATCH_DATAGRAMS) {
    throw new RangeError('invalid offset, length or count for a batch of encrypted datagrams');
  }
}

class BatchSealer implements AeadSealer {
  #key: AeadBackendKey | null;
  /** The nonce counter for the next datagram. */
  #nonceCounter = 0;
  readonly #results = new Uint8Array(MAX_BATCH_DATAGRAMS);
  readonly #buffers = new NativeMemoryCache();

  constructor(key: AeadBackendKey) {
    this.#key = key;
  }

  seal(buffer: Uint8Array, offset: number, plaintextBytes: number): void {
    this.sealBatch(buffer, offset, 1, 0, plaintextBytes, plaintextBytes);
  }

  sealBatch(
    buffer: Uint8Array,
    offset: number,
    count: number,
    stride: number,
    plaintextBytes: number,
    lastPlaintextBytes: number,
  ): void {
    const bytes = plaintextBytes + AEAD_OVERHEAD_BYTES;
    const lastBytes = lastPlaintextBytes + AEAD_OVERHEAD_BYTES;
    checkBatch(buffer, offset, count, stride, bytes, lastBytes);
    const key = this.#key;
    if (key === null || this.#nonceCounter + count > MAX_COUNT) throw new Error(FAILED);
    const memory = this.#buffers.wrap(buffer);
    for (let i = 0; i < count; i++) {
      memory.view.setInt32(offset + i * stride, 0);
      memory.view.setInt32(offset + i * stride + 4, this.#nonceCounter++ | 0);
    }
    const results = this.#results;
    key.cryptBatch(memory, offset, count, stride, bytes, lastBytes, results);
    for (let i = 0; i < count; i++) if (results[i] !== 1) throw new Error(FAILED);
  }

  destroy(): void {
    this.#key?.destroy();
    this.#key = null;
  }
}

class BatchOpener implements AeadOpener {
  #key: AeadBackendKey | null;
  readonly #result = new Uint8Array(1);
  readonly #buffers = new NativeMemoryCache();

  constructor(key: AeadBackendKey) {
    this.#key = key;
  }

  open(buffer: Uint8Array, offset: number, bytes: number): boolean {
    if (bytes < AEAD_OVERHEAD_BYTES) return false;
    this.openBatch(buffer, offset, 1, 0, bytes, bytes, this.#result);
    return this.#result[0] === 1;
  }

  openBatch(
    buffer: Uint8Array,
    offset: number,
    count: number,
    stride: number,
    bytes: number,
    lastBytes: number,
    results: Uint8Array,
  ): void {
    checkBatch(buffer, offset, count, stride, bytes, lastBytes);
    const memory = this.#buffers.wrap(buffer);
    if (this.#key === null) results.fill(0, 0, count);
    else this.#key.cryptBatch(memory, offset, count, stride, bytes, lastBytes, results);
  }

  destroy(): void {
    this.#key?.destroy();
    this.#key = null;
  }
}

/**
 * Writes the plaintext length into the AEAD associated data, as a big-endian 16-bit integer after
 * the fixed prefix.
 */
export function writePlaintextLengthToAad(
  aad: Uint8Array,
  offset: number,
  textBytes: number,
): void {
  aad[offset + AEAD_AAD_PREFIX_BYTES] = textBytes >>> 8;
  aad[offset + AEAD_AAD_PREFIX_BYTES + 1] = textBytes;
}
