/**
 * Defines schemas, which describe the Go types that a caller encodes or decodes with gob. The
 * decoder matches the type definitions that it receives against the caller's schema. Create each
 * schema once, at module level, because the encoder and decoder recognise a schema by its object
 * identity. No message has floats or arrays, so they have no schemas, and are only skipped.
 * Source: spec/weave-net-2/wire-protocol.md 2.
 */

export interface IntegerNode {
  readonly kind: 'uint' | 'int';
  readonly min: bigint;
  readonly max: bigint;
  /** Whether values are represented as bigints rather than numbers. */
  readonly isBigInt: boolean;
}

interface ScalarNode {
  readonly kind: 'bool' | 'string' | 'bytes';
}

export interface StructNode {
  readonly kind: 'struct';
  /** The Go type name. It is sent on the wire, but decoders ignore it. */
  readonly name: string;
  /** The struct's fields, in wire order. */
  readonly fields: readonly (readonly [name: string, node: SchemaNode])[];
}

export interface ListNode {
  readonly kind: 'slice';
  readonly name: string;
  readonly element: SchemaNode;
  /** Maximum number of elements. Longer lists are rejected before they are decoded. */
  readonly maxElements: number;
}

export interface MapNode {
  readonly kind: 'map';
  readonly name: string;
  readonly key: SchemaNode;
  readonly value: SchemaNode;
  /**
   * Whether the map is represented as an array of pairs, for keys that a JavaScript Map cannot
   * compare by value.
   */
  readonly asPairs: boolean;
  /** Maximum number of entries. Larger maps are rejected before they are decoded. */
  readonly maxElements: number;
}

interface OptionalNode {
  readonly kind: 'optional';
  readonly inner: SchemaNode;
}

export type SchemaNode = IntegerNode | ScalarNode | StructNode | ListNode | MapNode | OptionalNode;

declare const valueType: unique symbol;
/** A schema whose values have the type T. */
export interface Schema<out T> {
  readonly node: SchemaNode;
  /**
   * A phantom field that carries the value type for the TypeScript compiler. It is never set at
   * runtime.
   */
  readonly [valueType]?: T;
}

/** Extracts the value type of a schema, as in `type PeerSummary = ValueOf<typeof peerSummary>`. */
export type ValueOf<S> = S extends Schema<infer T> ? T : never;

function integer<T extends number | bigint>(
  kind: 'uint' | 'int',
  min: bigint,
  max: bigint,
  isBigInt: boolean,
): Schema<T> {
  return { node: { kind, min, max, isBigInt } };
}

export const bool: Schema<boolean> = { node: { kind: 'bool' } };
/** A UTF-8 string. Invalid sequences decode to U+FFFD. */
export const string: Schema<string> = { node: { kind: 'string' } };
/** A byte slice. It decodes to a view of the input, not a copy. */
export const bytes: Schema<Uint8Array> = { node: { kind: 'bytes' } };
export const uint8 = integer<number>('uint', 0n, 0xffn, false);
export const uint16 = integer<number>('uint', 0n, 0xffffn, false);
export const uint32 = integer<number>('uint', 0n, 0xffff_ffffn, false);
/** An unsigned 48-bit integer, used for peer names. */
export const uint48 = integer<number>('uint', 0n, 0xffff_ffff_ffffn, false);
export const uint64 = integer<bigint>('uint', 0n, 0xffff_ffff_ffff_ffffn, true);
export const int32 = integer<number>('int', -(1n << 31n), (1n << 31n) - 1n, false);
/** A signed integer within JavaScript's safe integer range. */
export const int53 = integer<number>('int', -(1n << 53n) + 1n, (1n << 53n) - 1n, false);
export const int64 = integer<bigint>('int', -(1n << 63n), (1n << 63n) - 1n, true);

/**
 * Creates a struct schema. The field names must match those on the wire. Missing fields decode to
 * their zero values.
 */
export function struct<F extends Readonly<Record<string, Schema<unknown>>>>(
  name: string,
  fields: F,
): Schema<{ readonly [K in keyof F]: ValueOf<F[K]> }> {
  const list = Object.entries(fields).map(([field, schema]) => [field, schema.node] as const);
  return { node: { kind: 'struct', name, fields: list } };
}

/**
 * Creates a slice schema.
 * @param name The Go type name, such as `[]string`. Pass it if the slice is a struct field, and
 *   leave it empty if the slice is a top-level value. Decoders ignore the name. It is sent only to
 *   keep the encoding identical to that of Weave Net 2.
 */
export function slice<T>(
  element: Schema<T>,
  name = '',
  maxElements = Number.POSITIVE_INFINITY,
): Schema<readonly T[]> {
  return { node: { kind: 'slice', name, element: element.node, maxElements } };
}

/**
 * Creates the schema of a Go map. A struct field with this schema is always encoded, even if the
 * map is empty. Use `optional(map(…))` if the Go side distinguishes a nil map from an empty map.
 */
export function map<K extends string | number | bigint | boolean, V>(
  key: Schema<K>,
  value: Schema<V>,
  name = '',
): Schema<ReadonlyMap<K, V>> {
  const maxElements = Number.POSITIVE_INFINITY;
  return {
    node: { kind: 'map', name, key: key.node, value: value.node, asPairs: false, maxElements },
  };
}

/**
 * Creates a schema for a map with struct keys, represented as an array of pairs. Duplicate keys are
 * preserved.
 */
export function pairs<K, V>(
  key: Schema<K>,
  value: Schema<V>,
  name = '',
  maxElements = Number.POSITIVE_INFINITY,
): Schema<readonly (readonly [K, V])[]> {
  return {
    node: { kind: 'map', name, key: key.node, value: value.node, asPairs: true, maxElements },
  };
}

/**
 * Creates the schema of a struct field that can be nil in Go, such as a pointer or a map. Nil is
 * represented as `null`, and a `null` field is left out of the encoded struct.
 */
export function optional<T>(inner: Schema<T>): Schema<T | null> {
  return { node: { kind: 'optional', inner: inner.node } };
}

const NO_BYTES = new Uint8Array(0);

/** Returns the zero value for a field that is absent from the message. */
function zeroValue(node: SchemaNode): unknown {
  switch (node.kind) {
    case 'bool':
      return false;
    case 'string':
      return '';
    case 'bytes':
      return NO_BYTES;
    case 'uint':
    case 'int':
      return node.isBigInt ? 0n : 0;
    case 'slice':
      return [];
    case 'map':
      return node.asPairs ? [] : new Map();
    case 'optional':
      return null;
    case 'struct':
      return createZeroValueStruct(node);
  }
}

export function createZeroValueStruct(node: StructNode): Record<string, unknown> {
  const value: Record<string, unknown> = {};
  for (const [name, child] of node.fields) value[name] = zeroValue(child);
  return value;
}
