/**
 * Tests the gob codec against values encoded by Go, and against the inputs that Go's decoder
 * accepts and rejects.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DecodeError } from '../../../../../lib/core/errors.ts';
import { GobDecoder, GobEncoder, gob, type Schema } from '../../../../../lib/core/gob/index.ts';
import { loadVectors } from '../../../../support/vectors.ts';

interface Case {
  name: string;
  go_type: string;
  values: unknown[];
  hex: string;
  hex_other_type_ids?: string;
}
interface Attempt {
  name: string;
  hex: string;
  ok: boolean;
  value?: Record<string, unknown>;
}

const vectors = loadVectors<{ cases: Case[]; decoding_attempts: Attempt[] }>('gob-values.json');

const inner = gob.struct('Inner', { A: gob.string, B: gob.uint64 });
/** Go leaves a struct type unnamed if it first encounters the type as a map element. */
const unnamedInner = gob.struct('', { A: gob.string, B: gob.uint64 });
const peerSummary = gob.struct('peerSummary', {
  NameByte: gob.bytes,
  NickName: gob.string,
  UID: gob.uint64,
  Version: gob.uint64,
  ShortID: gob.uint16,
  HasShortID: gob.bool,
});
const connections = gob.slice(
  gob.struct('connectionSummary', {
    NameByte: gob.bytes,
    RemoteTCPAddr: gob.string,
    Outbound: gob.bool,
    Established: gob.bool,
  }),
);
const outer = gob.struct('Outer', {
  Name: gob.string,
  Count: gob.uint64,
  Signed: gob.int64,
  Flag: gob.bool,
  Raw: gob.bytes,
  Tags: gob.slice(gob.string, '[]string'),
  In: inner,
  Ptr: gob.optional(inner),
  List: gob.slice(inner, '[]main.Inner'),
  Table: gob.optional(gob.map(gob.string, gob.uint64, 'map[string]uint64')),
});

/** Schemas for each Go type in the vectors, one per value in the stream. */
const SCHEMAS: Record<string, readonly Schema<unknown>[]> = {
  uint64: [gob.uint64],
  int64: [gob.int64],
  bool: [gob.bool],
  string: [gob.string],
  '[]byte': [gob.bytes],
  'map[string]string': [gob.map(gob.string, gob.string)],
  '[]string': [gob.slice(gob.string)],
  '[]uint64': [gob.slice(gob.uint64)],
  '[]bool': [gob.slice(gob.bool)],
  'Point{X,Y int}': [gob.struct('Point', { X: gob.int64, Y: gob.int64 })],
  Outer: [outer],
  'NumMap{M map[uint64]Inner}': [
    gob.struct('NumMap', { M: gob.map(gob.uint64, unnamedInner, 'map[uint64]main.Inner') }),
  ],
  peerSummary: [peerSummary],
  '[]connectionSummary': [connections],
  'peerSummary, []connectionSummary': [peerSummary, connections],
  'string, uint64, []byte': [gob.string, gob.uint64, gob.bytes],
};

/**
 * Converts a decoded value to the notation of the vectors, which omits zero-valued struct fields.
 */
function describe(value: unknown, schema: Schema<unknown>['node']): unknown {
  switch (schema.kind) {
    case 'bool':
    case 'string':
      return value;
    case 'bytes':
      return (value as Uint8Array).toHex();
    case 'uint':
    case 'int':
      return String(value);
    case 'optional':
      return describe(value, schema.inner);
    case 'slice':
      return (value as unknown[]).map((element) => describe(element, schema.element));
    case 'map': {
      const entries = [...(value as ReadonlyMap<unknown, unknown>)];
      return Object.fromEntries(entries.map(([k, v]) => [String(k), describe(v, schema.value)]));
    }
    case 'struct': {
      const out: Record<string, unknown> = {};
      for (const [name, child] of schema.fields) {
        const field = (value as Record<string, unknown>)[name];
        const kept = child.kind === 'struct' || child.kind === 'map';
        const zero = field === null || [false, 0, 0n, ''].includes(field as string);
        const empty =
          child.kind !== 'optional' && (field as { length?: number } | null)?.length === 0;
        if (kept || !(zero || empty)) out[name] = describe(field, child);
      }
      return out;
    }
  }
}

for (const item of vectors.cases) {
  const key = item.go_type;
  // Floats and arrays have no schemas. As fields of `Outer`, they must be skipped.
  if (key === 'float64' || key === '[3]int') continue;
  const hasSkippedFields = key === 'Outer';
  const expected = hasSkippedFields
    ? (item.values as Record<string, unknown>[]).map(({ Ratio, Arr, ...known }) => known)
    : item.values;
  const schemas =
    key === 'Point{X,Y int}' && item.values.length === 2
      ? [SCHEMAS[key]![0]!, SCHEMAS[key]![0]!]
      : SCHEMAS[key];
  test(`gob encoding and decoding match Go for the vector ${item.name}`, () => {
    assert.ok(schemas !== undefined, `no schema for ${key}`);
    for (const hex of [item.hex, item.hex_other_type_ids]) {
      if (hex === undefined) continue;
      const decoder = new GobDecoder(Uint8Array.fromHex(hex));
      const values: unknown[] = schemas.map((schema) => decoder.next(schema));
      assert.deepEqual(
        values.map((value, i) => describe(value, schemas[i]!.node)),
        expected,
      );
      assert.ok(decoder.isAtEnd);
      // The encoder assigns type IDs in the same order as a fresh Go process, so the bytes must
      // match.
      const encoder = new GobEncoder();
      values.forEach((value, i) => {
        encoder.encode(schemas[i]!, value);
      });
      if (hex === item.hex && !hasSkippedFields) assert.equal(encoder.finish().toHex(), hex);
    }
  });
}

/** Go reports some of these inputs as a plain EOF, whereas this decoder throws a DecodeError. */
for (const attempt of vectors.decoding_attempts) {
  test(`the gob decoder accepts or rejects the same input as Go: ${attempt.name}`, () => {
    const decode = () => new GobDecoder(Uint8Array.fromHex(attempt.hex)).next(peerSummary);
    if (!attempt.ok) {
      assert.throws(decode, DecodeError);
      return;
    }
    const value = decode();
    assert.deepEqual(
      {
        ...value,
        NameByte: value.NameByte.toHex(),
        UID: String(value.UID),
        Version: String(value.Version),
      },
      attempt.value,
    );
  });
}
