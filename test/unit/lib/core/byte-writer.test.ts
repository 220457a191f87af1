/** Tests that ByteWriter grows its buffer correctly, and that large buffers are not retained. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ByteReader, ByteWriter, copyIfBackedByLargeBuffer } from '../../../../lib/core/bytes.ts';

for (const initialBytes of [1, 2, 3, 5, 7, 256]) {
  test(`ByteWriter keeps all fields intact when its buffer grows from ${initialBytes} bytes`, () => {
    const writer = new ByteWriter(initialBytes);
    writer
      .u8(1)
      .u16be(2)
      .u32be(3)
      .u48be(0x820000000001)
      .u64be(4n)
      .bytes(Uint8Array.of(5, 6, 7));
    const reader = new ByteReader(writer.finish());
    assert.deepEqual(
      [reader.u8(), reader.u16be(), reader.u32be(), reader.u48be(), reader.u64be()],
      [1, 2, 3, 0x820000000001, 4n],
    );
    assert.deepEqual(reader.rest(), Uint8Array.of(5, 6, 7));
  });
}

test('a small view of a large buffer is copied, even if it is a Buffer', () => {
  for (const large of [new Uint8Array(65_536), Buffer.alloc(65_536)]) {
    const copy = copyIfBackedByLargeBuffer(large.fill(7).subarray(1, 3));
    assert.deepEqual(new Uint8Array(copy.buffer), Uint8Array.of(7, 7));
  }
});
