/** Tests the system random number source. */
import assert from 'node:assert/strict';
import crypto from 'node:crypto';
import { syncBuiltinESMExports } from 'node:module';
import { test } from 'node:test';
import { systemRandom } from '../../../../lib/sys/random.ts';

test('systemRandom returns values of the requested length and range', () => {
  assert.equal(systemRandom.bytes(0).length, 0);
  assert.equal(systemRandom.bytes(33).length, 33);
  assert.ok(
    systemRandom
      .bytes(100_000)
      .subarray(-16)
      .some((byte) => byte !== 0),
  );
  for (let i = 0; i < 100; i++) {
    const float = systemRandom.float();
    assert.ok(float >= 0 && float < 1);
    assert.ok(systemRandom.uint64() < 2n ** 64n);
  }
});

test('clones of a running VM generate different random numbers', (t) => {
  // Simulate cloning, after which the in-process generator has the same state in both VMs.
  t.mock.method(crypto, 'randomBytes', (count: number) => Buffer.alloc(count, 1));
  syncBuiltinESMExports();
  const draw = (): string => systemRandom.bytes(16).toHex();
  assert.notEqual(draw(), draw());
  t.mock.restoreAll();
  syncBuiltinESMExports();
});
