/** Tests that a host can always override a topology entry that another member forged for it. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import type { RecordSubscriber, SignedRecord } from '../../../../mesh/records/signed-record.ts';
import { TopologyVersionLimits } from '../../../../mesh/topology/entry-version-limits.ts';
import { encodeTopology } from '../../../../mesh/topology/legacy-topology-codec.ts';
import { MAX_PEERS_WITHOUT_HOST_KEY, PeerTable } from '../../../../mesh/topology/peer-table.ts';
import { entry, link, linkMap, seededRandom } from '../../../support/topology.ts';

const [OWNER, READER, LEGACY_PEER] = [1, 2, 3] as PeerName[] as [PeerName, PeerName, PeerName];
const LAST = 2n ** 64n - 1n;

/** Creates the peer tables of two hosts that share a record store. */
function twoHosts() {
  const withKey = new Set([OWNER, READER]);
  const readers: RecordSubscriber<unknown>[] = [];
  const [owner, reader] = [OWNER, READER].map((self) => {
    const versionLimits = new TopologyVersionLimits({
      localPeer: self,
      hasKey: (host) => withKey.has(host),
      onLimitChanged: () => {},
      records: {
        subscribe: (_subject, subscriber) =>
          void readers.push(subscriber as RecordSubscriber<unknown>),
        publish: (_subject, _number, content) => {
          for (const subscriber of readers)
            subscriber.onRecords(self, [subscriber.decode(content, {} as SignedRecord)]);
        },
      },
    });
    const identity = { name: self, nickname: '', uid: 5n, shortId: self };
    return new PeerTable({ localPeer: identity }, { random: seededRandom(self), versionLimits });
  }) as [PeerTable, PeerTable];
  owner.addConnection(link(READER));
  const sendOwnEntry = (): void => void reader.applyUpdate(owner.encodeCompact([OWNER], true));
  return { owner, reader, withKey, sendOwnEntry };
}

const forgedEntry = (version: bigint): Uint8Array =>
  encodeTopology([entry(OWNER, { uid: LAST, version })]);
const hasGenuineEntry = (table: PeerTable): boolean => table.peers.get(OWNER)?.uid === 5n;

test('a host can override any forged copy of its topology entry without running out of version numbers', () => {
  const { owner, reader, sendOwnEntry } = twoHosts();
  let taken = 0;
  for (const start of [7n, 2n ** 32n, 2n ** 40n, 2n ** 63n, LAST]) {
    for (const version of [start, owner.self.version + 2n ** 32n - 1n]) {
      reader.applyUpdate(forgedEntry(version));
      if (!hasGenuineEntry(reader)) taken += 1;
      owner.applyUpdate(forgedEntry(version));
      sendOwnEntry();
      assert.ok(hasGenuineEntry(reader), `${version}`);
    }
  }
  assert.ok(taken >= 4, `${taken}`);
  assert.ok((reader.counters['topology-entries-forged'] ?? 0) >= 3);
  assert.ok(owner.self.version < 2n ** 63n + 2n ** 35n);
});

test("a forged topology entry for a host is replaced once that host's public key becomes known", () => {
  const { reader, withKey, sendOwnEntry } = twoHosts();
  withKey.delete(OWNER);
  reader.applyUpdate(forgedEntry(LAST));
  sendOwnEntry();
  assert.ok(!hasGenuineEntry(reader), 'the peer may be a legacy router');
  withKey.add(OWNER);
  sendOwnEntry();
  assert.ok(hasGenuineEntry(reader));
});

test('the topology table limits the number of unauthenticated peers but not the number of members', () => {
  const { reader, withKey } = twoHosts();
  const names = Array.from({ length: 9_000 }, (_, i) => (100 + i) as PeerName);
  for (const name of names.slice(-500)) withKey.add(name);
  const forged = entry(LEGACY_PEER, { connections: linkMap(names.map((name) => link(name))) });
  const payload = encodeTopology([forged, ...names.slice(0, 8_500).map((name) => entry(name))]);
  for (let i = 0; i < 2; i++) {
    reader.applyUpdate(payload);
    assert.equal(reader.peers.size, MAX_PEERS_WITHOUT_HOST_KEY + 501);
  }
  assert.ok(names.slice(-500).every((name) => reader.peers.has(name)));

  const localPeer = { name: READER, nickname: '', uid: 5n, shortId: 2 };
  const open = new PeerTable({ localPeer }, { random: seededRandom(1) });
  open.applyUpdate(payload);
  assert.equal(open.peers.size, 9_002, 'a network without a password has no members');
});
