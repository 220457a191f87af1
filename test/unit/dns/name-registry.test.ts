/**
 * Tests the `Names` state machine against vectors recorded from Weave Net 2, and covers the Weave
 * Net 2 bugs that it fixes.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { nameserverGossipCodec } from '../../../dns/legacy/gossip-codec.ts';
import { DnsGossipUpdate } from '../../../dns/legacy/nameserver-gossip-channel.ts';
import {
  compareNameEntriesForDisplay,
  type DnsNameEntry,
  MAX_NAME_ENTRY_VERSION,
} from '../../../dns/name-entry.ts';
import {
  MAX_PENDING_DNS_ENTRIES,
  PENDING_ENTRY_LIFETIME_MS,
  UNREACHABLE_PEER_DNS_RETENTION_MS,
} from '../../../dns/name-registry.ts';
import {
  DnsNameTable,
  MAX_DNS_ENTRIES_PER_PEER,
  MAX_REMOTE_DNS_ENTRIES,
  TOMBSTONE_LIFETIME_SECONDS,
} from '../../../dns/name-table.ts';
import { parseAddressRecord } from '../../../dns/record-data.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { parsePeerName } from '../../../lib/core/peer-name.ts';
import { loadVectors } from '../../support/vectors.ts';
import {
  entry,
  fromVector,
  LOCAL_PEER,
  NamesFixture,
  REMOTE_PEER,
  type VectorEntry,
} from './entries.ts';

interface Step {
  readonly event: string;
  readonly now?: number;
  readonly container?: string;
  readonly fqdn?: string;
  readonly hostname?: string;
  readonly ip?: string;
  readonly name?: string;
  readonly addresses?: readonly string[];
  readonly peer?: string;
  readonly error?: string;
  readonly timestamp?: number;
  readonly entries?: readonly VectorEntry[];
  readonly delta?: readonly VectorEntry[] | null;
  readonly relayed_if_broadcast?: readonly VectorEntry[];
  readonly after?: readonly VectorEntry[];
  readonly broadcast?: readonly { readonly entries: readonly VectorEntry[] }[];
}

interface MergeVectors {
  readonly merges: readonly {
    readonly name: string;
    readonly ours: readonly VectorEntry[];
    readonly incoming: readonly VectorEntry[];
    readonly after?: readonly VectorEntry[];
    readonly new?: readonly VectorEntry[];
    readonly panic?: string;
  }[];
  readonly sender_accumulation: readonly Record<
    'a' | 'b' | 'merged',
    { readonly timestamp: number; readonly entries: readonly VectorEntry[] }
  >[];
  readonly sequences: readonly { readonly name: string; readonly steps: readonly Step[] }[];
  readonly tombstone_expiry: readonly { readonly age_s: number; readonly kept: boolean }[];
}

const vectors = loadVectors<MergeVectors>('dns-merge.json');
const listed = (entries: readonly DnsNameEntry[]): DnsNameEntry[] =>
  [...entries].sort(compareNameEntriesForDisplay);
const expected = (entries: readonly VectorEntry[] | null | undefined): DnsNameEntry[] =>
  listed((entries ?? []).map(fromVector));

/** The vector in which Weave Net 2 duplicates an existing entry. This implementation does not. */
const REPEATS = 'repeat of such a pair in the other order: duplicates appear';

for (const vector of vectors.merges) {
  test(`DNS tables are merged the same way as in Weave Net 2: ${vector.name}`, () => {
    const table = new DnsNameTable();
    table.merge(vector.ours.map(fromVector));
    const before = listed([...table.all()]);
    const { changedEntries } = table.merge(vector.incoming.map(fromVector));
    const after = listed([...table.all()]);
    if (vector.panic !== undefined) {
      // Weave Net 2 panics on a message that contains an entry twice. Here the newer entry wins.
      assert.equal(after.length, 1);
      assert.equal(after[0]?.version, 1);
    } else if (vector.name === REPEATS) {
      assert.deepEqual([after, changedEntries], [before, []]);
    } else {
      const sameSet = (a: DnsNameEntry[], b: DnsNameEntry[]) =>
        assert.deepEqual(
          new Set(a.map((e) => JSON.stringify(e))),
          new Set(b.map((e) => JSON.stringify(e))),
        );
      sameSet(after, expected(vector.after));
      // The vectors list only the entries that changed as new.
      sameSet(listed(changedEntries), expected(vector.new));
    }
  });
}

