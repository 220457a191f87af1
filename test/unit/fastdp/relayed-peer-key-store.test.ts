/** Tests the limits on the keys and queued frames kept for relayed peers. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DataPlaneCounters } from '../../../fastdp/counters.ts';
import { DropReason } from '../../../fastdp/drop-reason.ts';
import { RelayedPeerKeyStore } from '../../../fastdp/relayed-peer-key-store.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { aead } from '../../sim/world/data-planes.ts';
import { RecordingAead } from './fake-aead.ts';

const LOCAL = 1 as PeerName;
const FRAME = { buffer: new Uint8Array(60), offset: 0, bytes: 60 };
const peer = (index: number): PeerName => (100 + index) as PeerName;

function make() {
  const recording = new RecordingAead(aead);
  const wanted: PeerName[] = [];
  const counters = new DataPlaneCounters();
  const onWanted = (name: PeerName): void => void wanted.push(name);
  const pairs = new RelayedPeerKeyStore(
    { localPeer: LOCAL },
    { aesGcm: recording, counters, onKeyNeeded: onWanted },
  );
  return { pairs, recording, wanted, counters };
}

const keyOf = (index: number) => {
  return {
    cipher: 'aes-256-gcm' as const,
    key: new Uint8Array(32).fill(index),
    epoch: 0,
    isReady: true,
  };
};

test('the least recently used end-to-end key is wiped when keys are held for more than 1,024 peers', () => {
  const { pairs, recording } = make();
  for (let i = 0; i < 1024; i++) pairs.install(peer(i), keyOf(i), i);
  assert.notEqual(pairs.findSealingState(peer(0), 2_000), null);
  pairs.install(peer(1024), keyOf(1), 2_000);
  assert.equal(recording.alive, 2 * 1024);
  assert.notEqual(pairs.findSealingState(peer(0), 2_000), null);
  assert.equal(pairs.findSealingState(peer(1), 2_000), null);
});

test('at most 1,024 frames are queued, for up to 3 s, while waiting for end-to-end keys', () => {
  const { pairs, wanted, counters } = make();
  const results = Array.from({ length: 1100 }, (_, i) => {
    const name = peer(i % 20);
    assert.equal(pairs.findSealingState(name, 0), null);
    return pairs.queueUntilKeyed(name, FRAME, 0);
  });
  assert.equal(results.filter((reason) => reason === DropReason.none).length, 1024);
  assert.equal(wanted.length, 20);
  assert.equal(pairs.takeWaitingFrames(peer(0)).length, 52);
  assert.equal(pairs.nextTimeoutMs(), 3_000);
  pairs.handleTimeout(3_000);
  assert.equal(counters.drops[DropReason.noPairKey], 1024 - 52);
  assert.equal(pairs.takeWaitingFrames(peer(1)).length, 0);
});

test('frames from spoofed peer names trigger at most ten key requests per second', () => {
  const { pairs, wanted } = make();
  const sealed = new Uint8Array(100);
  for (let i = 0; i < 10_000; i++) {
    assert.equal(pairs.open(peer(i), sealed, 0, 100, i), DropReason.epochUnknown);
  }
  assert.ok(wanted.length <= 16 + 100, `${wanted.length}`);
});
