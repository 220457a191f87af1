/** What a member invents about another host can always be overtaken by that host. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { PeerName } from '../../../../core/peer-name.js';
import type { Page, Reader } from '../../../../mesh/book/page.js';
import { MAX_STRANGERS, PeerTable } from '../../../../mesh/topology/peer-table.js';
import { encodeTopology } from '../../../../mesh/topology/topology-codec.js';
import { VersionLimits } from '../../../../mesh/topology/version-limits.js';
import { entry, link, linkMap, seededRandom } from '../../../support/topology.js';

const [OWNER, READER, ORIGINAL] = [1, 2, 3] as PeerName[] as [PeerName, PeerName, PeerName];
const LAST = 2n ** 64n - 1n;

/** Two hosts with a book in common. */
function twoHosts() {
  const withKey = new Set([OWNER, READER]);
  const readers: Reader<unknown>[] = [];
  const [owner, reader] = [OWNER, READER].map((self) => {
    const members = new VersionLimits({
      self,
      hasKey: (host) => withKey.has(host),
      onRaised: () => {},
      book: {
        follow: (_subject, one) => void readers.push(one as Reader<unknown>),
        write: (_subject, _number, content) => {
          for (const one of readers) one.onPages(self, [one.decode(content, {} as Page)]);
        },
      },
    });
    const identity = { name: self, nickname: '', uid: 5n, shortId: self };
    return new PeerTable({ self: identity }, { random: seededRandom(self), members });
  }) as [PeerTable, PeerTable];
  owner.addConnection(link(READER));
  const tell = (): void => void reader.applyUpdate(owner.encodeNews([OWNER], true));
  return { owner, reader, withKey, tell };
}

const invention = (version: bigint): Uint8Array =>
  encodeTopology([entry(OWNER, { uid: LAST, version })]);
const isTrueAt = (table: PeerTable): boolean => table.peers.get(OWNER)?.uid === 5n;

test('a host overtakes each invention that others take, and keeps versions to spare', () => {
  const { owner, reader, tell } = twoHosts();
  let taken = 0;
  for (const start of [7n, 2n ** 32n, 2n ** 40n, 2n ** 63n, LAST]) {
    for (const version of [start, owner.self.version + 2n ** 32n - 1n]) {
      reader.applyUpdate(invention(version));
      if (!isTrueAt(reader)) taken += 1;
      owner.applyUpdate(invention(version));
      tell();
      assert.ok(isTrueAt(reader), `${version}`);
    }
  }
  assert.ok(taken >= 4, `${taken}`);
  assert.ok((reader.counters['topology-entries-forged'] ?? 0) >= 3);
  assert.ok(owner.self.version < 2n ** 63n + 2n ** 35n);
});

test('what was invented before the key of a host was known gives way afterwards', () => {
  const { reader, withKey, tell } = twoHosts();
  withKey.delete(OWNER);
  reader.applyUpdate(invention(LAST));
  tell();
  assert.ok(!isTrueAt(reader), 'it may be an original');
  withKey.add(OWNER);
  tell();
  assert.ok(isTrueAt(reader));
});

test('of names without a key a thousand get an entry, and all members do', () => {
  const { reader, withKey } = twoHosts();
  const names = Array.from({ length: 9_000 }, (_, i) => (100 + i) as PeerName);
  for (const name of names.slice(-500)) withKey.add(name);
  const invented = entry(ORIGINAL, { connections: linkMap(names.map((name) => link(name))) });
  const payload = encodeTopology([invented, ...names.slice(0, 8_500).map((name) => entry(name))]);
  for (let i = 0; i < 2; i++) {
    reader.applyUpdate(payload);
    assert.equal(reader.peers.size, MAX_STRANGERS + 501);
  }
  assert.ok(names.slice(-500).every((name) => reader.peers.has(name)));

  const self = { name: READER, nickname: '', uid: 5n, shortId: 2 };
  const open = new PeerTable({ self }, { random: seededRandom(1) });
  open.applyUpdate(payload);
  assert.equal(open.peers.size, 9_002, 'a network without a password has no members');
});
