/**
 * Byte helpers for the control plane: a bounds-checked big-endian reader for untrusted input, a
 * growable writer, and conversions. The data plane uses DataView on preallocated buffers instead
 * (see fastdp/).
 */
import { DecodeError } from './errors.ts';

/**
 * Decodes a hex string from a file or a peer, whose reader handles a `DecodeError` as corruption.
 * @throws {DecodeError} `hex-invalid` unless the string has an even number of hex digits.
 */
export function decodeHex(text: string): Uint8Array {
  try {
    return Uint8Array.fromHex(text);
  } catch {
    throw new DecodeError(
      'hex-invalid',
      'invalid hex string: expected an even number of hex digits',
    );
  }
}

export function concatBytes(...parts: readonly Uint8Array[]): Uint8Array {
  let total = 0;
  for (const part of parts) total += part.length;
  const out = new Uint8Array(total);
  let offset = 0;
  for (const part of parts) {
    out.set(part, offset);
    offset += part.length;
  }
  return out;
}

export function equalBytes(a: Uint8Array, b: Uint8Array): boolean {
  if (a.length !== b.length) return false;
  for (let i = 0; i < a.length; i++) if (a[i] !== b[i]) return false;
  return true;
}

/**
 * The threshold for `copyIfBackedByLargeBuffer`. A view is copied if the unused bytes in its
 * underlying buffer exceed the view's length plus this value.
 */
const MAX_WASTED_BYTES = 4096;

/**
 * Returns a copy of `bytes` if it is a small view of a much larger buffer, and otherwise returns
 * `bytes` itself. Call this before storing received bytes for a long time, because a view prevents
 * its whole buffer from being garbage-collected.
 */
export function copyIfBackedByLargeBuffer(bytes: Uint8Array): Uint8Array {
  const wasted = bytes.buffer.byteLength - bytes.length;
  // Avoid `slice`, which does not copy a Buffer.
  return wasted > bytes.length + MAX_WASTED_BYTES ? new Uint8Array(bytes) : bytes;
}

/**
 * Overwrites key material with zeros. This is best effort, because the JavaScript engine may
 * already have made copies.
 */
export function wipeBytes(bytes: Uint8Array): void {
  bytes.fill(0);
}

export const viewOf = (bytes: Uint8Array): DataView =>
  new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);

export function encodeUtf8(text: string): Uint8Array {
  return new Uint8Array(Buffer.from(text, 'utf8'));
}

/** Decodes UTF-8. Invalid sequences become U+FFFD, as in Weave Net 2. */
export function decodeUtf8(bytes: Uint8Array): string {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength).toString('utf8');
}

/** Reads big-endian fields from a buffer. Reading past the end throws a `truncated` DecodeError. */
export class ByteReader {
  readonly #bytes: Uint8Array;
  readonly #view: DataView;
  #offset: number;

  constructor(bytes: Uint8Array, offset = 0) {
    this.#bytes = bytes;
    this.#view = viewOf(bytes);
    this.#offset = offset;
  }

  get remainingBytes(): number {
    return this.#bytes.length - this.#offset;
  }

  u8(): number {
    return this.#view.getUint8(this.#advance(1));
  }

  u16be(): number {
    return this.#view.getUint16(this.#advance(2));
  }

  u32be(): number {
    return this.#view.getUint32(this.#advance(4));
  }

  /** Reads a 48-bit integer, such as a peer name or a MAC address. */
  u48be(): number {
    const at = this.#advance(6);
    return this.#view.getUint16(at) * 0x1_0000_0000 + this.#view.getUint32(at + 2);
  }

  u64be(): bigint {
    return this.#view.getBigUint64(this.#advance(8));
  }

  /** Returns the next `count` bytes as a view of the input, without copying. */
  bytes(count: number): Uint8Array {
    const at = this.#advance(count);
    return this.#bytes.subarray(at, at + count);
  }

  rest(): Uint8Array {
    return this.bytes(this.remainingBytes);
  }

  #advance(count: number): number {
    const at = this.#offset;
    if (count < 0 || count > this.#bytes.length - at) {
      throw new DecodeError(
        'truncated',
        `truncated input: expected ${count} bytes at offset ${at}, but only ${this.#bytes.length - at} remain`,
      );
    }
    this.#offset = at + count;
    return at;
  }
}

/** Maximum size of a buffer that is kept for reuse by the next `ByteWriter`. */
const MAX_SPARE_BYTES = 65_536;
const NO_VIEW = new DataView(new ArrayBuffer(0));

/**
 * A buffer left over from a finished `ByteWriter`, which the next `ByteWriter` reuses. Reuse pays
 * off because allocating a buffer takes longer than writing a typical message.
 */
let spare: DataView = NO_VIEW;

/** Writes big-endian fields to a buffer that doubles in size when it is full. */
export class ByteWriter {
  #bytes: Uint8Array;
  #view: DataView;
  #length = 0;

  constructor(initialBytes = 256) {
    this.#view =
      spare.byteLength < initialBytes ? new DataView(new ArrayBuffer(initialBytes)) : spare;
    if (this.#view === spare) spare = NO_VIEW;
    this.#bytes = new Uint8Array(this.#view.buffer);
  }

  get length(): number {
    return this.#length;
  }

  u8(value: number): this {
    const at = this.#grow(1);
    this.#view.setUint8(at, value);
    return this;
  }

  u16be(value: number): this {
    const at = this.#grow(2);
    this.#view.setUint16(at, value);
    return this;
  }

  u32be(value: number): this {
    const at = this.#grow(4);
    this.#view.setUint32(at, value);
    return this;
  }

  u48be(value: number): this {
    const at = this.#grow(6);
    this.#view.setUint16(at, Math.floor(value / 0x1_0000_0000));
    this.#view.setUint32(at + 2, value >>> 0);
    return this;
  }

  u64be(value: bigint): this {
    const at = this.#grow(8);
    this.#view.setBigUint64(at, value);
    return this;
  }

  bytes(value: Uint8Array): this {
    const at = this.#grow(value.length);
    this.#bytes.set(value, at);
    return this;
  }

  /** Returns a copy of the bytes written so far, and resets the writer. */
  finish(): Uint8Array {
    const written = this.#bytes.slice(0, this.#length);
    const { byteLength } = this.#view;
    if (byteLength > spare.byteLength && byteLength <= MAX_SPARE_BYTES) spare = this.#view;
    this.#view = NO_VIEW;
    this.#bytes = new Uint8Array(NO_VIEW.buffer);
    this.#length = 0;
    return written;
  }

  /**
   * Reserves `count` bytes and returns their offset. This may replace the buffer, so callers must
   * read `#view` and `#bytes` only after the call.
   */
  #grow(count: number): number {
    const at = this.#length;
    const needed = at + count;
    if (needed > this.#bytes.length) {
      const next = new Uint8Array(Math.max(needed, this.#bytes.length * 2));
      next.set(this.#bytes);
      this.#bytes = next;
      this.#view = new DataView(next.buffer);
    }
    this.#length = needed;
    return at;
  }
}
