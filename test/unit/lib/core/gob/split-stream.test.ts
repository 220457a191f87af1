/**
 * Tests splitting a long gob stream into self-contained streams that together carry the same data.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DecodeError } from '../../../../../lib/core/errors.ts';
import { GobDecoder, GobEncoder, gob } from '../../../../../lib/core/gob/index.ts';
import { splitGobList, splitGobValues } from '../../../../../lib/core/gob/split-stream.ts';
import { fc } from '../../../../support/fast-check.ts';

const item = gob.struct('Item', { Name: gob.string, Count: gob.uint64 });
const items = gob.slice(item, 'Items');
const message = gob.struct('Message', { Time: gob.int53, Note: gob.string, Items: items });
const someItems = fc.array(
  fc.record({ Name: fc.string(), Count: fc.bigInt(0n, 9n) }, { noNullPrototype: true }),
);

test('splitting a gob stream keeps each group of related values in one part', async () => {
  await fc.assert(
    fc.property(fc.array(someItems), fc.integer({ min: 1, max: 200 }), (lists, partBytes) => {
      const encoder = new GobEncoder();
      for (const list of lists) {
        encoder.encode(item, { Name: 'head', Count: BigInt(list.length) }).encode(items, list);
      }
      const found: unknown[] = [];
      for (const part of splitGobValues(encoder.finish(), partBytes, 2)) {
        const decoder = new GobDecoder(part);
        while (!decoder.isAtEnd) {
          assert.equal(decoder.next(item).Name, 'head');
          found.push(decoder.next(items));
        }
      }
      assert.deepEqual(found, lists);
    }),
  );
});

test('when a gob struct is split, its last list is divided up and its other fields are copied to every part', async () => {
  await fc.assert(
    fc.property(someItems, fc.integer({ min: 1, max: 200 }), (Items, partBytes) => {
      const stream = new GobEncoder().encode(message, { Time: -7, Note: 'all', Items }).finish();
      const parts = [...splitGobList(stream, partBytes)];
      const found = parts.flatMap((part) => {
        const { Time, Note, Items: some } = new GobDecoder(part).next(message);
        assert.deepEqual([Time, Note], [-7, 'all']);
        return some;
      });
      assert.deepEqual(found, Items);
    }),
  );
});

test('splitting a malformed gob stream terminates and throws only DecodeError', async () => {
  await fc.assert(
    fc.property(fc.uint8Array({ maxLength: 60 }), fc.boolean(), (bytes, isList) => {
      try {
        const parts = isList ? splitGobList(bytes, 8) : splitGobValues(bytes, 8, 2);
        assert.ok([...parts].length <= bytes.length);
      } catch (error) {
        assert.ok(error instanceof DecodeError, `${error}`);
      }
    }),
  );
});

test('a gob stream is rejected if too many bytes would be repeated in every part', () => {
  const Items = [{ Name: 'a', Count: 1n }];
  const encode = (Note: string): Uint8Array =>
    new GobEncoder().encode(message, { Time: 1, Note, Items }).finish();
  const emptyDefinitions = Buffer.alloc(1_000_000, Uint8Array.of(1, 0));
  const stream = Buffer.concat([emptyDefinitions, encode('')]);
  assert.throws(() => [...splitGobValues(stream, 100, 1)], DecodeError);
  assert.throws(() => [...splitGobList(encode('x'.repeat(1_000_000)), 100)], DecodeError);
});