test('queued DNS updates are merged the same way as in Weave Net 2', () => {
  for (const { a, b, merged } of vectors.sender_accumulation) {
    const [newsA, newsB] = [a, b].map(
      ({ timestamp, entries }) => new DnsGossipUpdate(entries.map(fromVector), timestamp),
    ) as [DnsGossipUpdate, DnsGossipUpdate];
    const [payload] = newsA.merge(newsB).encode();
    const decoded = nameserverGossipCodec.decode(payload as Uint8Array);
    assert.equal(decoded.timestamp, merged.timestamp);
    assert.deepEqual(decoded.entries, merged.entries.map(fromVector));
    const [alone] = newsA.encode();
    assert.equal(
      nameserverGossipCodec.decode(alone as Uint8Array).entries.length,
      a.entries.length,
    );
  }
});

/** Steps that intentionally differ from the vectors, keyed by sequence name. */
const INTENTIONAL_DIFFERENCES: ReadonlyMap<string, ReadonlySet<number>> = new Map([
  // Removal by name is case-insensitive, like lookup, so step 16 also removes `C1.Weave.Local.`.
  ['registering and deleting', new Set([16, 17, 18, 19, 20, 21, 22])],
  // The local peer never treats itself as departed.
  ['container death', new Set([6])],
]);
const DEFECTS: ReadonlySet<string> = new Set([
  'host names that differ only in case, same container and address',
  'same address under two containers: answered twice',
]);

for (const { name, steps } of vectors.sequences) {
  if (DEFECTS.has(name)) continue;
  test(`the DNS table handles a recorded event sequence the same way as Weave Net 2: ${name}`, () => {
    const rig = new NamesFixture();
    for (const [index, step] of steps.entries()) {
      if (INTENTIONAL_DIFFERENCES.get(name)?.has(index)) continue;
      const where = `step ${index}: ${step.event}`;
      if (step.now !== undefined) rig.nowS = step.now;
      rig.broadcasts.length = 0;
      const result = perform(rig, step);
      if (step.event === 'gossip') {
        assert.equal(result === null, step.error !== undefined, where);
        assert.deepEqual(listed(result?.news ?? []), expected(step.delta), where);
        assert.deepEqual(listed(result?.relayed ?? []), expected(step.relayed_if_broadcast), where);
      }
      if (step.broadcast !== undefined) {
        const said = rig.broadcasts.map(listed);
        assert.deepEqual(
          said,
          step.broadcast.map(({ entries }) => expected(entries)),
          where,
        );
      }
      if (step.after !== undefined)
        assert.deepEqual(listed(rig.all()), expected(step.after), where);
      if (step.event === 'lookup' && step.name?.endsWith('.')) {
        assert.deepEqual(rig.addresses(step.name.toLowerCase()), step.addresses, where);
      }
    }
  });
}

function perform(rig: NamesFixture, step: Step) {
  const { names } = rig;
  const { container = '', ip = '' } = step;
  switch (step.event) {
    case 'put': {
      const fqdn = (step.fqdn ?? '').replace(/\.?$/, '.');
      if (names.isInLocalDomain(fqdn)) names.register(fqdn, container, parseAddressRecord(ip));
      return null;
    }
    case 'delete':
      names.remove({
        ...(step.hostname === '*' ? {} : { hostname: step.hostname as string }),
        ...(container === '*' ? {} : { containerId: container }),
        ...(ip === '*' ? {} : { record: parseAddressRecord(ip) }),
      });
      return null;
    case 'container_died':
      names.remove({ containerId: container });
      return null;
    case 'peer_gone': {
      const peer = parsePeerName(step.peer ?? '');
      rig.known.delete(peer);
      names.handlePeerGone(peer, rig.nowMs);
      rig.pass(UNREACHABLE_PEER_DNS_RETENTION_MS + 1000);
      return null;
    }
    case 'gossip':
      return rig.gossip((step.entries ?? []).map(fromVector), step.timestamp);
    default:
      return null;
  }
}

