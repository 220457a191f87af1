/**
 * Tests the multicast subscription records of hosts. A record is valid only for the run that
 * published it, and a host without a valid record receives all groups.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  decodeMulticastSubscriptions,
  encodeMulticastSubscriptions,
  GroupSubscriptionTable,
  type MulticastSubscription,
} from '../../../../features/multicast/group-subscriptions.ts';
import { type MulticastGroup, readMulticastGroup } from '../../../../lib/core/multicast-group.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import type { RecordSubscriber } from '../../../../mesh/records/signed-record.ts';

const B = 2 as PeerName;
const G = readMulticastGroup(Uint8Array.of(239, 1, 2, 3), 0, 4);
const G6 = readMulticastGroup(Uint8Array.of(0xff, 0x15, ...Array(14).fill(7)), 0, 6);

test('multicast subscriptions that a host published before it restarted are ignored', () => {
  let uid: bigint | null = 20n;
  let reader = null as RecordSubscriber<unknown> | null;
  const records = {
    publish: () => {},
    subscribe: (_subject: number, subscriber: unknown): void => {
      reader = subscriber as RecordSubscriber<unknown>;
    },
  };
  const changes: (MulticastSubscription | null)[] = [];
  const needs = new GroupSubscriptionTable({ records, uidOf: () => uid }, (_host, now) =>
    changes.push(now),
  );
  reader?.onRecords(B, [{ uid: 20n, subscription: new Set([G]) }]);
  uid = 21n;
  needs.handlePeersChanged();
  reader?.onRecords(B, [{ uid: 21n, subscription: new Set([G6]) }]);
  needs.handlePeersChanged();
  uid = null;
  needs.handlePeersChanged();
  reader?.onRecords(B, []);
  assert.deepEqual(changes, [new Set([G]), null, new Set([G6]), null]);
});

test('multicast subscription records survive a round trip unless they are oversized or malformed', () => {
  const all: readonly MulticastSubscription[] = [
    new Set(),
    new Set([G]),
    new Set([G, G6]),
    'stalled',
  ];
  const encode = (subscription: MulticastSubscription): Uint8Array =>
    encodeMulticastSubscriptions({ uid: 5n, subscription });
  for (const needs of all)
    assert.deepEqual(decodeMulticastSubscriptions(encode(needs)), { uid: 5n, subscription: needs });
  assert.equal(encode(new Set([G])).length, 15);
  const many = Array.from({ length: 1_025 }, (_, i) =>
    String.fromCharCode(239, i >> 8, i & 255, 1),
  );
  assert.throws(
    () => decodeMulticastSubscriptions(encode(new Set(many as MulticastGroup[]))),
    /more than 1024 multicast groups/,
  );
  for (const rest of [
    [9, 1],
    [0, 1],
  ]) {
    assert.throws(
      () => decodeMulticastSubscriptions(Uint8Array.of(...Array(8).fill(0), 0, 0, ...rest)),
      /expected/,
    );
  }
});
