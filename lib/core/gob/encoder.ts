/**
 * Encodes values as gob streams. Each type is defined once, before the first value that uses it.
 * The output, including type IDs, is identical to that of a newly started Go process.
 * Source: spec/weave-net-2/wire-protocol.md 2.1 to 2.3.
 */
import { ByteWriter, encodeUtf8 } from '../bytes.ts';
import { unreachable } from '../errors.ts';
import {
  BUILTIN_TYPE_IDS,
  FIRST_USER_TYPE_ID,
  writeInt,
  writeSmallInt,
  writeUint,
  writeUintBig,
} from './reader.ts';
import type { IntegerNode, MapNode, Schema, SchemaNode, StructNode } from './schema.ts';

type DefinedNode = Exclude<SchemaNode, { kind: 'optional' } | IntegerNode | { kind: ScalarKind }>;
type ScalarKind = 'bool' | 'string' | 'bytes';

/** The encoded type definitions that start a stream, and the encoder state after writing them. */
interface TypeDefinitionPrologue {
  readonly typeIds: ReadonlyMap<SchemaNode, number>;
  readonly definedTypes: ReadonlySet<SchemaNode>;
  readonly nextId: number;
  readonly definitions: Uint8Array;
}

/**
 * A cache of the encoded type definitions for each schema. Most messages start a new gob stream, so
 * the same definitions are needed repeatedly.
 */
const prologues = new WeakMap<SchemaNode, TypeDefinitionPrologue>();

/**
 * Encodes values to a gob stream. A number outside its schema's range is a programming error and
 * throws a RangeError.
 */
export class GobEncoder {
  /**
   * Type IDs assigned so far. The size of the map is limited by the number of schemas in the
   * program.
   */
  #typeIds = new Map<SchemaNode, number>();
  #definedTypes = new Set<SchemaNode>();
  #nextId = FIRST_USER_TYPE_ID;
  #hasBegun = false;
  #out = new ByteWriter();

  /** Appends one value to the stream. */
  encode<T>(schema: Schema<T>, value: T): this {
    if (!this.#hasBegun) this.#writePrologue(schema.node);
    const id = this.#idOf(schema.node);
    this.#defineType(schema.node);
    const body = new ByteWriter();
    writeSmallInt(body, id);
    if (schema.node.kind !== 'struct') body.u8(0);
    writeValue(body, schema.node, value);
    this.#writeMessage(body);
    return this;
  }

  /**
   * Returns the bytes encoded since the previous call. The encoder remembers which types it has
   * defined, so later values continue the same gob stream.
   */
  finish(): Uint8Array {
    const bytes = this.#out.finish();
    this.#out = new ByteWriter();
    return bytes;
  }

  /**
   * Starts the stream by writing the type definitions for the first value's schema. The definitions
   * are cached per schema. This must run while the output is still empty, because any earlier
   * output would end up in the cache.
   */
  #writePrologue(node: SchemaNode): void {
    this.#hasBegun = true;
    let prologue = prologues.get(node);
    if (prologue === undefined) {
      this.#idOf(node);
      this.#defineType(node);
      const definitions = this.#out.finish();
      prologue = {
        typeIds: this.#typeIds,
        definedTypes: this.#definedTypes,
        nextId: this.#nextId,
        definitions,
      };
      prologues.set(node, prologue);
      this.#out = new ByteWriter();
    }
    this.#typeIds = new Map(prologue.typeIds);
    this.#definedTypes = new Set(prologue.definedTypes);
    this.#nextId = prologue.nextId;
    this.#out.bytes(prologue.definitions);
  }

  #writeMessage(body: ByteWriter): void {
    writeUint(this.#out, body.length);
    this.#out.bytes(body.finish());
  }

