/** Tests that the data plane fuzzer reaches the batch code, and that it would notice an overrun. */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { test } from 'node:test';
import { DataPlaneRig } from '../../fuzz/data-plane-rig.ts';
import { GuardedBuffer } from '../../fuzz/guarded-ports.ts';
import { DATA_PLANE_ATTACKS, ROUTER_CIPHERS } from '../../fuzz/targets-sleeve.ts';

function runSeeds(name: keyof typeof DATA_PLANE_ATTACKS) {
  const rig = new DataPlaneRig('aes-256-gcm', ROUTER_CIPHERS);
  const { seeds, run } = DATA_PLANE_ATTACKS[name];
  for (const seed of seeds) {
    run(rig, seed, true);
    rig.settle();
  }
  return { ...rig.reached, framesInjected: rig.plane.status(0).framesInjected };
}

test('the seeds reach batch decryption, coalescing, relaying and batch encryption', () => {
  const { groBatches, coalescedFrames, datagramsSent } = runSeeds('datagrams');
  assert.ok(groBatches >= 32, `${groBatches} GRO batches`);
  assert.ok(coalescedFrames >= 16, `${coalescedFrames} coalesced frames`);
  assert.ok(datagramsSent >= 50, `${datagramsSent} relayed datagrams`);
  assert.ok(runSeeds('forged-datagrams').groBatches >= 10);
  assert.ok(runSeeds('forged-pieces').groBatches >= 10);
  assert.ok(runSeeds('whole-frame').wholeFrames >= 6);
  const { framesInjected, wholeFrames } = runSeeds('sealed-frame');
  assert.ok(framesInjected >= 10 && wholeFrames >= 2);
  assert.ok(runSeeds('captured-frame').gsoFrames >= 8);
});

test('a native write one byte past a guarded buffer kills the process', () => {
  const url = (path: string) => JSON.stringify(new URL(path, import.meta.url));
  const fill = (bytes: number) => {
    const script = `
      import { GuardedBuffer } from ${url('../../fuzz/guarded-ports.ts')};
      import { declareCFunction } from ${url('../../../lib/sys/libc.ts')};
      const memset = declareCFunction('uintptr_t memset(void*, int, size_t)');
      memset(new GuardedBuffer().take(101).bytes, 1, ${bytes});`;
    const node = [process.execPath, '--input-type=module', '-e', script];
    const { status, signal } = spawnSync('sh', ['-c', 'ulimit -c 0; exec "$@"', 'sh', ...node]);
    return signal ?? status;
  };
  assert.deepEqual([fill(101), fill(102)], [0, 'SIGSEGV']);
});

test('a write just before a guarded buffer is detected', () => {
  const buffer = new GuardedBuffer();
  buffer.whole.bytes[buffer.take(10).bytes.byteOffset - 1] = 0;
  assert.throws(() => buffer.take(10), /overwritten/);
});
