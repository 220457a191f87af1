/**
 * AEAD ciphers in place: what all libraries beside this file have in common. A library only has to
 * process a group of datagrams; a single one is a group too.
 *
 *   datagram: 0 counter u64be · 8 text · tag (16)
 */
import {
  type AeadFactory,
  type AeadOpener,
  type AeadSealer,
  MAX_GROUP,
} from '../../core/crypto/datagram-ciphers.js';
import { AddressCache } from '../memory.js';

export const KEY_BYTES = 32;
export const SALT_BYTES = 4;
export const COUNTER_BYTES = 8;
export const CONTEXT_BYTES = 11;
export const TAG_BYTES = 16;
/** Context and length. */
export const AAD_BYTES = CONTEXT_BYTES + 2;
export const OVERHEAD = COUNTER_BYTES + TAG_BYTES;
/** The length field has 16 bits and counts the overhead too. */
const MAX_BYTES = 0xffff;
/** After 32 bits the counter would begin again. Keys change long before. */
const MAX_COUNT = 0x1_0000_0000;
const FAILED = 'sealing failed';

/** One key of a library, for one direction. */
export interface LibraryKey {
  /**
   * Seals or opens in place with the counter that each datagram begins with.
   * @param bytes of all datagrams but the last. @param results 1: done, 0: failed or forged.
   */
  run(
    buffer: Uint8Array,
    offset: number,
    count: number,
    stride: number,
    bytes: number,
    lastBytes: number,
    results: Uint8Array,
  ): void;
  /** Called once. */
  destroy(): void;
}

export type MakeKey = (
  isSealing: boolean,
  key: Uint8Array,
  salt: Uint8Array,
  context: Uint8Array,
) => LibraryKey;

export function aeadOver(library: string, makeKey: MakeKey): AeadFactory {
  const make = (isSealing: boolean, [key, salt, context]: Secrets): LibraryKey => {
    const isRight =
      key.length === KEY_BYTES && salt.length === SALT_BYTES && context.length === CONTEXT_BYTES;
    if (!isRight) throw new RangeError('a key, salt or context has a wrong length');
    return makeKey(isSealing, key, salt, context);
  };
  return {
    library,
    makeSealer: (...secrets) => new Sealer(make(true, secrets)),
    makeOpener: (...secrets) => new Opener(make(false, secrets)),
  };
}

type Secrets = [key: Uint8Array, salt: Uint8Array, context: Uint8Array];

/** Calls by address have no bounds check: a wrong length would reach other memory. */
function checkGroup(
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
  const isRight = Math.min(bytes, lastBytes) >= OVERHEAD && Math.max(bytes, lastBytes) <= MAX_BYTES;
  if (!isInside || !isRight || count < 1 || count > MAX_GROUP) {
    throw new RangeError('a length or offset is out of range');
  }
}

class Sealer implements AeadSealer {
  #key: LibraryKey | null;
  /** Of the next datagram. */
  #counter = 0;
  readonly #results = new Uint8Array(MAX_GROUP);
  readonly #buffers = new AddressCache();

  constructor(key: LibraryKey) {
    this.#key = key;
  }

  seal(buffer: Uint8Array, offset: number, plaintextBytes: number): void {
    this.sealGroup(buffer, offset, 1, 0, plaintextBytes, plaintextBytes);
  }

  sealGroup(
    buffer: Uint8Array,
    offset: number,
    count: number,
    stride: number,
    plaintextBytes: number,
    lastPlaintextBytes: number,
  ): void {
    const bytes = plaintextBytes + OVERHEAD;
    const lastBytes = lastPlaintextBytes + OVERHEAD;
    checkGroup(buffer, offset, count, stride, bytes, lastBytes);
    const key = this.#key;
    if (key === null || this.#counter + count > MAX_COUNT) throw new Error(FAILED);
    const view = this.#buffers.viewOf(buffer);
    for (let i = 0; i < count; i++) {
      view.setInt32(offset + i * stride, 0);
      view.setInt32(offset + i * stride + 4, this.#counter++ | 0);
    }
    const results = this.#results;
    key.run(buffer, offset, count, stride, bytes, lastBytes, results);
    for (let i = 0; i < count; i++) if (results[i] !== 1) throw new Error(FAILED);
  }

  destroy(): void {
    this.#key?.destroy();
    this.#key = null;
  }
}

class Opener implements AeadOpener {
  #key: LibraryKey | null;
  readonly #result = new Uint8Array(1);

  constructor(key: LibraryKey) {
    this.#key = key;
  }

  open(buffer: Uint8Array, offset: number, bytes: number): boolean {
    if (bytes < OVERHEAD) return false;
    this.openGroup(buffer, offset, 1, 0, bytes, bytes, this.#result);
    return this.#result[0] === 1;
  }

  openGroup(
    buffer: Uint8Array,
    offset: number,
    count: number,
    stride: number,
    bytes: number,
    lastBytes: number,
    results: Uint8Array,
  ): void {
    checkGroup(buffer, offset, count, stride, bytes, lastBytes);
    if (this.#key === null) results.fill(0, 0, count);
    else this.#key.run(buffer, offset, count, stride, bytes, lastBytes, results);
  }

  destroy(): void {
    this.#key?.destroy();
    this.#key = null;
  }
}

/** Additional data of a datagram: context ‖ length of its text u16be. */
export function setTextLength(aad: Uint8Array, offset: number, textBytes: number): void {
  aad[offset + CONTEXT_BYTES] = textBytes >>> 8;
  aad[offset + CONTEXT_BYTES + 1] = textBytes;
}
