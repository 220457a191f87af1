/**
 * Tests the per-connection gossip send queue, which merges pending updates and bounds its memory
 * use.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { decodeUtf8, encodeUtf8 } from '../../../../lib/core/bytes.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import {
  OpaqueGossipData,
  RelayOnlyGossipChannel,
} from '../../../../mesh/gossip/relay-only-channel.ts';
import { GossipSendQueue, MAX_QUEUED_UNICASTS } from '../../../../mesh/gossip/send-queue.ts';
import { WordSetGossip } from '../../../sim/world/sim-channel.ts';

const name = (value: number): PeerName => value as PeerName;
const newSlots = (): GossipSendQueue => new GossipSendQueue(name(1));

function drain(slots: GossipSendQueue): string[] {
  const messages: string[] = [];
  for (let next = slots.takeNextMessage(); next !== null; next = slots.takeNextMessage()) {
    messages.push(`${next.kind} ${next.channel} ${next.source}: ${decodeUtf8(next.payload)}`);
  }
  return messages;
}

test('queued gossip updates are merged per channel, and queued broadcasts are merged per source peer', () => {
  const slots = newSlots();
  slots.offerGossip('a', new WordSetGossip(['one']));
  slots.offerBroadcast('a', name(5), new WordSetGossip(['b1']));
  slots.offerGossip('a', new WordSetGossip(['two']));
  slots.offerBroadcast('a', name(6), new WordSetGossip(['c1']));
  slots.offerBroadcast('a', name(5), new WordSetGossip(['b2']));
  assert.deepEqual(drain(slots), [
    'gossip a 1: one two',
    'broadcast a 5: b1 b2',
    'broadcast a 6: c1',
  ]);
  assert.equal(slots.takeNextMessage(), null);
});

test('the send queue serves gossip channels round-robin', () => {
  const slots = newSlots();
  slots.offerBroadcast('busy', name(5), new WordSetGossip(['1']));
  slots.offerBroadcast('busy', name(6), new WordSetGossip(['2']));
  slots.offerGossip('calm', new WordSetGossip(['3']));
  assert.deepEqual(drain(slots), [
    'broadcast busy 5: 1',
    'gossip calm 1: 3',
    'broadcast busy 6: 2',
  ]);
});

test('a gossip update that encodes to several payloads is sent as one message per payload', () => {
  const slots = newSlots();
  const data = (payloads: readonly string[]) => ({
    encode: () => payloads.map(encodeUtf8),
    merge: () => assert.fail('unexpected merge'),
  });
  slots.offerGossip('empty', data([]));
  slots.offerGossip('double', data(['x', 'y']));
  assert.deepEqual(drain(slots), ['gossip double 1: x', 'gossip double 1: y']);
});

test('unicast gossip is queued up to a limit and sent in order, without starving other gossip', () => {
  const slots = newSlots();
  slots.offerGossip('a', new WordSetGossip(['news']));
  for (let i = 0; i < MAX_QUEUED_UNICASTS; i++) {
    assert.equal(slots.offerUnicast('a', name(2), name(3), encodeUtf8(`${i}`)), true);
  }
  assert.equal(slots.offerUnicast('a', name(2), name(3), encodeUtf8('x')), false);
  const messages = drain(slots);
  assert.equal(messages[0], 'unicast a 2: 0');
  assert.ok(messages.indexOf('gossip a 1: news') <= 16, 'a unicast flood does not starve gossip');
  const unicasts = messages.filter((message) => message.startsWith('unicast'));
  assert.deepEqual(
    unicasts,
    [...Array(MAX_QUEUED_UNICASTS).keys()].map((i) => `unicast a 2: ${i}`),
  );
  assert.equal(
    slots.offerUnicast('a', name(2), name(3), encodeUtf8('x')),
    true,
    'the queue has room again',
  );
});

test("the send queue's byte count returns to zero when its messages are sent or dropped", () => {
  const slots = newSlots();
  const large = new Uint8Array(1000);
  slots.offerGossip('a', new OpaqueGossipData(large));
  slots.offerGossip('a', new OpaqueGossipData(large));
  slots.offerBroadcast('a', name(5), new OpaqueGossipData(large));
  slots.offerUnicast('b', name(2), name(3), large);
  assert.equal(slots.bufferedBytes, 4000);
  drain(slots);
  assert.equal(slots.bufferedBytes, 0);
  slots.offerGossip('a', new OpaqueGossipData(large));
  slots.offerBroadcast('a', name(5), new OpaqueGossipData(large));
  slots.offerUnicast('b', name(2), name(3), large);
  assert.notEqual(slots.takeNextMessage(), null);
  for (let left = slots.bufferedBytes; left > 0; left = slots.bufferedBytes) {
    assert.equal(slots.dropOldest(), true);
    assert.ok(slots.bufferedBytes < left);
  }
  assert.equal(slots.takeNextMessage(), null);
  assert.equal(slots.dropOldest(), false);
});

test('a small queued message does not keep a large buffer from being garbage collected', () => {
  const slots = newSlots();
  slots.offerUnicast('a', name(2), name(3), new Uint8Array(1024 * 1024).subarray(7, 17));
  assert.equal(slots.takeNextMessage()?.payload.buffer.byteLength, 10);
  const surrogate = new RelayOnlyGossipChannel('x');
  const news = surrogate.onGossipBroadcast(new Uint8Array(1024 * 1024).subarray(7, 17));
  assert.equal(news.encode()[0]?.buffer.byteLength, 10);
});

test('the send queue rejects a unicast message that would exceed its byte limit', () => {
  const slots = newSlots();
  const large = new Uint8Array(9 * 1024 * 1024);
  assert.equal(slots.offerUnicast('a', name(2), name(3), large), true);
  assert.equal(slots.offerUnicast('a', name(2), name(3), large), false);
});