test('DNS tombstones are kept for 30 minutes', () => {
  for (const { age_s: ageS, kept } of vectors.tombstone_expiry) {
    const table = new DnsNameTable();
    table.merge([entry({ tombstone: 1_700_000_000 - ageS, version: 1 })]);
    table.expireTombstones(1_700_000_000);
    assert.equal(table.size, kept ? 1 : 0, `age ${ageS}`);
    assert.equal(table.tombstoneCount, table.size);
  }
});

test('a DNS tombstone with a timestamp far in the future still expires', () => {
  const table = new DnsNameTable();
  const dayS = 86_400;
  table.merge([entry({ tombstone: 1_700_000_000 + 365 * dayS, version: 1 })]);
  table.expireTombstones(1_700_000_000);
  assert.equal(table.size, 0);
});

test('DNS name registration and removal are case-insensitive', () => {
  const rig = new NamesFixture();
  const address = parseAddressRecord('10.32.0.1');
  for (const name of ['Foo.weave.local.', 'foo.weave.local.', 'FOO.weave.local.']) {
    rig.names.register(name, 'c1', address);
  }
  assert.deepEqual(
    rig.live().map(({ hostname }) => hostname),
    ['Foo.weave.local.'],
  );
  rig.names.remove({ hostname: 'foo.WEAVE.local.' });
  assert.deepEqual(rig.live(), []);
  rig.names.register('foo.weave.local.', 'c1', address);
  assert.deepEqual(rig.addresses('foo.weave.local.'), ['10.32.0.1']);
});

test('a DNS entry repeated within one message is merged only once', () => {
  const rig = new NamesFixture();
  const result = rig.gossip([entry(), entry({ version: 1 }), entry()]);
  assert.deepEqual(rig.all(), [entry({ version: 1 })]);
  assert.deepEqual(result?.news, [entry({ version: 1 })]);
});

test('an expired DNS tombstone received by gossip deletes the live entry and is then discarded', () => {
  const rig = new NamesFixture();
  const old = entry({ tombstone: rig.nowS - TOMBSTONE_LIFETIME_SECONDS - 1, version: 1 });
  rig.gossip([old]);
  assert.deepEqual(rig.all(), []);
  rig.gossip([entry()]);
  rig.gossip([old]);
  assert.deepEqual(rig.live(), []);
  rig.pass(61_000);
  assert.deepEqual(rig.all(), []);
  rig.gossip([old]);
  assert.deepEqual(rig.all(), [], 'gossip does not restore the entry');
});

test('a gossiped tombstone with a future timestamp removes a live DNS entry and then expires', () => {
  const rig = new NamesFixture();
  const future = entry({ tombstone: 2 ** 52, version: 1 });
  rig.gossip([future]);
  assert.deepEqual(rig.all(), []);
  rig.gossip([entry()]);
  rig.gossip([future]);
  assert.deepEqual(rig.live(), []);
  rig.gossip([future]);
  rig.pass((TOMBSTONE_LIFETIME_SECONDS + 61) * 1000);
  assert.deepEqual(rig.all(), []);
});

test('a forged DNS entry with the maximum version number cannot remove or restore a local DNS name', () => {
  const us = new NamesFixture();
  const others = new DnsNameTable();
  us.names.onBroadcast = (entries) => void others.merge(entries.filter(isUsable));
  const isUsable = ({ version }: DnsNameEntry): boolean => version <= MAX_NAME_ENTRY_VERSION;
  const seen = (): string[] => [...others.lookUp('web.weave.local.')].map(({ data }) => data);
  const address = parseAddressRecord('10.32.0.7');
  const own = us.names.register('web.weave.local.', 'c1', address);
  const forged = { ...own, version: MAX_NAME_ENTRY_VERSION, tombstone: us.nowS };
  others.merge([forged]);
  assert.deepEqual(seen(), []);
  us.gossip([forged]);
  assert.deepEqual(seen(), ['10.32.0.7']);
  assert.deepEqual(us.addresses('web.weave.local.'), ['10.32.0.7']);
  us.names.remove({ containerId: 'c1' });
  assert.deepEqual([seen(), us.names.listLocalEntries()], [[], []]);
  us.names.register('web.weave.local.', 'c1', address);
  assert.deepEqual(seen(), ['10.32.0.7']);
  us.names.remove({ hostname: 'web.weave.local.' });
  const alive = { ...own, version: MAX_NAME_ENTRY_VERSION, hostname: 'old.weave.local.' };
  others.merge([alive]);
  us.gossip([alive]);
  assert.deepEqual([...others.lookUp('old.weave.local.')], [], 'a removed name is not restored');
});

