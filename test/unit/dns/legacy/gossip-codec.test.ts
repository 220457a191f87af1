/**
 * Tests that DNS gossip payloads match Weave Net 2 byte for byte, and that payloads from other
 * encoders are accepted.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { nameserverGossipCodec } from '../../../../dns/legacy/gossip-codec.ts';
import {
  compareNameEntriesForDisplay,
  compareNameEntriesInWireOrder,
} from '../../../../dns/name-entry.ts';
import { DecodeError } from '../../../../lib/core/errors.ts';
import { splitGobList } from '../../../../lib/core/gob/split-stream.ts';
import { loadVectors } from '../../../support/vectors.ts';
import { entry, fromVector, type VectorEntry } from '../entries.ts';

interface Message {
  readonly timestamp: number;
  readonly entries: readonly VectorEntry[];
}

interface GossipVectors {
  readonly cases: readonly {
    readonly name: string;
    readonly hex: string;
    readonly wire: Message;
    readonly after_decode_sorted: readonly VectorEntry[];
  }[];
  readonly other_encoders: readonly {
    readonly name: string;
    readonly hex: string;
    readonly wire: Message;
  }[];
}

const { cases, other_encoders: others } = loadVectors<GossipVectors>('dns-gossip.json');

for (const { name, hex, wire, after_decode_sorted: inLists } of cases) {
  test(`DNS gossip encoding matches Weave Net 2: ${name}`, () => {
    const entries = wire.entries.map(fromVector);
    const decoded = nameserverGossipCodec.decode(Uint8Array.fromHex(hex));
    assert.deepEqual(decoded, { timestamp: wire.timestamp, entries, unusable: 0 });
    const parts = [...splitGobList(Uint8Array.fromHex(hex), 1)].map(nameserverGossipCodec.decode);
    assert.deepEqual(
      parts.flatMap((part) => part.entries),
      entries,
    );
    const shuffled = [...entries].reverse();
    const encoded = nameserverGossipCodec.encode({ timestamp: wire.timestamp, entries: shuffled });
    assert.equal(encoded.toHex(), hex);
    assert.deepEqual([...shuffled].sort(compareNameEntriesInWireOrder), entries);
    assert.deepEqual([...shuffled].sort(compareNameEntriesForDisplay), inLists.map(fromVector));
  });
}

for (const { name, hex, wire } of others) {
  test(`DNS gossip produced by a different gob encoder can be decoded: ${name}`, () => {
    const { timestamp, entries } = nameserverGossipCodec.decode(Uint8Array.fromHex(hex));
    assert.deepEqual({ timestamp, entries }, { ...wire, entries: wire.entries.map(fromVector) });
  });
}

test('the DNS gossip decoder skips and counts oversized entries and decodes the rest', () => {
  const good = entry();
  const long = entry({ hostname: `${'a'.repeat(255)}.` });
  const payload = nameserverGossipCodec.encode({ timestamp: 5, entries: [long, good] });
  assert.deepEqual(nameserverGossipCodec.decode(payload), {
    timestamp: 5,
    entries: [good],
    unusable: 1,
  });
});

test('the DNS gossip decoder rejects malformed payloads', () => {
  for (const bytes of [[], [1], [0xff, 0xff], [3, 4, 0, 1]]) {
    assert.throws(() => nameserverGossipCodec.decode(Uint8Array.from(bytes)), DecodeError);
  }
});
