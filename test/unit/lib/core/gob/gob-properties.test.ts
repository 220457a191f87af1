/**
 * Tests the gob codec: round trips of arbitrary values, limits on hostile input, and stream rules.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ByteWriter, concatBytes } from '../../../../../lib/core/bytes.ts';
import { GobMessageDecoder } from '../../../../../lib/core/gob/decoder.ts';
import { GobDecoder, GobEncoder, gob, type ValueOf } from '../../../../../lib/core/gob/index.ts';
import {
  FIRST_USER_TYPE_ID,
  writeSmallInt,
  writeUint,
} from '../../../../../lib/core/gob/reader.ts';
import { fc } from '../../../../support/fast-check.ts';

const point = gob.struct('Point', { X: gob.int64, Y: gob.int32 });
const everything = gob.struct('Everything', {
  Flag: gob.bool,
  Small: gob.uint8,
  Name: gob.uint48,
  Uid: gob.uint64,
  Time: gob.int53,
  Text: gob.string,
  Raw: gob.bytes,
  In: point,
  Ptr: gob.optional(point),
  List: gob.slice(point),
  Table: gob.optional(gob.map(gob.uint64, gob.string)),
  Claims: gob.pairs(point, gob.slice(gob.bool)),
});
type Everything = ValueOf<typeof everything>;

const plainObjects = { noNullPrototype: true };
const anyPoint = fc.record(
  { X: fc.bigInt({ min: -(1n << 63n), max: (1n << 63n) - 1n }), Y: fc.integer() },
  plainObjects,
);
const anyUint64 = fc.bigInt({ min: 0n, max: (1n << 64n) - 1n });
const anything: fc.Arbitrary<Everything> = fc.record(
  {
    Flag: fc.boolean(),
    Small: fc.nat({ max: 255 }),
    Name: fc.integer({ min: 0, max: 2 ** 48 - 1 }),
    Uid: anyUint64,
    Time: fc.maxSafeInteger(),
    Text: fc.string({ unit: 'grapheme' }),
    Raw: fc.uint8Array(),
    In: anyPoint,
    Ptr: fc.option(anyPoint),
    List: fc.array(anyPoint),
    Table: fc.option(fc.array(fc.tuple(anyUint64, fc.string())).map((list) => new Map(list))),
    Claims: fc.array(fc.tuple(anyPoint, fc.array(fc.boolean()))),
  },
  plainObjects,
);

function decode<T>(bytes: Uint8Array, schema: Parameters<GobDecoder['next']>[0]): T {
  return new GobDecoder(bytes).next(schema) as T;
}

test('arbitrary values survive a gob encode and decode round trip', async () => {
  await fc.assert(
    fc.property(anything, anything, (first, second) => {
      const bytes = new GobEncoder().encode(everything, first).encode(everything, second).finish();
      const decoder = new GobDecoder(bytes);
      assert.deepEqual(decoder.next(everything), first);
      assert.deepEqual(decoder.next(everything), second);
      assert.ok(decoder.isAtEnd);
    }),
  );
});

test('gob type definitions may arrive in an earlier message than the values that use them', () => {
  const encoder = new GobEncoder();
  const first = encoder.encode(point, { X: 1n, Y: 2 }).finish();
  const second = encoder.encode(point, { X: 3n, Y: 4 }).finish();
  assert.ok(second.length < first.length);
  assert.deepEqual(decode(concatBytes(first, second), point), { X: 1n, Y: 2 });
  assert.throws(() => decode(second, point), { code: 'gob-type-undefined' });
});

test('the gob encoder throws a RangeError for an integer that does not fit its schema', () => {
  for (const value of [-1, 256]) {
    assert.throws(() => new GobEncoder().encode(gob.uint8, value), RangeError);
  }
  assert.throws(() => new GobEncoder().encode(gob.uint64, 1n << 64n), RangeError);
});

test('the gob decoder rejects out-of-range integers, including those too large for a JavaScript number', () => {
  const huge = new GobEncoder().encode(gob.uint64, (1n << 64n) - 1n).finish();
  assert.throws(() => decode(huge, gob.uint48), { code: 'gob-integer-range' });
  const low = new GobEncoder().encode(gob.int64, -(1n << 63n)).finish();
  assert.throws(() => decode(low, gob.int53), { code: 'gob-integer-range' });
  assert.throws(() => decode(low, gob.int32), { code: 'gob-integer-range' });
});

test('the gob decoder rejects a truncated stream', () => {
  const bytes = new GobEncoder().encode(gob.string, 'a').finish();
  const decoder = new GobDecoder(bytes);
  decoder.next(gob.string);
  assert.throws(() => decoder.next(gob.string), { code: 'gob-end' });
  assert.throws(() => decode(Uint8Array.fromHex('00'), gob.string), { code: 'gob-message-empty' });
});

/**
 * Builds a stream that defines type 65 as a slice of type `elementId`, followed by a value that
 * declares `count` elements.
 */
function sliceStream(elementId: string, count: number, body: Uint8Array): Uint8Array {
  const value = new ByteWriter();
  value.bytes(Uint8Array.fromHex('ff8200'));
  writeUint(value, count);
  value.bytes(body);
  const stream = new ByteWriter();
  stream.bytes(Uint8Array.fromHex(`0c${'ff81020102ff820001'}${elementId}0000`));
  writeUint(stream, value.length);
  return stream.bytes(value.finish()).finish();
}