test("a message cannot delete this host's name by also deleting its respellings", () => {
  const us = new NamesFixture();
  const own = us.names.register('web.weave.local.', 'c1', parseAddressRecord('10.32.0.7'));
  const forged = { ...own, version: MAX_NAME_ENTRY_VERSION, tombstone: us.nowS };
  us.gossip([forged, { ...forged, hostname: 'Web.weave.local.' }]);
  assert.deepEqual(us.addresses('web.weave.local.'), ['10.32.0.7']);
});

test("a message cannot add a name in this host's name by evicting its tombstone", () => {
  const us = new NamesFixture();
  const forged = entry({ hostname: 'wiki.weave.local.', origin: LOCAL_PEER, version: 3 });
  us.gossip([{ ...forged, version: 5, tombstone: us.nowS - 1 }]);
  const junk = Array.from({ length: MAX_DNS_ENTRIES_PER_PEER }, (_, i) =>
    entry({ hostname: `h${i}.weave.local.`, origin: LOCAL_PEER, tombstone: us.nowS }),
  );
  us.gossip([...junk, forged]);
  assert.deepEqual(us.addresses('wiki.weave.local.'), []);
});

test('DNS entries from an unknown peer are queued until that peer appears in the topology', () => {
  const rig = new NamesFixture();
  const unknownPeer = 77 as PeerName;
  assert.deepEqual(rig.gossip([entry({ origin: unknownPeer })]), { news: [], relayed: [] });
  rig.pass(2000);
  assert.deepEqual(rig.all(), []);
  rig.known.add(unknownPeer);
  rig.pass(1000);
  assert.deepEqual(rig.all(), [entry({ origin: unknownPeer })]);
  assert.deepEqual(
    rig.news,
    [[entry({ origin: unknownPeer })]],
    'the deferred entries are then forwarded',
  );
});

test('DNS entries queued for unknown peers are limited in number and eventually expire', () => {
  const rig = new NamesFixture();
  const names = Array.from({ length: MAX_PENDING_DNS_ENTRIES + 10 }, (_, i) =>
    entry({ origin: (100 + (i % 50)) as PeerName, hostname: `h${i}.` }),
  );
  rig.gossip(names);
  assert.ok((rig.names.counters['names-pending-dropped'] ?? 0) >= 10);
  rig.pass(PENDING_ENTRY_LIFETIME_MS + 2000);
  for (const name of names) rig.known.add(name.origin);
  rig.pass(2000);
  assert.deepEqual(rig.all(), []);
});

test('the DNS names of a peer survive a short disconnection but not a long one', () => {
  const rig = new NamesFixture();
  rig.gossip([entry()]);
  rig.known.delete(REMOTE_PEER);
  rig.names.handlePeerGone(REMOTE_PEER, rig.nowMs);
  rig.pass(UNREACHABLE_PEER_DNS_RETENTION_MS - 1000);
  rig.known.add(REMOTE_PEER);
  rig.pass(60_000);
  assert.deepEqual(rig.addresses('web.weave.local.'), ['10.32.0.1']);
  rig.known.delete(REMOTE_PEER);
  rig.names.handlePeerGone(REMOTE_PEER, rig.nowMs);
  rig.pass(UNREACHABLE_PEER_DNS_RETENTION_MS + 1000);
  assert.deepEqual(rig.all(), []);
  rig.known.add(REMOTE_PEER);
  rig.pass(1000);
  assert.deepEqual(
    rig.addresses('web.weave.local.'),
    ['10.32.0.1'],
    'neighbours need not resend the entry',
  );
  rig.known.delete(REMOTE_PEER);
  rig.names.handlePeerGone(REMOTE_PEER, rig.nowMs);
  rig.pass(UNREACHABLE_PEER_DNS_RETENTION_MS + PENDING_ENTRY_LIFETIME_MS + 2000);
  rig.known.add(REMOTE_PEER);
  rig.pass(1000);
  assert.deepEqual(rig.all(), []);
});

