/** Tests the timers of the address conflict check. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { AddressConflictCheck } from '../../../ipam/address-conflict-check.ts';

test('the address conflict check always schedules its timer in the future, even with fractional milliseconds', () => {
  const inputs = {
    otherPeerCount: 1,
    isRingAgreed: () => false,
    isConfirmed: false,
    needsPermanentPeer: false,
    pendingTransferCount: 1,
  };
  for (let startMs = 0.1; startMs < 100_000; startMs *= 1.01) {
    const check = new AddressConflictCheck();
    for (let nowMs = startMs; !check.update(inputs, nowMs);) {
      const atMs = check.nextTimeoutMs();
      assert.ok(
        atMs > nowMs && atMs !== Infinity,
        `the timer stays at ${nowMs} after a start at ${startMs}`,
      );
      nowMs = atMs;
    }
  }
});
