/**
 * Tests signed DNS records. Once a host has a key, no other peer can register or remove names on
 * its behalf.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { nameserverGossipCodec } from '../../../dns/legacy/gossip-codec.ts';
import { registerDnsReplication } from '../../../dns/legacy/nameserver-gossip-channel.ts';
import { LocalDnsZone } from '../../../dns/local-zone.ts';
import { type DnsNameEntry, isLiveNameEntry } from '../../../dns/name-entry.ts';
import { DnsNameRegistry } from '../../../dns/name-registry.ts';
import { decodeDnsNameEntries, encodeDnsNameEntries } from '../../../dns/name-replicator.ts';
import { HostKey } from '../../../lib/core/crypto/host-key.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type {
  GossipData,
  GossipSender,
  PartialGossipChannel,
} from '../../../mesh/gossip/gossip-channel.ts';
import { RecordStore } from '../../../mesh/records/record-store.ts';
import { decodeSignedRecords } from '../../../mesh/records/signed-record.ts';
import { entry as topologyEntry } from '../../support/topology.ts';
import { entry } from './entries.ts';

const ALICE = 11 as PeerName;
const BOB = 12 as PeerName;
const MALLORY = 13 as PeerName;
const LEGACY = 14 as PeerName;
const START_MS = 1_700_000_000_000;
type Sent = readonly [channel: string, payload: Uint8Array];

/** A simulated network in which the test controls the host keys, the topology and the clock. */
class TestNetwork {
  nowMs = 1000;
  readonly keys = new Map<PeerName, HostKey>();
  readonly known = new Set([ALICE, BOB, MALLORY, LEGACY]);

  host(name: PeerName): Host {
    const key = new HostKey(new Uint8Array(32).fill(name));
    this.keys.set(name, key);
    return new Host(this, name, key);
  }
}

class Host {
  readonly names: DnsNameRegistry;
  readonly records: RecordStore;
  readonly sent: Sent[] = [];
  readonly #world: TestNetwork;
  readonly #channels = new Map<string, PartialGossipChannel>();

  constructor(world: TestNetwork, localPeer: PeerName, hostKey: HostKey) {
    this.#world = world;
    const nowMs = (): number => world.nowMs;
    const clock = { nowMs, wallMs: () => START_MS + world.nowMs };
    const isPresent = (peer: PeerName): boolean => world.known.has(peer);
    this.names = new DnsNameRegistry(
      { localPeer, domain: 'weave.local.' },
      { clock, isKnownPeer: isPresent, warn: () => {} },
    );
    const keyOf = (peer: PeerName) => world.keys.get(peer)?.publicKey ?? null;
    this.records = new RecordStore({
      localPeer,
      keys: { hostKey, keyOf },
      isPresent,
      ...clock,
      countEvent: () => {},
    });
    const registerChannel = (channel: PartialGossipChannel): GossipSender => {
      this.#channels.set(channel.name, channel);
      const send = (data: GossipData): void => {
        for (const payload of data.encode()) this.sent.push([channel.name, payload]);
      };
      return { unicast: () => true, broadcast: send, sendToRandomNeighbours: send };
    };
    this.records.sender = registerChannel(this.records);
    const topology = {
      peers: new Map([...world.known].map((name) => [name, topologyEntry(name)])),
    };
    registerDnsReplication(
      { records: this.records, registerChannel, topology },
      { names: this.names, clock },
    );
  }

  add(hostname: string, data = '10.32.0.1'): void {
    this.names.register(`${hostname}.weave.local.`, 'c1', { type: 'A', data });
  }

  hear(from: PeerName, sent: readonly Sent[]): void {
    for (const [name, payload] of sent) {
      this.#channels.get(name)?.onGossipBroadcast?.(payload, from, this.#world.nowMs);
    }
  }

  /** Returns the full gossip state that a newly connected neighbour would receive. */
  state(): Sent[] {
    return [...this.#channels.values()].flatMap((channel) =>
      [...(channel.completeState?.()?.encode() ?? [])].map(
        (payload): Sent => [channel.name, payload],
      ),
    );
  }