test('DNS gossip from a peer with excessive clock skew is ignored without closing the connection', () => {
  const rig = new NamesFixture();
  assert.equal(rig.gossip([entry()], rig.nowS + 901), null);
  assert.deepEqual(rig.all(), []);
  assert.deepEqual(rig.warnings, ['clock-skew']);
  assert.equal(rig.names.counters['names-clock-skew'], 1);
  assert.equal(rig.names.clockSkewSeconds(rig.nowMs), 901, 'the clock skew is reported');
  assert.equal(
    rig.names.clockSkewSeconds(rig.nowMs + 200_000),
    null,
    'the clock skew report expires',
  );
  assert.notEqual(rig.gossip([entry()], rig.nowS - 899), null);
});

test("a peer's clock skew raises no DNS warning if the peer publishes signed DNS names", () => {
  const rig = new NamesFixture();
  rig.names.publishesSignedNames = () => true;
  assert.equal(rig.gossip([entry()], rig.nowS + 31_536_000), null);
  assert.deepEqual([rig.warnings, rig.names.clockSkewSeconds(rig.nowMs)], [[], null]);
});

test('DNS names from a different domain are stored unchanged and raise a warning', () => {
  const rig = new NamesFixture();
  rig.gossip([entry({ hostname: 'web.other.local.' }), entry()]);
  assert.deepEqual(rig.warnings, ['other-domain']);
  assert.equal(rig.names.counters['names-other-domain'], 1);
  assert.equal(rig.all().length, 2);
  rig.gossip([entry({ hostname: 'web.other.local.' })]);
  assert.equal(rig.names.counters['names-other-domain'], 1, 'only new entries are counted');
});

test('when a peer reaches its DNS entry limit, its tombstones are evicted to make room for live entries', () => {
  const rig = new NamesFixture();
  const many = Array.from({ length: MAX_DNS_ENTRIES_PER_PEER + 5 }, (_, i) =>
    entry({ hostname: `h${i}.weave.local.`, tombstone: i < 100 ? rig.nowS : 0 }),
  );
  rig.gossip(many.slice(0, MAX_DNS_ENTRIES_PER_PEER));
  assert.equal(rig.names.table.size, MAX_DNS_ENTRIES_PER_PEER);
  rig.gossip(many.slice(MAX_DNS_ENTRIES_PER_PEER));
  assert.equal(rig.addresses(`h${MAX_DNS_ENTRIES_PER_PEER}.weave.local.`).length, 1);
  assert.equal(rig.names.counters['names-refused'], 0);
  rig.gossip(many.map((old) => ({ ...old, hostname: `again-${old.hostname}`, tombstone: 0 })));
  assert.equal(rig.names.table.size, MAX_DNS_ENTRIES_PER_PEER);
  assert.ok((rig.names.counters['names-refused'] ?? 0) > 0);
  assert.deepEqual(rig.warnings, ['names-full']);
  rig.names.register('mine.weave.local.', 'c1', parseAddressRecord('10.0.0.1'));
});

test('hostile peers cannot exceed the DNS table limit or block local registrations', () => {
  const table = new DnsNameTable(LOCAL_PEER);
  const deep = 'a.'.repeat(100);
  for (let peer = 0; peer * MAX_DNS_ENTRIES_PER_PEER < MAX_REMOTE_DNS_ENTRIES; peer++) {
    const origin = (1000 + peer) as PeerName;
    const names = Array.from({ length: MAX_DNS_ENTRIES_PER_PEER }, (_, i) => {
      const hostname = i < 110 ? `${deep}${peer}-${i}.weave.local.` : `h${i}.weave.local.`;
      return entry({ origin, hostname });
    });
    table.merge(names);
  }
  const before = table.size;
  const beyond = Array.from({ length: MAX_DNS_ENTRIES_PER_PEER }, (_, i) =>
    entry({ origin: REMOTE_PEER, hostname: `x${i}.weave.local.` }),
  );
  table.merge(beyond);
  assert.equal(table.size, MAX_REMOTE_DNS_ENTRIES);
  assert.ok(before < MAX_REMOTE_DNS_ENTRIES, 'some deeply nested names were rejected');
  const own = entry({ origin: LOCAL_PEER, hostname: 'mine.weave.local.' });
  assert.equal(table.merge([own]).refusedCount, 0);
});

