/** Checks when conflicts with other peers' IPAM rings stop being reported. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { UnresolvedRingConflicts } from '../../../ipam/peers/unresolved-conflicts.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';

test('a rejected ring is forgotten as soon as its peer has shut down', () => {
  const departed = 1 as PeerName;
  const running = 2 as PeerName;
  const conflicts = new UnresolvedRingConflicts();
  for (const peer of [departed, running]) {
    conflicts.recordRejectedRing(peer, 'ipam-range-differs', 'the ranges differ', 0);
  }
  conflicts.expire(1_000, (peer) => peer === departed);
  assert.deepEqual(conflicts.peers, [running]);
});
