/** Tests native memory buffers that have a stable address. */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { test } from 'node:test';
import { errnoName } from '../../../sys/libc.js';
import { getNativeAddress, mmap, munmap, NativeMemory } from '../../../sys/native-memory.js';

test('a Memory buffer has a stable address and stores words in native byte order', () => {
  const memory = new NativeMemory(24);
  assert.equal(getNativeAddress(memory.bytes.subarray(8)), memory.address + 8);
  memory.setWord(0, 2 ** 52 + 5);
  assert.equal(memory.view.getBigUint64(0, true), 2n ** 52n + 5n);
  memory.setText(8, 'weave');
  assert.equal(memory.getText(8, 16), 'weave');
  assert.equal(errnoName(11), 'EAGAIN');
  assert.equal(errnoName(9999), 'errno-9999');
});

test('the test host runs little-endian Linux', () => {
  assert.equal(new Uint8Array(new Uint32Array([1]).buffer)[0], 1);
  assert.equal(spawnSync('uname').stdout.toString().trim(), 'Linux');
});

test('Memory.low allocates below 2^31 even if its preferred address is already mapped', () => {
  const NOTHING = 0;
  const PRIVATE_ANONYMOUS = 0x22;
  const bytes = 2 ** 28;
  const taken = mmap(2 ** 30, bytes, NOTHING, PRIVATE_ANONYMOUS, -1, 0);
  assert.ok(NativeMemory.allocateBelow2GiB(2 ** 24).address < 2 ** 31);
  munmap(taken, bytes);
});

test('Memory.low returns zeroed, non-overlapping buffers below 2^31', () => {
  const memories = Array.from({ length: 5 }, (_, i) =>
    NativeMemory.allocateBelow2GiB(100_000 * (i + 1)),
  );
  for (const [index, memory] of memories.entries()) {
    assert.equal(memory.bytes.length, 100_000 * (index + 1));
    assert.ok(memory.address + memory.bytes.length < 2 ** 31);
    assert.equal(memory.address, getNativeAddress(memory.bytes));
    assert.ok(memory.bytes.every((byte) => byte === 0));
    memory.bytes.fill(index + 1);
  }
  for (const [index, memory] of memories.entries()) {
    assert.ok(memory.bytes.every((byte) => byte === index + 1));
  }
});

test('Memory.low falls back to a high address if the buffer does not fit below 2^31', () => {
  const large = NativeMemory.allocateBelow2GiB(2 ** 30 + 2 ** 29);
  assert.equal(large.bytes.length, 2 ** 30 + 2 ** 29);
  large.bytes[large.bytes.length - 1] = 7;
  assert.equal(large.view.getUint8(large.bytes.length - 1), 7);
});
