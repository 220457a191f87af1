/**
 * Decodes gob streams using schemas. Like Go's decoder, it tolerates unknown fields, missing fields
 * and extra bytes after a value. Unlike Go's decoder, it always reports truncated input as an
 * error.
 * Source: spec/weave-net-2/wire-protocol.md 2.2 to 2.4.
 */

import { decodeUtf8 } from '../bytes.ts';
import { DecodeError } from '../errors.ts';
import { GobEncoder } from './encoder.ts';
import { BUILTIN_TYPE_IDS, createIntegerRangeError, GobReader } from './reader.ts';
import {
  createZeroValueStruct,
  type IntegerNode,
  type ListNode,
  type MapNode,
  type Schema,
  type SchemaNode,
  type StructNode,
} from './schema.ts';
import { readGobStruct, WireTypeRegistry } from './wire-types.ts';

type Read = (reader: GobReader) => unknown;

/**
 * Decodes the messages of a gob stream one at a time. The caller must remove each message's length
 * prefix first. The decoder remembers the stream's type definitions, and cannot be used after an
 * error.
 */
export class GobMessageDecoder {
  readonly #types = new WireTypeRegistry();
  /**
   * A cache of decoding functions, keyed first by schema and then by gob type ID. It holds at most
   * one function for each combination of a schema and a type in the stream.
   */
  readonly #readers = new Map<SchemaNode, Map<number, Read>>();

  /**
   * Decodes one message. Returns its value, or undefined if the message is a type definition.
   * @throws {DecodeError} `truncated` or a `gob-…` code if the message is malformed.
   */
  decode<T>(message: Uint8Array, schema: Schema<T>): T | undefined {
    if (message.length === 0) throw new DecodeError('gob-message-empty', 'gob message is empty');
    const reader = new GobReader(message);
    const id = reader.smallInt();
    if (id < 0) {
      this.#types.define(-id, reader);
      return undefined;
    }
    const read = this.#readerFor(schema.node, id);
    // In gob, a top-level value that is not a struct is preceded by a zero byte.
    if (schema.node.kind !== 'struct' && reader.uint() !== 0) {
      throw new DecodeError('gob-top-level', 'missing zero byte before a non-struct gob value');
    }
    return read(reader) as T;
  }

  #readerFor(node: SchemaNode, id: number): Read {
    const byId = this.#readers.getOrInsertComputed(node, () => new Map());
    return byId.getOrInsertComputed(id, () => this.#compile(node, id));
  }

  #compile(node: SchemaNode, id: number): Read {
    switch (node.kind) {
      case 'bool':
        return scalar(id, BUILTIN_TYPE_IDS.bool, (reader) => reader.bool());
      case 'string':
        return scalar(id, BUILTIN_TYPE_IDS.string, (reader) => decodeUtf8(reader.bytes()));
      case 'bytes':
        return scalar(id, BUILTIN_TYPE_IDS.bytes, (reader) => reader.bytes());
      case 'uint':
        return scalar(id, BUILTIN_TYPE_IDS.uint, uintReader(node));
      case 'int':
        return scalar(id, BUILTIN_TYPE_IDS.int, intReader(node));
      case 'optional':
        return this.#readerFor(node.inner, id);
      case 'struct':
        return this.#compileStruct(node, id);
      case 'map':
        return this.#compileMap(node, id);
      default:
        return this.#compileList(node, id);
    }
  }

  #compileStruct(node: StructNode, id: number): Read {
    const type = this.#types.get(id);
    if (type?.kind !== 'struct') throw mismatch(node.kind, id, type?.kind);
    const known = new Map(node.fields);
    const fields = type.fields.map((field) => {
      const child = known.get(field.name);
      if (child !== undefined) {
        return { name: field.name, read: this.#readerFor(child, field.typeId), typeId: 0 };
      }
      this.#types.requireDefined(field.typeId);
      return { name: field.name, read: null, typeId: field.typeId };
    });
    if (fields.length > 0 && fields.every((field) => field.read === null)) {
      throw new DecodeError(
        'gob-type-mismatch',
        `gob type mismatch: the received struct has no fields in common with ${node.name}`,
      );
    }
    return (reader) => {
      const value = createZeroValueStruct(node);
      readGobStruct(reader, fields.length, (number) => {
        const field = fields[number] as (typeof fields)[number];
        if (field.read === null) this.#types.skipValue(field.typeId, reader);
        else value[field.name] = field.read(reader);
      });
      return value;
    };
  }

  #compileMap(node: MapNode, id: number): Read {
    const type = this.#types.get(id);
    if (type?.kind !== 'map') throw mismatch(node.kind, id, type?.kind);
    const readKey = this.#readerFor(node.key, type.key);
    const readValue = this.#readerFor(node.value, type.value);
    const readPair = (reader: GobReader) => [readKey(reader), readValue(reader)] as const;
    return (reader) => {
      const pairs = readElements(reader, node.maxElements, readPair);
      return node.asPairs ? pairs : new Map(pairs);
    };
  }

  #compileList(node: ListNode, id: number): Read {
    const type = this.#types.get(id);
    if (type?.kind !== node.kind) throw mismatch(node.kind, id, type?.kind);
    const readElement = this.#readerFor(node.element, type.element);
    return (reader) => readElements(reader, node.maxElements, readElement);
  }
}

