/**
 * Tests surrogate channels, which relay gossip for channels that this router does not implement.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../../../lib/core/bytes.ts';
import { UNKNOWN_PEER } from '../../../../lib/core/peer-name.ts';
import {
  MAX_PENDING_RELAY_BYTES,
  MAX_PENDING_RELAY_PAYLOADS,
  MAX_SEEN_PAYLOAD_HASHES,
  OpaqueGossipData,
  RELAY_DEDUP_WINDOW_MS,
  RelayOnlyGossipChannel,
} from '../../../../mesh/gossip/relay-only-channel.ts';

test('a duplicate payload on an unknown gossip channel is relayed at most once in 30 s', () => {
  const channel = new RelayOnlyGossipChannel('x');
  const gossip = (text: string, nowMs: number) =>
    channel
      .onGossip(encodeUtf8(text), UNKNOWN_PEER, nowMs)
      ?.encode()
      .map((bytes) => bytes.toHex()) ?? null;
  assert.deepEqual(gossip('a', 0), [encodeUtf8('a').toHex()]);
  assert.equal(gossip('a', 10), null);
  assert.deepEqual(gossip('b', 20), [encodeUtf8('b').toHex()]);
  assert.equal(gossip('a', RELAY_DEDUP_WINDOW_MS), null);
  assert.notEqual(gossip('c', RELAY_DEDUP_WINDOW_MS + 5), null);
  assert.notEqual(gossip('a', RELAY_DEDUP_WINDOW_MS + 6), null);
  assert.equal(gossip('b', RELAY_DEDUP_WINDOW_MS + 7), null);
});

test('broadcasts on an unknown gossip channel are relayed without deduplication', () => {
  const channel = new RelayOnlyGossipChannel('x');
  assert.notEqual(channel.onGossipBroadcast(encodeUtf8('a')), null);
  assert.notEqual(channel.onGossipBroadcast(encodeUtf8('a')), null);
});

test('the deduplication cache for an unknown gossip channel holds a bounded number of hashes', () => {
  const channel = new RelayOnlyGossipChannel('x');
  const gossip = (i: number) => channel.onGossip(encodeUtf8(`${i}`), UNKNOWN_PEER, 0);
  for (let i = 0; i < MAX_SEEN_PAYLOAD_HASHES + 100; i++) gossip(i);
  assert.equal(gossip(100), null);
  assert.notEqual(gossip(99), null, 'the oldest 100 hashes were evicted');
});

test('merging gossip for an unknown channel concatenates a limited number of payloads and leaves the inputs unchanged', () => {
  const a = new OpaqueGossipData(encodeUtf8('a'));
  const b = new OpaqueGossipData(encodeUtf8('b'));
  const merged = a.merge(b);
  assert.deepEqual(
    merged.encode().map((bytes) => bytes.toHex()),
    ['61', '62'],
  );
  assert.deepEqual(
    a.encode().map((bytes) => bytes.toHex()),
    ['61'],
  );
  let many = merged;
  for (let i = 0; i < 2 * MAX_PENDING_RELAY_PAYLOADS; i++) many = many.merge(b);
  assert.equal(many.encode().length, MAX_PENDING_RELAY_PAYLOADS);
  const large = new OpaqueGossipData(new Uint8Array(MAX_PENDING_RELAY_BYTES / 2));
  const three = large.merge(large).merge(large).merge(a);
  assert.deepEqual(
    three.encode().map((payload) => payload.length),
    [MAX_PENDING_RELAY_BYTES / 2, 1],
  );
});

test('an unchanged state is relayed again after 30 s, even if nothing else has arrived', () => {
  const channel = new RelayOnlyGossipChannel('x');
  const isRelayed = (nowMs: number): boolean =>
    channel.onGossip(encodeUtf8('a'), UNKNOWN_PEER, nowMs) !== null;
  const times = [0, RELAY_DEDUP_WINDOW_MS + 1, RELAY_DEDUP_WINDOW_MS + 2];
  assert.deepEqual(times.map(isRelayed), [true, true, false]);
});
