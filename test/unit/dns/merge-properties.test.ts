/** Property tests showing that merging DNS entries is commutative, associative and idempotent. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { nameserverGossipCodec } from '../../../dns/legacy/gossip-codec.ts';
import { DnsGossipUpdate } from '../../../dns/legacy/nameserver-gossip-channel.ts';
import {
  computeNameEntryKey,
  type DnsNameEntry,
  isLiveNameEntry,
} from '../../../dns/name-entry.ts';
import { DnsNameTable } from '../../../dns/name-table.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { fc } from '../../support/fast-check.ts';

/** Each field has only a few possible values, so that generated entries often collide. */
const entries = fc.array(
  fc.record({
    hostname: fc.constantFrom('web.weave.local.', 'Web.weave.local.', 'a.b.'),
    origin: fc.constantFrom(1, 2).map((name) => name as PeerName),
    containerId: fc.constantFrom('c1', ''),
    type: fc.constant('A' as const),
    data: fc.constantFrom('10.0.0.1', '10.0.0.2'),
    version: fc.integer({ min: -1, max: 3 }),
    tombstone: fc.constantFrom(0, 0, 5, 7),
  }),
  { maxLength: 12 },
);

const textOf = (entry: DnsNameEntry): string =>
  `${computeNameEntryKey(entry)} ${entry.version} ${entry.tombstone}`;

function stateOf(table: DnsNameTable): string[] {
  return [...table.all()].map(textOf).sort();
}

function merged(...messages: readonly (readonly DnsNameEntry[])[]): DnsNameTable {
  const table = new DnsNameTable();
  for (const message of messages) table.merge(message);
  return table;
}

test('merging DNS entries is commutative', async () => {
  await fc.assert(
    fc.property(entries, entries, (a, b) => {
      assert.deepEqual(stateOf(merged(a, b)), stateOf(merged(b, a)));
    }),
  );
});

test('merging queued DNS updates gives the same result as applying them one by one', async () => {
  await fc.assert(
    fc.property(entries, entries, entries, (a, b, c) => {
      const news = [a, b, c].map((list) => new DnsGossipUpdate(list, 1));
      const [first, second, third] = news as [DnsGossipUpdate, DnsGossipUpdate, DnsGossipUpdate];
      const payloads = [...first.merge(second).merge(third).encode()];
      const together = payloads.flatMap((payload) => [
        ...nameserverGossipCodec.decode(payload).entries,
      ]);
      assert.deepEqual(stateOf(merged(together)), stateOf(merged(a, b, c)));
    }),
  );
});

test('merging DNS entries is idempotent and reports exactly the entries that changed', async () => {
  await fc.assert(
    fc.property(entries, entries, (a, b) => {
      const table = merged(a);
      const before = new Set(stateOf(table));
      const { changedEntries } = table.merge(b);
      const fresh = stateOf(table).filter((text) => !before.has(text));
      assert.deepEqual(changedEntries.map(textOf).sort(), fresh);
      assert.deepEqual(table.merge(b).changedEntries, []);
      assert.deepEqual(table.merge(a).changedEntries, []);
    }),
  );
});

test('when DNS entries conflict, the highest version wins and the latest tombstone breaks ties', async () => {
  await fc.assert(
    fc.property(entries, (list) => {
      for (const entry of merged(list).all()) {
        const rivals = list.filter(
          (other) => computeNameEntryKey(other) === computeNameEntryKey(entry),
        );
        const version = Math.max(...rivals.map((rival) => rival.version));
        const equals = rivals.filter((rival) => rival.version === version);
        assert.equal(entry.version, version);
        assert.equal(entry.tombstone, Math.max(...equals.map((rival) => rival.tombstone)));
      }
    }),
  );
});

test('the forward and reverse DNS indexes contain exactly the live entries', async () => {
  await fc.assert(
    fc.property(entries, entries, fc.boolean(), (a, b, drop) => {
      const table = merged(a, b);
      if (drop) table.dropPeer(1 as PeerName);
      table.expireTombstones(1_000_000);
      const live = [...table.all()].filter(isLiveNameEntry);
      for (const name of ['web.weave.local.', 'a.b.', 'weave.local.']) {
        const wanted = live.filter(({ hostname }) => hostname.toLowerCase() === name);
        assert.equal([...table.lookUp(name)].length, wanted.length);
        const below = live.some(({ hostname }) => hostname.toLowerCase().endsWith(`.${name}`));
        assert.equal(table.hasNamesBelow(name), below);
      }
      const reverse = [...table.lookUpReverse('1.0.0.10.in-addr.arpa.')];
      assert.equal(reverse.length, live.filter(({ data }) => data === '10.0.0.1').length);
      assert.equal(table.tombstoneCount, 0);
    }),
  );
});
