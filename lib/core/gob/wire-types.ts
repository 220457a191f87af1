/**
 * Tracks the type definitions received on a gob stream. A definition may refer to types that are
 * defined later, so IDs are resolved only when a value arrives.
 * Source: spec/weave-net-2/wire-protocol.md 2.3.
 */
import { decodeUtf8 } from '../bytes.ts';
import { DecodeError } from '../errors.ts';
import { BUILTIN_TYPE_IDS, type GobReader, MIN_DEFINABLE_TYPE_ID } from './reader.ts';

interface WireField {
  readonly name: string;
  readonly typeId: number;
}

export type WireType =
  | { readonly kind: 'struct'; readonly fields: readonly WireField[] }
  | { readonly kind: 'slice' | 'array'; readonly element: number }
  | { readonly kind: 'map'; readonly key: number; readonly value: number }
  /**
   * A type with a custom marshaller, encoded as length-prefixed bytes. Such values can only be
   * skipped.
   */
  | { readonly kind: 'opaque' };

/** Maximum number of type definitions per stream. Real payloads define about a dozen. */
const MAX_TYPES = 1024;
/** Maximum nesting depth of a skipped value. Real payloads have at most three levels. */
const MAX_SKIP_DEPTH = 64;

/**
 * Reads a gob struct by calling `onField` with the number of each field that is present. The
 * callback must read the field's value. As in Go's decoder, the struct's terminating zero byte may
 * be missing at the end of a message.
 */
export function readGobStruct(
  reader: GobReader,
  fieldCount: number,
  onField: (field: number) => void,
): void {
  let field = -1;
  while (reader.remainingBytes > 0) {
    const delta = reader.uint();
    if (delta === 0) return;
    field += delta;
    if (field >= fieldCount) {
      throw new DecodeError(
        'gob-field-number',
        `gob field number ${field} is out of range for a struct with ${fieldCount} fields`,
      );
    }
    onField(field);
  }
}

export class WireTypeRegistry {
  /** Type definitions by ID. The map holds at most MAX_TYPES entries. */
  readonly #types = new Map<number, WireType>();
  /**
   * The IDs of types that have passed `requireDefined`. This cache avoids checking a large type
   * again for every field that uses it. The set holds at most MAX_TYPES entries.
   */
  readonly #fullyDefinedIds = new Set<number>();

  /** Returns a type definition, or undefined if the ID is built in or unknown. */
  get(id: number): WireType | undefined {
    return this.#types.get(id);
  }

  /**
   * Parses and stores a type definition.
   * @throws {DecodeError} `gob-definition` or another code if the definition is malformed.
   */
  define(id: number, reader: GobReader): void {
    if (id < MIN_DEFINABLE_TYPE_ID || this.#types.has(id)) {
      throw new DecodeError('gob-definition', `gob type ID ${id} is already defined`);
    }
    if (this.#types.size >= MAX_TYPES) {
      throw new DecodeError('gob-definition', `gob stream defines more than ${MAX_TYPES} types`);
    }
    const type = readWireType(reader);
    if (reader.remainingBytes > 0) {
      throw new DecodeError(
        'gob-definition',
        'unexpected trailing bytes after a gob type definition',
      );
    }
    this.#types.set(id, type);
  }