/**
 * Decodes a complete stream, such as a gossip payload. The decoder cannot be used after an error.
 */
export class GobDecoder {
  readonly #messageDecoder = new GobMessageDecoder();
  readonly #bytes: Uint8Array;
  #offset = 0;

  /**
   * Creates a decoder for a complete stream. Decoded byte slices are views of `bytes`, not copies.
   */
  constructor(bytes: Uint8Array) {
    this.#bytes = bytes;
  }

  /** Whether all messages have been read. */
  get isAtEnd(): boolean {
    return this.#offset >= this.#bytes.length;
  }

  /**
   * Decodes the next value in the stream.
   * @throws {DecodeError} `gob-end` if no value remains, or another code if the stream is
   *   malformed.
   */
  next<T>(schema: Schema<T>): T {
    while (!this.isAtEnd) {
      const value = this.#messageDecoder.decode(this.#nextMessage(), schema);
      if (value !== undefined) return value;
    }
    throw new DecodeError('gob-end', 'unexpected end of gob stream');
  }

  #nextMessage(): Uint8Array {
    const reader = new GobReader(this.#bytes.subarray(this.#offset));
    const message = reader.bytes();
    this.#offset += reader.offset;
    return message;
  }
}

function scalar(id: number, expected: number, read: Read): Read {
  if (id !== expected) {
    throw new DecodeError('gob-type-mismatch', `expected gob type ID ${expected}, got ${id}`);
  }
  return read;
}

function uintReader(node: IntegerNode): Read {
  const { max } = node;
  if (node.isBigInt) return (reader) => checkRange(reader.uintBig(), node);
  const limit = Number(max);
  return (reader) => {
    const value = reader.uint();
    if (value > limit) throw createIntegerRangeError();
    return value;
  };
}

function intReader(node: IntegerNode): Read {
  return (reader) => {
    const value = checkRange(reader.int(), node);
    return node.isBigInt ? value : Number(value);
  };
}

function checkRange(value: bigint, node: IntegerNode): bigint {
  if (value < node.min || value > node.max) throw createIntegerRangeError();
  return value;
}

function mismatch(wanted: string, id: number, found: string | undefined): DecodeError {
  return found === undefined && id >= 64
    ? new DecodeError('gob-type-undefined', `gob type ID ${id} is not defined`)
    : new DecodeError(
        'gob-type-mismatch',
        `gob type mismatch: expected ${wanted}, but type ID ${id} has kind ${found}`,
      );
}

// Decodes streams in Go's gob format that contain a single struct. Every stream starts with type
// definitions, which take longer to parse than a small value does. This decoder therefore parses
// our own encoder's definitions once, and skips them in any stream that starts with the same bytes.

/**
 * Returns a function that is equivalent to `new GobDecoder(bytes).next(schema)`, and throws the
 * same errors. `schema` must describe a struct.
 */
export function createGobValueDecoder<T>(schema: Schema<T>): (bytes: Uint8Array) => T {
  const zero = createZeroValueStruct(schema.node as StructNode) as T;
  const sample = new GobEncoder().encode(schema, zero).finish();
  const primed = new GobMessageDecoder();
  const reader = new GobReader(sample);
  let length = 0;
  while (primed.decode(reader.bytes(), schema) === undefined) length = reader.offset;
  const definitions = sample.subarray(0, length);
  return (bytes) => {
    if (bytes.length > length && Buffer.compare(bytes.subarray(0, length), definitions) === 0) {
      const message = new GobReader(bytes.subarray(length)).bytes();
      // Use the shared decoder only if the next message is a value. An additional type definition
      // would change the decoder's state and affect later streams.
      const isValue = message.length > 0 && new GobReader(message).smallInt() >= 0;
      if (isValue) return primed.decode(message, schema) as T;
    }
    return new GobDecoder(bytes).next(schema);
  };
}

/** Reads the length of a slice or map, and then its elements. */
function readElements<T>(reader: GobReader, maxElements: number, read: (reader: GobReader) => T) {
  const list: T[] = [];
  for (let left = reader.elementCount(maxElements); left > 0; left--) list.push(read(reader));
  return list;
}