  /**
   * Returns the gob type ID of a schema, and assigns an ID on first use. IDs are assigned in the
   * same order as in Go. A struct gets its ID before the types of its fields, whereas a list or map
   * gets its ID after its element types.
   */
  #idOf(node: SchemaNode): number {
    if (node.kind === 'optional') return this.#idOf(node.inner);
    if (!isDefined(node)) return BUILTIN_TYPE_IDS[node.kind];
    const known = this.#typeIds.get(node);
    if (known !== undefined) return known;
    if (node.kind === 'struct') {
      const id = this.#takeId(node);
      for (const child of parts(node)) this.#idOf(child);
      return id;
    }
    for (const child of parts(node)) this.#idOf(child);
    return this.#takeId(node);
  }

  #takeId(node: SchemaNode): number {
    const id = this.#nextId++;
    this.#typeIds.set(node, id);
    return id;
  }

  /**
   * Writes the definitions of a type and its component types, outermost first, skipping any already
   * written.
   */
  #defineType(node: SchemaNode): void {
    if (node.kind === 'optional') {
      this.#defineType(node.inner);
      return;
    }
    if (!isDefined(node) || this.#definedTypes.has(node)) return;
    this.#definedTypes.add(node);
    const id = this.#idOf(node);
    const body = new ByteWriter();
    writeSmallInt(body, -id);
    this.#writeDefinition(body, node, id);
    this.#writeMessage(body);
    for (const child of parts(node)) this.#defineType(child);
  }

  /**
   * Writes the definition of one type. In gob, a definition is encoded as a value of Go's
   * `wireType` struct. The literal bytes below are field deltas (differences between consecutive
   * field numbers) and struct terminators.
   */
  #writeDefinition(body: ByteWriter, node: DefinedNode, id: number): void {
    // Go's `wireType` struct has one field for each kind of type: 0 for an array, 1 for a slice, 2
    // for a struct and 3 for a map. Field deltas start from -1, so the delta of the first field
    // that is written is its field number plus one.
    const kind = { slice: 1, struct: 2, map: 3 }[node.kind];
    body.u8(kind + 1).u8(1);
    if (node.name === '') {
      body.u8(2);
    } else {
      body.u8(1);
      writeBytes(body, encodeUtf8(node.name));
      body.u8(1);
    }
    writeSmallInt(body, id);
    body.u8(0);
    switch (node.kind) {
      case 'struct':
        this.#writeFields(body, node);
        break;
      case 'map':
        writeSmallInt(body.u8(1), this.#idOf(node.key));
        writeSmallInt(body.u8(1), this.#idOf(node.value));
        break;
      default:
        writeSmallInt(body.u8(1), this.#idOf(node.element));
    }
    body.u8(0).u8(0);
  }

  #writeFields(body: ByteWriter, node: StructNode): void {
    if (node.fields.length === 0) return;
    writeUint(body.u8(1), node.fields.length);
    for (const [name, child] of node.fields) {
      writeBytes(body.u8(1), encodeUtf8(name));
      writeSmallInt(body.u8(1), this.#idOf(child));
      body.u8(0);
    }
  }
}

function isDefined(node: Exclude<SchemaNode, { kind: 'optional' }>): node is DefinedNode {
  return 'name' in node;
}

function parts(node: DefinedNode): SchemaNode[] {
  if (node.kind === 'struct') return node.fields.map(([, child]) => child);
  return node.kind === 'map' ? [node.key, node.value] : [node.element];
}

function writeBytes(body: ByteWriter, bytes: Uint8Array): void {
  writeUint(body, bytes.length);
  body.bytes(bytes);
}

function writeValue(body: ByteWriter, node: SchemaNode, value: unknown): void {
  switch (node.kind) {
    case 'bool':
      body.u8(value === true ? 1 : 0);
      break;
    case 'string':
      writeBytes(body, encodeUtf8(value as string));
      break;
    case 'bytes':
      writeBytes(body, value as Uint8Array);
      break;
    case 'uint':
    case 'int':
      writeInteger(body, node, value as number | bigint);
      break;
    case 'optional':
      writeValue(body, node.inner, value);
      break;
    case 'struct':
      writeStruct(body, node, value as Readonly<Record<string, unknown>>);
      break;
    case 'map':
      writeMap(body, node, value as Iterable<readonly [unknown, unknown]>);
      break;
    case 'slice':
      writeUint(body, (value as readonly unknown[]).length);
      for (const element of value as readonly unknown[]) writeValue(body, node.element, element);
      break;
    default:
      unreachable(node);
  }
}

function writeInteger(body: ByteWriter, node: IntegerNode, value: number | bigint): void {
  const big = BigInt(value);
  if (big < node.min || big > node.max) {
    throw new RangeError(
      `cannot encode ${value} as a gob integer: it is outside the range ${node.min} to ${node.max}`,
    );
  }
  if (node.kind === 'int') writeInt(body, big);
  else if (typeof value === 'number') writeUint(body, value);
  else writeUintBig(body, value);
}

function writeMap(body: ByteWriter, node: MapNode, value: Iterable<readonly [unknown, unknown]>) {
  const entries = [...value];
  writeUint(body, entries.length);
  for (const [key, element] of entries) {
    writeValue(body, node.key, key);
    writeValue(body, node.value, element);
  }
}

function writeStruct(
  body: ByteWriter,
  node: StructNode,
  value: Readonly<Record<string, unknown>>,
): void {
  let last = -1;
  node.fields.forEach(([name, child], number) => {
    const field = value[name];
    if (isOmitted(child, field)) return;
    writeUint(body, number - last);
    last = number;
    writeValue(body, child, field);
  });
  body.u8(0);
}

/**
 * Returns whether a struct field is left out of the gob encoding. Gob leaves out fields that have
 * their zero value, but always encodes structs, arrays and non-nil maps.
 */
function isOmitted(node: SchemaNode, value: unknown): boolean {
  switch (node.kind) {
    case 'struct':
    case 'map':
      return false;
    case 'optional':
      return value === null;
    case 'string':
    case 'bytes':
    case 'slice':
      return (value as { length: number }).length === 0;
    case 'bool':
      return value === false;
    default:
      return value === 0 || value === 0n;
  }
}