test('registering more DNS names than the per-host limit fails with the error code names-full', () => {
  const rig = new NamesFixture();
  const add = (i: number) =>
    rig.names.register(`h${i}.weave.local.`, 'c1', parseAddressRecord('10.0.0.1'));
  for (let i = 0; i < MAX_DNS_ENTRIES_PER_PEER; i++) add(i);
  assert.throws(() => add(MAX_DNS_ENTRIES_PER_PEER), { code: 'names-full' });
  rig.names.remove({ hostname: 'h5.weave.local.' });
  add(MAX_DNS_ENTRIES_PER_PEER);
});

test('the subdomain and reverse DNS indexes contain only live entries', () => {
  const rig = new NamesFixture();
  const { table } = rig.names;
  rig.names.register('a.b.weave.local.', 'c1', parseAddressRecord('10.32.0.1'));
  rig.names.register('a.b.weave.local.', 'c2', parseAddressRecord('fd00::1'));
  assert.ok(table.hasNamesBelow('b.weave.local.'));
  assert.ok(table.hasNamesBelow('weave.local.'));
  assert.equal([...table.lookUpReverse('1.0.32.10.in-addr.arpa.')].length, 1);
  rig.names.remove({ containerId: 'c1' });
  assert.ok(table.hasNamesBelow('b.weave.local.'), 'the other address has the name, too');
  assert.equal([...table.lookUpReverse('1.0.32.10.in-addr.arpa.')].length, 0);
  rig.names.remove({ containerId: 'c2' });
  assert.ok(!table.hasNamesBelow('b.weave.local.'));
  assert.equal(rig.names.listLocalEntries().length, 0);
  assert.ok(rig.all().every(({ origin }) => origin === LOCAL_PEER));
});

test('removing a DNS name does not scan the whole table', () => {
  const { names } = new NamesFixture();
  for (let i = 0; i < 9_000; i++) {
    const record = { type: 'A', data: `10.32.${i >> 8}.${i & 255}` } as const;
    names.register(`n${i}.weave.local.`, `c${i}`, record);
  }
  let scans = 0;
  const { entriesOf } = names.table;
  names.table.entriesOf = (origin) => {
    scans++;
    return entriesOf.call(names.table, origin);
  };
  assert.equal(names.remove({ containerId: 'c17' })[0]?.hostname, 'n17.weave.local.');
  assert.equal(names.remove({ hostname: 'N18.weave.local.' })[0]?.containerId, 'c18');
  assert.equal(names.remove({ hostname: 'n19.weave.local.', containerId: 'c20' }).length, 0);
  assert.equal(scans, 0);
  assert.equal(names.listLocalEntries().length, 8_998);
});

test('only large DNS updates are marked as bulk gossip traffic', () => {
  const names = Array.from({ length: 100 }, (_, i) => entry({ containerId: `c${i}` }));
  const news = [names.slice(0, 3), names].map((entries) => new DnsGossipUpdate(entries, 0).isBulk);
  assert.deepEqual(news, [false, true]);
});

test('a pending tombstone is not replaced by a live entry of the same version', () => {
  const rig = new NamesFixture();
  rig.known.delete(REMOTE_PEER);
  rig.gossip([entry({ version: 1, tombstone: rig.nowS })]);
  rig.gossip([entry({ version: 1 })]);
  rig.known.add(REMOTE_PEER);
  rig.pass(1_000);
  assert.deepEqual([rig.all().length, rig.live()], [1, []]);
});

test('a host at its limit of names can replace a name in one signed record', () => {
  const rig = new NamesFixture();
  const names = Array.from({ length: MAX_DNS_ENTRIES_PER_PEER }, (_, index) =>
    entry({ containerId: `c${index}` }),
  );
  rig.names.replaceEntriesOf(REMOTE_PEER, names);
  rig.names.replaceEntriesOf(REMOTE_PEER, [
    ...names.slice(1),
    entry({ hostname: 'new.weave.local.' }),
  ]);
  assert.deepEqual(rig.addresses('new.weave.local.'), ['10.32.0.1']);
});