  pass(ms: number): void {
    this.records.scheduleRecheck();
    this.#world.nowMs += ms;
    this.records.handleTimeout(this.#world.nowMs);
    this.names.handleTimeout(this.#world.nowMs);
  }

  of(origin: PeerName): string[] {
    const live = [...this.names.table.entriesOf(origin)].filter(isLiveNameEntry);
    return live.map(({ hostname }) => hostname.split('.')[0] as string).sort();
  }
}

const unsigned = (...entries: DnsNameEntry[]): Sent => [
  nameserverGossipCodec.channel,
  nameserverGossipCodec.encode({ timestamp: START_MS / 1000, entries }),
];

test('unsigned gossip cannot add or remove the DNS names of a host whose public key is known', () => {
  const world = new TestNetwork();
  const alice = world.host(ALICE);
  const bob = world.host(BOB);
  alice.add('web');
  alice.add('db', '10.32.0.2');
  bob.hear(ALICE, alice.sent);
  assert.deepEqual(bob.of(ALICE), ['db', 'web']);

  const forged = entry({ origin: ALICE, hostname: 'bank.weave.local.' });
  const [web] = [...bob.names.table.lookUp('web.weave.local.')] as [DnsNameEntry];
  const removed = { ...web, version: 9, tombstone: START_MS / 1000 };
  bob.hear(MALLORY, [unsigned(forged, removed)]);
  assert.deepEqual(bob.of(ALICE), ['db', 'web']);

  alice.names.remove({ hostname: 'web.weave.local.' });
  bob.hear(ALICE, alice.sent);
  assert.deepEqual(bob.of(ALICE), ['db']);
  alice.names.remove({});
  bob.hear(ALICE, alice.sent);
  assert.deepEqual(bob.of(ALICE), []);
});

test('v3 peers exchange DNS names with Weave Net 2 peers through unsigned gossip', () => {
  const world = new TestNetwork();
  const alice = world.host(ALICE);
  const bob = world.host(BOB);
  alice.add('web');
  bob.hear(ALICE, alice.sent);
  const theirs = entry({ origin: LEGACY, hostname: 'old.weave.local.' });
  bob.hear(LEGACY, [unsigned(theirs)]);
  assert.deepEqual(bob.of(LEGACY), ['old']);
  const gossiped = bob
    .state()
    .flatMap(([channel, payload]) =>
      channel === nameserverGossipCodec.channel
        ? nameserverGossipCodec.decode(payload).entries
        : [],
    );
  assert.deepEqual(gossiped.map(({ hostname }) => hostname).sort(), [
    'old.weave.local.',
    'web.weave.local.',
  ]);
  assert.equal(
    gossiped.find(({ origin }) => origin === ALICE)?.version,
    0,
    "the entry keeps its origin's version",
  );
});

test('unsigned DNS names are accepted for a host only while its public key is unknown', () => {
  const world = new TestNetwork();
  const alice = world.host(ALICE);
  const bob = world.host(BOB);
  const key = world.keys.get(ALICE) as HostKey;
  alice.add('web');
  world.keys.delete(ALICE);
  bob.hear(MALLORY, [unsigned(entry({ origin: ALICE, hostname: 'bank.weave.local.' }))]);
  bob.hear(
    ALICE,
    alice.sent.filter(([channel]) => channel === 'records'),
  );
  assert.deepEqual(bob.of(ALICE), ['bank']);
  world.keys.set(ALICE, key);
  bob.pass(500);
  assert.deepEqual(bob.of(ALICE), ['web']);

  // Alice is downgraded to Weave Net 2.
  world.keys.delete(ALICE);
  bob.pass(500);
  bob.hear(ALICE, [unsigned(entry({ origin: ALICE, hostname: 'old.weave.local.' }))]);
  assert.deepEqual(bob.of(ALICE), ['old']);

  world.keys.set(ALICE, key);
  bob.pass(500);
  world.known.delete(ALICE);
  bob.names.handlePeerGone(ALICE, world.nowMs);
  bob.pass(500);
  bob.pass(5_000);
  assert.equal([...bob.names.table.entriesOf(ALICE)].length, 0);
  world.known.add(ALICE);
  bob.pass(500);
  assert.deepEqual(bob.of(ALICE), ['web'], 'the record is restored without being resent');
});

test('DNS changes are not broadcast on the legacy channel when all peers are v3 peers', () => {
  const world = new TestNetwork();
  world.known.delete(LEGACY);
  world.known.delete(MALLORY);
  world.host(BOB);
  const alice = world.host(ALICE);
  alice.add('web');
  assert.deepEqual(
    alice.sent.map(([name]) => name),
    ['records'],
  );
  assert.deepEqual(
    alice.state().map(([name]) => name),
    ['records', 'nameserver'],
    'the full state still includes the legacy channel',
  );
});

test('changing one DNS name republishes only the signed gossip record that contains that name', () => {
  const world = new TestNetwork();
  const alice = world.host(ALICE);
  const bob = world.host(BOB);
  for (let i = 0; i < 300; i++) alice.add(`n${i}`);
  const pages = alice
    .state()
    .flatMap(([name, payload]) => (name === 'records' ? decodeSignedRecords(payload) : []));
  assert.equal(pages.length, 19);
  bob.hear(ALICE, alice.state());
  assert.equal(bob.of(ALICE).length, 300);
  const before = alice.sent.length;
  alice.add('n7');
  assert.equal(alice.sent.slice(before).filter(([name]) => name === 'records').length, 0);
  alice.names.remove({ hostname: 'n7.weave.local.' });
  alice.add('new');
  const news = alice.sent
    .slice(before)
    .flatMap(([name, payload]) => (name === 'records' ? decodeSignedRecords(payload) : []));
  assert.deepEqual(
    news.map(({ number, content }) => [number, decodeDnsNameEntries(content, ALICE).length]),
    [
      [0, 15],
      [0, 16],
    ],
  );
});

test('the DNS record codec round-trips A and AAAA entries and enforces size limits', () => {
  const names = [
    entry({ origin: ALICE, containerId: 'ab'.repeat(32), version: 2 ** 40 }),
    entry({ origin: ALICE, containerId: 'weave:expose', type: 'AAAA', data: 'fd00::1' }),
  ];
  const content = encodeDnsNameEntries(names);
  assert.deepEqual(decodeDnsNameEntries(content, ALICE), names);
  const many = Array.from({ length: 17 }, () => names[0] as DnsNameEntry);
  assert.throws(() => decodeDnsNameEntries(encodeDnsNameEntries(many), ALICE), /exceeds a limit/);
  const long = entry({ hostname: `${'x'.repeat(254)}.` });
  assert.deepEqual(decodeDnsNameEntries(encodeDnsNameEntries([long, ...names]), ALICE), names);
});

test("reverse lookups on every host prefer a chosen name to a container's automatic name", () => {
  const world = new TestNetwork();
  const alice = world.host(ALICE).names;
  const bob = world.host(BOB).names;
  const registerAndExpect = (label: string, isDerived: boolean, expected: string): void => {
    alice.register(`${label}.weave.local.`, 'c1', { type: 'A', data: '10.32.0.1' }, isDerived);
    bob.replaceEntriesOf(
      ALICE,
      decodeDnsNameEntries(encodeDnsNameEntries(alice.listLocalEntries()), ALICE),
    );
    for (const { table, domain } of [alice, bob]) {
      const zone = new LocalDnsZone(
        { domain, ttlSeconds: 1 },
        { nameTable: table, overlayNetworks: () => [] },
      );
      const answer = zone.resolve('1.0.32.10.in-addr.arpa.', 'PTR');
      assert.equal(answer.kind === 'answer' && answer.records[0]?.data, `${expected}.${domain}`);
    }
  };
  registerAndExpect('a', true, 'a');
  registerAndExpect('b', false, 'b');
  // The user can also choose the automatic name, and attaching again does not undo that.
  registerAndExpect('a', false, 'a');
  registerAndExpect('a', true, 'a');
});