test('the gob decoder rejects an element count larger than the remaining input', () => {
  const strings = gob.slice(gob.string);
  assert.deepEqual(decode(sliceStream('0c', 2, Uint8Array.of(0, 0)), strings), ['', '']);
  assert.throws(() => decode(sliceStream('0c', 3, Uint8Array.of(0, 0)), strings), {
    code: 'gob-count',
  });
  assert.throws(() => decode(sliceStream('0c', 2 ** 40, Uint8Array.of(0, 0)), strings), {
    code: 'gob-count',
  });
});

test('the gob decoder limits the number of elements in one message', () => {
  const body = new Uint8Array(2 ** 20 + 1);
  assert.throws(() => decode(sliceStream('0c', 2 ** 20 + 1, body), gob.slice(gob.string)), {
    code: 'gob-count',
  });
});

test('the gob decoder rejects a very long list of empty elements', () => {
  const lists = (count: number): Uint8Array => sliceStream('0c', count, new Uint8Array(count));
  assert.deepEqual(decode(lists(10_000), gob.slice(gob.string)), new Array(10_000).fill(''));
  assert.throws(() => decode(lists(100_000), gob.slice(gob.string)), { code: 'gob-count' });
  const names = Array.from({ length: 100_000 }, (_, i) => 2 ** 40 + i);
  const schema = gob.slice(gob.uint48);
  assert.deepEqual(decode(new GobEncoder().encode(schema, names).finish(), schema), names);
});

test('the gob decoder skips recursive types up to a maximum depth', () => {
  // type 65 = struct { F []T66; G uint }, type 66 = slice of itself.
  const schema = gob.struct('S', { G: gob.uint8 });
  const definitions = concatBytes(
    Uint8Array.fromHex(
      '18ff8103010101' + '5301ff82000102010146' + '01ff84000101' + '4701060000' + '00',
    ),
  );
  definitions[0] = definitions.length - 1;
  const slice = Uint8Array.fromHex('0dff83020102ff840001ff840000');
  const nested = (depth: number): Uint8Array => {
    const body = concatBytes(
      Uint8Array.fromHex('ff8201'),
      new Uint8Array(depth).fill(1),
      Uint8Array.fromHex('00' + '0107' + '00'),
    );
    return concatBytes(definitions, slice, Uint8Array.of(body.length), body);
  };
  assert.deepEqual(decode(nested(20), schema), { G: 7 });
  assert.throws(() => decode(nested(100), schema), { code: 'gob-depth' });
});

test('the gob decoder skips unknown types that have a custom marshaller', () => {
  // type 65 = struct { T T66; G uint }, type 66 = a GobEncoder (wireType field 4).
  const struct = Uint8Array.fromHex(
    'ff8103010101' + '5301ff82000102010154' + '01ff84000101' + '4701060000' + '00',
  );
  const opaque = Uint8Array.fromHex('ff83050102ff84000000');
  const value = Uint8Array.fromHex('ff820102aabb010700');
  const stream = [struct, opaque, value].map((body) =>
    concatBytes(Uint8Array.of(body.length), body),
  );
  assert.deepEqual(decode(concatBytes(...stream), gob.struct('S', { G: gob.uint8 })), { G: 7 });
});

test('the gob decoder limits the number of types in one stream', () => {
  const decoder = new GobMessageDecoder();
  assert.throws(
    () => {
      for (let id = 65; id < 3000; id++) {
        const body = new ByteWriter();
        writeUint(body, 2 * id - 1);
        body.bytes(Uint8Array.fromHex('020102ff8200010c0000'));
        decoder.decode(body.finish(), gob.string);
      }
    },
    { code: 'gob-definition' },
  );
});

test('the gob decoder skips many unknown fields of a large type in linear time', () => {
  const FIELDS = 20_000;
  const keys = Array.from({ length: FIELDS }, (_, i) => `f${i}`);
  const wide = gob.struct('W', Object.fromEntries(keys.map((key) => [key, gob.uint8])));
  const fields = Object.fromEntries(keys.map((key) => [key, wide]));
  const outer = gob.struct('O', { Small: gob.uint8, ...fields });
  // Encode an empty list to get only the type definitions. Encoding a real value would take
  // quadratic time.
  const definitions = new GobEncoder().encode(gob.slice(outer), []).finish();
  const body = new ByteWriter();
  writeSmallInt(body, FIRST_USER_TYPE_ID);
  body.u8(1).u8(7);
  // Each pair of bytes advances to the next field and encodes an empty struct.
  for (let i = 0; i < FIELDS; i++) body.u8(1).u8(0);
  body.u8(0);
  const message = new ByteWriter();
  writeUint(message, body.length);
  const bytes = concatBytes(definitions, message.bytes(body.finish()).finish());

  const small = gob.struct('O', { Small: gob.uint8 });
  const decoder = new GobDecoder(bytes);
  const before = process.cpuUsage();
  assert.deepEqual(decoder.next(gob.slice(small)), []);
  assert.deepEqual(decoder.next(small), { Small: 7 });
  const usedMs = process.cpuUsage(before).user / 1000;
  // This is CPU time, so other processes do not add to it. A quadratic decoder needs 4e8 steps.
  assert.ok(usedMs < 2_000, `${bytes.length} bytes took ${usedMs} ms of CPU time`);
});
