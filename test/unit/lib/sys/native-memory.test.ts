/** Tests the buffers that are handed to C code. buffer-lifetimes.test.ts tests their users. */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { closeSync, openSync, readFileSync } from 'node:fs';
import { test } from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import { EventFd } from '../../../../lib/sys/eventfd.ts';
import { declareAsyncCFunction, errno, errnoName, libc } from '../../../../lib/sys/libc.ts';
import { type MachineCode, NativeMemory } from '../../../../lib/sys/native-memory.ts';
import { POLLIN } from '../../../../lib/sys/poll.ts';
import { waitFor } from '../../../support/wait.ts';

const EFAULT = 14;

setFlagsFromString('--expose-gc');
const gc: () => void = runInNewContext('gc');

/** Collects garbage in a new task, because a WeakRef retains its target until the task ends. */
async function collectGarbage(): Promise<void> {
  await setImmediate();
  gc();
}

/** Passes a new buffer to `use`, and returns a weak reference to it. */
function lendNewBuffer(use: (memory: NativeMemory) => void): WeakRef<ArrayBufferLike> {
  const memory = new NativeMemory(8);
  use(memory);
  return new WeakRef(memory.bytes.buffer);
}

const pointAtNewBuffer = (holder: NativeMemory): WeakRef<ArrayBufferLike> =>
  lendNewBuffer((target) => holder.setPointer(0, target));

test('a buffer stores words in native byte order', () => {
  const memory = new NativeMemory(24);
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

test('the compiler rejects a buffer address in a variable or as an argument', () => {
  const memory = new NativeMemory(8);
  // @ts-expect-error A buffer has no address that could be stored.
  assert.equal(memory.address, undefined);
  // @ts-expect-error A number is not a pointer.
  assert.equal(libc.write(-1, 4096, 0), -1);
  // @ts-expect-error A number is not a target.
  assert.throws(() => memory.setPointer(0, 4096), TypeError);
  // @ts-expect-error A JavaScript function cannot pose as machine code to receive the address.
  memory.execute((address: bigint) => address, 0);
});

test('a pointer keeps its target alive while any part of its own buffer is referenced', async () => {
  const { part, target } = ((holder) => ({
    part: holder.bytes.subarray(8),
    target: pointAtNewBuffer(holder),
  }))(new NativeMemory(16));
  await collectGarbage();
  assert.notEqual(target.deref(), undefined);
  assert.equal(part.length, 8);
});

test('a target is released when its pointer is overwritten or collected', async () => {
  const holder = new NativeMemory(8);
  const targets = [new NativeMemory(8), holder, holder].map(pointAtNewBuffer);
  await collectGarbage();
  assert.deepEqual(
    targets.map((target) => target.deref() !== undefined),
    [false, false, true],
  );
  assert.notEqual(holder.view.getBigUint64(0), 0n);
});

test('each call of the packet path retains its buffer', async () => {
  const calls: ((memory: NativeMemory) => void)[] = [
    (memory) => memory.read(-1, 0, 0),
    (memory) => memory.writev(-1, 0),
    (memory) => memory.sendmmsg(-1, 0, 0, 0),
    (memory) => memory.recvmmsg(-1, 0, 0),
    (memory) => memory.epollWait(-1, 1, 0),
    (memory) => memory.execute((() => {}) as unknown as MachineCode, 0),
  ];
  for (const call of calls) {
    const buffer = lendNewBuffer(call);
    await collectGarbage();
    assert.notEqual(buffer.deref(), undefined, `${call}`);
  }
});

test('a call on the thread pool retains its arguments until it returns', async (t) => {
  const wakeup = EventFd.create();
  t.after(() => wakeup.close());
  const poll = declareAsyncCFunction<[Uint8Array, number, number]>('int poll(void*, ulong, int)');
  let ready = Promise.resolve(0);
  const buffer = lendNewBuffer((memory) => {
    memory.setInt(0, wakeup.fd);
    memory.setShort(4, POLLIN);
    ready = poll(memory.bytes, 1, -1);
  });
  await collectGarbage();
  const wasRetained = buffer.deref() !== undefined;
  wakeup.signal();
  assert.deepEqual([wasRetained, await ready], [true, 1]);
  await collectGarbage();
  assert.equal(buffer.deref(), undefined);
});

test('mapped buffers are zeroed and do not overlap', () => {
  const memories = Array.from({ length: 5 }, (_, i) => NativeMemory.map(100_000 * (i + 1)));
  for (const [index, memory] of memories.entries()) {
    assert.equal(memory.bytes.length, 100_000 * (index + 1));
    assert.ok(memory.bytes.every((byte) => byte === 0));
    memory.bytes.fill(index + 1);
  }
  for (const [index, memory] of memories.entries()) {
    assert.ok(memory.bytes.every((byte) => byte === index + 1));
  }
});

test('the kernel cannot write just before or after a mapped buffer', (t) => {
  const fd = openSync('/dev/zero', 'r');
  t.after(() => closeSync(fd));
  const memory = NativeMemory.map(65536);
  const readAt = (offset: number): number => (memory.read(fd, offset, 1) < 0 ? errno() : 0);
  assert.deepEqual([-1, 0, 65535, 65536].map(readAt), [EFAULT, 0, 0, EFAULT]);
});

test('a mapped buffer is unmapped once it is garbage', async () => {
  const GIB = 2 ** 30;
  const mappedBytes = (): number =>
    1024 * Number(/^VmSize:\s*(\d+)/m.exec(readFileSync('/proc/self/status', 'utf8'))?.[1]);
  NativeMemory.map(GIB);
  const before = mappedBytes();
  await waitFor('the buffer to be unmapped', 30_000, async () => {
    await collectGarbage();
    return mappedBytes() < before - GIB / 2;
  });
});
