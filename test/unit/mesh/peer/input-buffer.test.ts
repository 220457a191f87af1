/** Tests the buffer that reassembles a TCP stream from arbitrarily sized chunks. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { InputBuffer } from '../../../../mesh/peer/input-buffer.ts';
import { fc } from '../../../support/fast-check.ts';

test('the input buffer preserves byte order for any sequence of append and take calls', async () => {
  const steps = fc.array(fc.tuple(fc.nat({ max: 9000 }), fc.nat({ max: 9000 })), { maxLength: 60 });
  await fc.assert(
    fc.property(steps, (pattern) => {
      const buffer = new InputBuffer();
      let written = 0;
      let read = 0;
      for (const [appended, wanted] of pattern) {
        buffer.append(Uint8Array.from({ length: appended }, (_, i) => (written + i) & 0xff));
        written += appended;
        const count = Math.min(wanted, buffer.length);
        assert.equal(buffer.length, written - read);
        for (const byte of buffer.take(count)) assert.equal(byte, read++ & 0xff);
      }
    }),
    { numRuns: 50 },
  );
});

test('the input buffer throws a RangeError when asked for more bytes than it holds', () => {
  assert.throws(() => new InputBuffer().take(1), RangeError);
});

test('peek() returns at most the available bytes without consuming them', () => {
  const buffer = new InputBuffer();
  buffer.append(Uint8Array.of(1, 2, 3));
  assert.deepEqual(buffer.peek(2), Uint8Array.of(1, 2));
  assert.deepEqual(buffer.peek(9), Uint8Array.of(1, 2, 3));
  buffer.clear();
  assert.equal(buffer.peek(1).length, 0);
  buffer.append(Uint8Array.of(4));
  assert.deepEqual(buffer.take(1), Uint8Array.of(4));
});

test('the input buffer reassembles 10 MB from 1,000-byte chunks', () => {
  const buffer = new InputBuffer();
  const piece = new Uint8Array(1000);
  for (let i = 0; i < 10_000; i++) buffer.append(piece);
  assert.equal(buffer.take(10_000_000).length, 10_000_000);
  assert.equal(buffer.length, 0);
});

test('the input buffer does not over-allocate for a large message and shrinks afterwards', () => {
  const buffer = new InputBuffer();
  const piece = new Uint8Array(64 * 1024);
  let largest = 0;
  for (let i = 0; i < 160; i++) {
    buffer.append(piece);
    largest = Math.max(largest, buffer.peek(1).buffer.byteLength);
  }
  assert.ok(largest <= 11 * 1024 * 1024, `${largest}`);
  buffer.take(160 * piece.length);
  buffer.append(Uint8Array.of(1));
  assert.ok(buffer.peek(1).buffer.byteLength <= 4096);
});

test('the input buffer shrinks after a large message even if it is never fully drained', () => {
  const buffer = new InputBuffer();
  buffer.append(new Uint8Array(500_000));
  for (let i = 0; i < 1000; i++) {
    buffer.take(buffer.length - 1);
    buffer.append(new Uint8Array(1000));
  }
  assert.ok(buffer.peek(1).buffer.byteLength <= 4096);
});
