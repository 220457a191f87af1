/**
 * Reads and writes gob's primitive types, which are all based on variable-length unsigned integers.
 * Source: spec/weave-net-2/wire-protocol.md 2.1.
 */
import type { ByteWriter } from '../bytes.ts';
import { DecodeError } from '../errors.ts';

/** IDs of the built-in types, which need no definition. */
export const BUILTIN_TYPE_IDS = {
  bool: 1,
  int: 2,
  uint: 3,
  float: 4,
  bytes: 5,
  string: 6,
  complex: 7,
};
/** The lowest type ID that a definition may use. */
export const MIN_DEFINABLE_TYPE_ID = 64;
/** The lowest type ID that a Go process assigns. */
export const FIRST_USER_TYPE_ID = 65;

/**
 * The number of message bytes that each list or map element is assumed to need. A gob message may
 * contain at most `FREE_ELEMENTS + messageBytes / BYTES_PER_ELEMENT` elements. The value is based
 * on the size of an encoded peer name, which is six or seven bytes.
 */
const BYTES_PER_ELEMENT = 6;
/**
 * The number of list and map elements that any gob message may contain, regardless of its size.
 * Larger messages may contain more; see BYTES_PER_ELEMENT.
 */
const FREE_ELEMENTS = 2 ** 14;

/**
 * Maximum total number of list and map elements in one gob message. Legitimate messages stay below
 * this limit even at the maximum control frame size of 10 MiB.
 */
const MAX_ELEMENTS_PER_MESSAGE = 2 ** 20;
const TWO_32 = 2 ** 32;

export function writeUint(writer: ByteWriter, value: number): void {
  if (value < 128) {
    writer.u8(value);
    return;
  }
  let count = 1;
  for (let rest = Math.floor(value / 256); rest > 0; rest = Math.floor(rest / 256)) count++;
  writer.u8(256 - count);
  for (let i = count - 1; i >= 0; i--) writer.u8(Math.floor(value / 256 ** i) % 256);
}

export function writeUintBig(writer: ByteWriter, value: bigint): void {
  if (value <= BigInt(Number.MAX_SAFE_INTEGER)) {
    writeUint(writer, Number(value));
    return;
  }
  let count = 7;
  while (value >> BigInt(8 * count) !== 0n) count++;
  writer.u8(256 - count);
  for (let i = count - 1; i >= 0; i--) writer.u8(Number((value >> BigInt(8 * i)) & 0xffn));
}

export function writeInt(writer: ByteWriter, value: bigint): void {
  writeUintBig(writer, value < 0n ? ((-value - 1n) << 1n) | 1n : value << 1n);
}

/** Writes a small signed integer, such as a type ID. */
export function writeSmallInt(writer: ByteWriter, value: number): void {
  writeUint(writer, value < 0 ? (-value - 1) * 2 + 1 : value * 2);
}

/** Reads gob primitives from a single message, with bounds checks. */
export class GobReader {
  readonly #bytes: Uint8Array;
  #offset = 0;
  /**
   * The high and low 32 bits of the last integer read. Using two numbers avoids allocating a
   * bigint.
   */
  #lastUintHigh = 0;
  #lastUintLow = 0;
  /**
   * Total number of list and map elements in the message so far. The `count` method uses it to
   * enforce the limit per message.
   */
  #elementCount = 0;

  constructor(message: Uint8Array) {
    this.#bytes = message;
  }

  get offset(): number {
    return this.#offset;
  }

  get remainingBytes(): number {
    return this.#bytes.length - this.#offset;
  }

  /**
   * Reads an unsigned integer.
   * @throws {DecodeError} `gob-integer-range` if the value exceeds Number.MAX_SAFE_INTEGER.
   */
  uint(): number {
    this.#readUint();
    if (this.#lastUintHigh >= 2 ** 21) throw createIntegerRangeError();
    return this.#lastUintHigh * TWO_32 + this.#lastUintLow;
  }

  uintBig(): bigint {
    this.#readUint();
    return (BigInt(this.#lastUintHigh) << 32n) | BigInt(this.#lastUintLow);
  }

  /** Reads a boolean. Any non-zero integer is true. */
  bool(): boolean {
    this.#readUint();
    return this.#lastUintHigh !== 0 || this.#lastUintLow !== 0;
  }

  int(): bigint {
    const raw = this.uintBig();
    return (raw & 1n) === 0n ? raw >> 1n : -(raw >> 1n) - 1n;
  }

  /** Reads a signed 32-bit integer, such as a type ID. */
  smallInt(): number {
    const raw = this.uint();
    if (raw >= TWO_32) throw createIntegerRangeError();
    return raw % 2 === 0 ? raw / 2 : -(raw - 1) / 2 - 1;
  }

  /** Reads a length-prefixed byte string and returns it as a view of the message. */
  bytes(): Uint8Array {
    const length = this.uint();
    if (length > this.remainingBytes) {
      throw new DecodeError(
        'truncated',
        `truncated gob message: expected a value of ${length} bytes, but only ${this.remainingBytes} remain`,
      );
    }
    const start = this.#offset;
    this.#offset += length;
    return this.#bytes.subarray(start, this.#offset);
  }

  /**
   * Reads the element count of a list or map, and checks that it is plausible. The count must not
   * exceed the remaining bytes, because every element takes at least one byte. The total for the
   * message is also limited in proportion to the message size. Without that limit, an attacker
   * could exhaust memory with one-byte elements that each decode to a large object.
   * @param maxElements Maximum number of elements in this list or map.
   * @param limit Maximum number of elements in the whole message.
   * @throws {DecodeError} `gob-count` if a limit is exceeded.
   */
  elementCount(maxElements = Infinity, limit = MAX_ELEMENTS_PER_MESSAGE): number {
    const count = this.uint();
    this.#elementCount += count;
    const plausible = FREE_ELEMENTS + this.#bytes.length / BYTES_PER_ELEMENT;
    const isTooLong = count > this.remainingBytes || count > maxElements;
    if (isTooLong || this.#elementCount > Math.min(limit, plausible)) {
      throw new DecodeError(
        'gob-count',
        `gob list or map has too many elements: ${count} declared, with ${this.remainingBytes} bytes left in the message`,
      );
    }
    return count;
  }

  #readUint(): void {
    const first = this.#byte();
    this.#lastUintHigh = 0;
    this.#lastUintLow = first;
    if (first < 128) return;
    const count = 256 - first;
    if (count > 8) throw createIntegerRangeError();
    this.#lastUintLow = 0;
    for (let i = 0; i < count; i++) {
      this.#lastUintHigh = ((this.#lastUintHigh << 8) | (this.#lastUintLow >>> 24)) >>> 0;
      this.#lastUintLow = ((this.#lastUintLow << 8) | this.#byte()) >>> 0;
    }
  }

  #byte(): number {
    const byte = this.#bytes[this.#offset];
    if (byte === undefined)
      throw new DecodeError('truncated', 'gob message ends in the middle of a value');
    this.#offset++;
    return byte;
  }
}

export function createIntegerRangeError(): DecodeError {
  return new DecodeError('gob-integer-range', 'gob integer is out of range');
}