  /**
   * Checks that a type and all types that it refers to are defined.
   * @throws {DecodeError} `gob-type-undefined` if a definition is missing.
   */
  requireDefined(id: number): void {
    const seen = new Set<number>();
    const open = [id];
    for (let next = open.pop(); next !== undefined; next = open.pop()) {
      if (seen.has(next) || isBuiltin(next) || this.#fullyDefinedIds.has(next)) continue;
      seen.add(next);
      const type = this.#types.get(next);
      if (type === undefined) {
        throw new DecodeError('gob-type-undefined', `gob type ID ${next} is not defined`);
      }
      if (type.kind === 'struct') for (const field of type.fields) open.push(field.typeId);
      else if (type.kind === 'map') open.push(type.key, type.value);
      else if (type.kind !== 'opaque') open.push(type.element);
    }
    for (const complete of seen) this.#fullyDefinedIds.add(complete);
  }

  /** Skips a value of a type that `requireDefined` has accepted. */
  skipValue(id: number, reader: GobReader, depth = 0): void {
    // Types can be recursive, so the depth must be limited explicitly.
    if (depth > MAX_SKIP_DEPTH)
      throw new DecodeError('gob-depth', 'gob value is nested too deeply');
    const type = this.#types.get(id);
    if (type === undefined) {
      skipBuiltin(id, reader);
      return;
    }
    switch (type.kind) {
      case 'struct':
        readGobStruct(reader, type.fields.length, (field) => {
          this.skipValue((type.fields[field] as WireField).typeId, reader, depth + 1);
        });
        break;
      case 'opaque':
        reader.bytes();
        break;
      case 'map':
        for (let left = reader.elementCount(); left > 0; left--) {
          this.skipValue(type.key, reader, depth + 1);
          this.skipValue(type.value, reader, depth + 1);
        }
        break;
      default:
        for (let left = reader.elementCount(); left > 0; left--) {
          this.skipValue(type.element, reader, depth + 1);
        }
    }
  }
}

function isBuiltin(id: number): boolean {
  return id >= BUILTIN_TYPE_IDS.bool && id <= BUILTIN_TYPE_IDS.complex;
}

function skipBuiltin(id: number, reader: GobReader): void {
  if (id === BUILTIN_TYPE_IDS.bytes || id === BUILTIN_TYPE_IDS.string) {
    reader.bytes();
    return;
  }
  reader.uintBig();
  if (id === BUILTIN_TYPE_IDS.complex) reader.uintBig();
}

/**
 * Reads a gob type definition, which is encoded as Go's `wireType` struct. That struct has one
 * field for each kind of type (array, slice, struct and so on), and exactly one field must be
 * present.
 */
function readWireType(reader: GobReader): WireType {
  const found: WireType[] = [];
  readGobStruct(reader, 7, (field) => {
    if (field === 0) found.push(readListType('array', reader));
    else if (field === 1) found.push(readListType('slice', reader));
    else if (field === 2) found.push(readStructType(reader));
    else if (field === 3) found.push(readMapType(reader));
    else {
      readGobStruct(reader, 1, () => skipCommon(reader));
      found.push({ kind: 'opaque' });
    }
  });
  const [type] = found;
  if (type === undefined || found.length > 1) {
    throw new DecodeError(
      'gob-definition',
      `invalid gob type definition: it must describe exactly one type, but describes ${found.length}`,
    );
  }
  return type;
}

/**
 * Skips a definition's CommonType, which holds the type name and a redundant copy of the type ID.
 */
function skipCommon(reader: GobReader): void {
  readGobStruct(reader, 2, (field) => {
    if (field === 0) reader.bytes();
    else reader.smallInt();
  });
}

function readListType(kind: 'slice' | 'array', reader: GobReader): WireType {
  let element = 0;
  // An array has a third field for its length, which each value repeats.
  readGobStruct(reader, kind === 'array' ? 3 : 2, (field) => {
    if (field === 0) skipCommon(reader);
    else if (field === 1) element = reader.smallInt();
    else reader.int();
  });
  return { kind, element };
}

function readMapType(reader: GobReader): WireType {
  let key = 0;
  let value = 0;
  readGobStruct(reader, 3, (field) => {
    if (field === 0) skipCommon(reader);
    else if (field === 1) key = reader.smallInt();
    else value = reader.smallInt();
  });
  return { kind: 'map', key, value };
}

function readStructType(reader: GobReader): WireType {
  const fields: WireField[] = [];
  readGobStruct(reader, 2, (field) => {
    if (field === 0) {
      skipCommon(reader);
      return;
    }
    for (let left = reader.elementCount(); left > 0; left--) fields.push(readField(reader));
  });
  return { kind: 'struct', fields };
}

function readField(reader: GobReader): WireField {
  let name = '';
  let typeId = 0;
  readGobStruct(reader, 2, (field) => {
    if (field === 0) name = decodeUtf8(reader.bytes());
    else typeId = reader.smallInt();
  });
  return { name, typeId };
}
