/**
 * Tests the replicated record store, in which only a record's origin host may publish it.
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { decodeUtf8, encodeUtf8 } from '../../../../lib/core/bytes.ts';
import { HostKey } from '../../../../lib/core/crypto/host-key.ts';
import { DecodeError } from '../../../../lib/core/errors.ts';
import { type PeerName, parsePeerName } from '../../../../lib/core/peer-name.ts';
import type { GossipData } from '../../../../mesh/gossip/gossip-channel.ts';
import { PeerPresenceTracker } from '../../../../mesh/records/peer-presence-tracker.ts';
import { RecordStore } from '../../../../mesh/records/record-store.ts';
import {
  decodeSignedRecords,
  encodeSignedRecords,
  HOST_RECORD_TYPE,
  type SignedRecord,
  signRecord,
} from '../../../../mesh/records/signed-record.ts';

const [ALICE, BOB, MALLORY] = [11, 12, 13] as [PeerName, PeerName, PeerName];
const WORDS = 9;
const keyFor = (name: PeerName): HostKey => new HostKey(new Uint8Array(32).fill(name));

/** Shared test state: the clocks, the host keys and the set of hosts in the topology. */
class SharedState {
  nowMs = 1000;
  wallMs = 1_700_000_000_000;
  readonly keys = new Map([ALICE, BOB, MALLORY].map((name) => [name, keyFor(name)]));
  readonly present = new Set([ALICE, BOB, MALLORY]);
  hasKeys = true;
}

class Host {
  readonly book: RecordStore;
  readonly counts: string[] = [];
  sent: Uint8Array[] = [];
  readonly #world: SharedState;
  readonly #words = new Map<PeerName, readonly string[]>();

  constructor(world: SharedState, localPeer: PeerName) {
    this.#world = world;
    const keyOf = (name: PeerName) => world.keys.get(name)?.publicKey ?? null;
    this.book = new RecordStore({
      localPeer,
      nowMs: () => world.nowMs,
      wallMs: () => world.wallMs,
      keys: world.hasKeys ? { hostKey: keyFor(localPeer), keyOf } : null,
      isPresent: (name) => world.present.has(name),
      countEvent: (event) => this.counts.push(event),
    });
    this.book.subscribe(WORDS, {
      decode: (content) => {
        const text = decodeUtf8(content);
        if (text === 'poison') throw new DecodeError('poison', 'not a word');
        return text;
      },
      onRecords: (author, words) => void this.#words.set(author, words),
    });
    const send = (data: GossipData): void => void this.sent.push(...data.encode());
    this.book.sender = { unicast: () => true, broadcast: send, sendToRandomNeighbours: send };
  }

  write(text: string, number = 0, subject = WORDS): void {
    this.book.publish(subject, number, encodeUtf8(text));
  }

  receive(...payloads: readonly Uint8Array[]): void {
    for (const payload of payloads) this.book.onGossip(payload, MALLORY, this.#world.nowMs);
  }

  state(): Uint8Array[] {
    return [...(this.book.completeState()?.encode() ?? [])];
  }

  pages(): SignedRecord[] {
    return this.state().flatMap(decodeSignedRecords);
  }

  of(author: PeerName): string {
    return (this.#words.get(author) ?? []).join(' ');
  }

  /** Notifies the store that hosts or keys have changed, then advances the clock by `ms`. */
  pass(ms: number): void {
    this.book.scheduleRecheck();
    const endMs = this.#world.nowMs + ms;
    for (let atMs = this.book.nextTimeoutMs(); atMs <= endMs;) {
      this.#world.nowMs = Math.max(this.#world.nowMs, atMs);
      this.book.handleTimeout(this.#world.nowMs);
      atMs = this.book.nextTimeoutMs();
    }
    this.#world.nowMs = endMs;
  }
}

const hosts = (world = new SharedState()): [Host, Host, SharedState] => [
  new Host(world, ALICE),
  new Host(world, BOB),
  world,
];

test('the record encoding and signature match an independent Python implementation', () => {
  const author = parsePeerName('0a:00:00:00:00:01');
  const page = {
    origin: author,
    recordType: 9,
    number: 7,
    version: 9,
    content: encodeUtf8('page'),
  };
  const key = new HostKey(Uint8Array.from({ length: 32 }, (_, at) => at));
  const signature = signRecord(key, page);
  const signed =
    '5a306468459821fed7e4e14b7a1cbcb3ee01b9f577e50301c13e9bbb3811be39' +
    'b866b5449cd325bb57192b45df8374d7535fa8a5561b008612c32d5160901604';
  assert.equal(signature.toHex(), signed);
  const [payload] = [...encodeSignedRecords([{ ...page, signature }])] as [Uint8Array];
  assert.equal(payload.toHex(), `0a0000000001090007${'0'.repeat(11)}940${signed}000470616765`);
});

test('the highest version of a record wins regardless of arrival order', () => {
  const [alice, bob] = hosts();
  alice.write('old');
  alice.write('second', 1);
  alice.write('new');
  bob.receive(...[...alice.sent].reverse());
  assert.equal(bob.of(ALICE), 'second new');
  assert.deepEqual(bob.book.digestSync.digests(), alice.book.digestSync.digests());
  // Relaying a stale broadcast forwards the newest version known locally.
  const relayed = bob.book.onGossipBroadcast(alice.sent[0] as Uint8Array, ALICE, 0);
  assert.deepEqual([...(relayed?.encode() ?? [])], [alice.sent[2]]);
  alice.write('', 1);
  bob.receive(...alice.sent);
  assert.equal(bob.of(ALICE), 'new');
});

test('a replicated record is rejected unless it is signed by the host that published it', () => {
  const [alice, bob] = hosts();
  alice.write('true');
  bob.receive(...alice.sent);
  const [own] = alice.pages() as [SignedRecord];
  const later = { ...own, version: own.version + 1 };
  const forgeries: SignedRecord[] = [
    later,
    { ...later, signature: null },
    { ...later, signature: signRecord(keyFor(MALLORY), later) },
    { ...later, origin: BOB },
  ];
  bob.receive(...encodeSignedRecords(forgeries));
  assert.equal(bob.of(ALICE), 'true');
  assert.deepEqual(bob.counts, Array(4).fill('records-forged'));
  assert.equal(bob.pages().length, 1);
});

test("a replicated record is used only while its publisher is in the topology and the publisher's key is known", () => {
  const [alice, bob, world] = hosts();
  alice.write('web');
  world.keys.delete(ALICE);
  world.present.delete(ALICE);
  bob.receive(...alice.sent);
  world.present.add(ALICE);
  bob.pass(500);
  assert.equal(bob.of(ALICE), '');
  world.keys.set(ALICE, keyFor(ALICE));
  bob.pass(500);
  assert.equal(bob.of(ALICE), 'web');
  assert.deepEqual(bob.sent, alice.sent, 'the record is forwarded');

  world.present.delete(ALICE);
  bob.pass(4_000);
  assert.equal(bob.of(ALICE), 'web', 'a link may flap');
  bob.pass(1_500);
  assert.equal(bob.of(ALICE), '');
  world.present.add(ALICE);
  bob.pass(500);
  assert.equal(bob.of(ALICE), 'web', 'the record is restored without being resent');
  world.present.delete(ALICE);
  bob.pass(40_000);
  assert.equal(bob.pages().length, 0);
  assert.equal(bob.book.nextTimeoutMs(), Infinity);
});

test('a replicated record becomes invalid when its publisher changes its signing key', () => {
  const [alice, bob, world] = hosts();
  alice.write('mine');
  const [own] = alice.pages() as [SignedRecord];
  const forged = { ...own, version: 2 ** 48 - 1, content: encodeUtf8('stolen') };
  const signed = { ...forged, signature: signRecord(keyFor(MALLORY), forged) };
  world.present.delete(ALICE);
  bob.receive(...encodeSignedRecords([signed]), ...alice.sent);
  world.present.add(ALICE);
  bob.pass(500);
  assert.equal(bob.of(ALICE), 'mine', 'a pending higher version does not block a valid record');
  world.keys.set(ALICE, keyFor(MALLORY));
  bob.pass(500);
  bob.receive(...encodeSignedRecords([signed]));
  assert.equal(bob.of(ALICE), 'stolen');
  world.keys.set(ALICE, keyFor(ALICE));
  bob.pass(500);
  assert.equal(bob.of(ALICE), '');
  bob.receive(...alice.state());
  assert.equal(bob.of(ALICE), 'mine');
});

test("a restarted host's new records replace its old ones, even if its clock has moved backwards", () => {
  for (const aheadMs of [0, 365 * 86_400_000]) {
    const world = new SharedState();
    world.wallMs += aheadMs;
    const [first, bob] = hosts(world);
    first.write('old', 0);
    first.write('older', 1);
    bob.receive(...first.sent);
    world.wallMs -= aheadMs - 5_000;
    const second = new Host(world, ALICE);
    second.write('new');
    second.receive(...bob.state());
    bob.receive(...second.state());
    assert.equal(bob.of(ALICE), 'new');
    assert.deepEqual(bob.book.digestSync.digests(), second.book.digestSync.digests());
  }
});

test('all hosts pick the same winner when two different records have the same version', () => {
  const [first, bob, world] = hosts();
  const carol = new Host(world, MALLORY);
  const again = new Host(world, ALICE);
  first.write('one');
  again.write('two');
  bob.receive(...first.sent, ...again.sent);
  carol.receive(...again.sent, ...first.sent);
  assert.equal(bob.of(ALICE), carol.of(ALICE));
});

test('persistent records are kept while their publisher is offline, as long as it remains a member', () => {
  const [alice, bob, world] = hosts();
  const LASTING = 200;
  alice.write('I run', 0, LASTING);
  alice.write('web');
  world.present.delete(ALICE);
  bob.receive(...alice.sent);
  bob.pass(40_000);
  assert.deepEqual(
    bob.pages().map(({ recordType: subject }) => subject),
    [LASTING],
  );
  // The origin returns without its saved state and adopts its persistent record from a peer.
  const again = new Host(world, ALICE);
  again.receive(...bob.state());
  assert.equal(decodeUtf8(again.pages()[0]?.content ?? new Uint8Array(0)), 'I run');
  world.keys.delete(ALICE);
  bob.pass(40_000);
  assert.equal(bob.pages().length, 0);
});

test('in a network without a password, a persistent record expires after a week', () => {
  const world = new SharedState();
  world.hasKeys = false;
  const [alice, bob] = hosts(world);
  alice.write('I run', 0, 200);
  world.present.delete(ALICE);
  bob.receive(...alice.sent);
  assert.equal(bob.pages().length, 1);
  world.wallMs += 8 * 86_400_000;
  bob.pass(6_000);
  bob.receive(...alice.sent);
  bob.pass(40_000);
  assert.equal(bob.pages().length, 0);
});

test('the record store keeps records even if their type is unknown or their content cannot be decoded', () => {
  const [alice, bob] = hosts();
  alice.write('from the future', 0, 77);
  alice.write('poison');
  bob.receive(...alice.sent);
  assert.deepEqual(bob.pages(), alice.pages());
  assert.equal(bob.of(ALICE), '');
  assert.deepEqual(bob.counts, ['records-unreadable']);
  assert.deepEqual(bob.book.listUnreadableOrigins(), [ALICE]);
  alice.write('readable');
  bob.receive(...alice.sent);
  assert.deepEqual(bob.book.listUnreadableOrigins(), []);
});

test('in a network without a password, a forged record with the maximum version number does not block genuine updates', () => {
  const world = new SharedState();
  world.hasKeys = false;
  const [alice, bob] = hosts(world);
  alice.write('web');
  assert.equal(alice.pages()[0]?.signature, null);
  const [own] = alice.pages() as [SignedRecord];
  alice.receive(
    ...encodeSignedRecords([{ ...own, version: 2 ** 48 - 1, content: encodeUtf8('lie') }]),
  );
  alice.write('web');
  bob.receive(...alice.state());
  assert.equal(bob.of(ALICE), 'web');
});

test('when a neighbour exceeds the rate limit for signature checks, its records are deferred rather than dropped', () => {
  const [alice, bob, world] = hosts();
  alice.write('first');
  const [own] = alice.pages() as [SignedRecord];
  for (let i = 0; i < 1_000; i++)
    bob.receive(...encodeSignedRecords([{ ...own, version: own.version + 9 }]));
  bob.receive(...alice.sent);
  assert.equal(bob.of(ALICE), '');
  world.nowMs += 100;
  bob.pass(1_000);
  assert.equal(bob.of(ALICE), 'first');
});

test('the record store drops all records of a host that exceeds its storage quota', () => {
  const [alice, bob, world] = hosts();
  const text = 'x'.repeat(32 * 1024);
  for (let number = 0; number < 520; number++) alice.write(text, number);
  for (const payload of alice.sent) {
    world.nowMs += 1;
    bob.receive(payload);
  }
  assert.equal(bob.pages().length, 0);
  assert.deepEqual(bob.counts, ['records-too-many']);
  const many = Array.from({ length: 33 }, () => alice.pages()[0] as SignedRecord);
  const [full, rest] = [...encodeSignedRecords(many)] as [Uint8Array, Uint8Array];
  assert.throws(
    () => decodeSignedRecords(Buffer.concat([full, rest])),
    /too many records, or a record is too large/,
  );
});

/** Adds hosts that share Alice's key to the network, and returns one record from each. */
function addHosts(world: SharedState, count: number): SignedRecord[] {
  const key = keyFor(ALICE);
  return Array.from({ length: count }, (_, index) => {
    const origin = (100 + index) as PeerName;
    world.keys.set(origin, key);
    world.present.add(origin);
    const record = { origin, recordType: WORDS, number: 0, version: 1, content: encodeUtf8('a') };
    return { ...record, signature: signRecord(key, record) };
  });
}

test("signature checks are rate-limited, except for each host's first valid record of each type", () => {
  const [alice, bob, world] = hosts();
  bob.receive(...encodeSignedRecords(addHosts(world, 1_100)));
  assert.equal(bob.pages().length, 1_100);
  for (let i = 1; i <= 500; i++) alice.write('more', i);
  for (let i = 0; i <= 510; i++) alice.write(`${i}`);
  bob.receive(...alice.sent);
  assert.match(bob.of(ALICE), / 500$/);
  bob.pass(1_000);
  assert.match(bob.of(ALICE), / 510$/);
});

test('the record store adds and expires records in batches, but drops all records with revoked keys immediately', () => {
  const [, bob, world] = hosts();
  const records = addHosts(world, 100);
  const countsOver = (...steps: readonly number[]): number[] =>
    steps.map((ms) => {
      bob.pass(ms);
      return bob.book.digestSync.digests().size;
    });
  world.present.clear();
  bob.receive(...encodeSignedRecords(records));
  for (const { origin } of records) world.present.add(origin);
  assert.deepEqual(countsOver(50, 5, 100), [32, 64, 100]);
  assert.equal(bob.sent.flatMap(decodeSignedRecords).length, 100);
  world.present.clear();
  assert.deepEqual(countsOver(5_050, 5, 100), [68, 36, 0]);
  for (const { origin } of records) world.present.add(origin);
  assert.deepEqual(countsOver(200), [100]);
  world.keys.clear();
  assert.deepEqual(countsOver(50), [0]);
});

test('after receiving records in bulk, a host prompts its neighbours to sync instead of relaying every record', () => {
  const [alice, bob, world] = hosts();
  const isRelayed = (payload: Uint8Array) =>
    bob.book.onGossip(payload, ALICE, world.nowMs) !== null;
  const announced: unknown[] = [];
  bob.book.sender = {
    ...bob.book.sender,
    sendToRandomNeighbours: ({ isBulk }) => void announced.push(isBulk),
  };
  assert.equal([...encodeSignedRecords(addHosts(world, 160))].filter(isRelayed).length, 16);
  alice.write('single');
  assert.deepEqual(alice.sent.map(isRelayed), [true]);
  bob.pass(5_000);
  assert.deepEqual(announced, [true]);
});

test('records received in bulk are still relayed to legacy neighbours, which cannot sync by digest', () => {
  const [, bob, world] = hosts();
  const records = addHosts(world, 160);
  bob.receive(...encodeSignedRecords(records));
  world.keys.delete(records.at(-1)?.origin as PeerName);
  bob.pass(2_000);
  assert.deepEqual(
    bob.sent.flatMap(decodeSignedRecords).map(({ origin }) => origin),
    records.slice(128, -1).map(({ origin }) => origin),
  );
});

test('without a password, the last words of a host that ran for weeks outlive it', () => {
  const world = new SharedState();
  world.hasKeys = false;
  const [alice, bob] = hosts(world);
  world.wallMs += 30 * 86_400_000;
  alice.write('stopped', 0, HOST_RECORD_TYPE.host);
  bob.receive(...alice.sent);
  world.present.delete(ALICE);
  bob.pass(60_000);
  assert.equal(bob.pages().length, 1);
});

test("a forgotten host stays forgotten after that host's own records have expired", () => {
  const world = new SharedState();
  world.hasKeys = false;
  const [alice, bob] = hosts(world);
  const track = (localPeer: PeerName, { book }: Host) =>
    new PeerPresenceTracker({
      localPeer,
      records: book,
      uidOf: (host) => (world.present.has(host) ? 1n : 0n),
      isRevoked: () => false,
      nowMs: () => world.nowMs,
      onChange: () => {},
    });
  const tracker = track(BOB, bob);
  track(ALICE, alice).publishState('here');
  bob.receive(...alice.sent);
  world.present.delete(ALICE);
  tracker.recordDeparture(ALICE, 'left');
  world.wallMs += 8 * 86_400_000;
  bob.pass(60_000);
  assert.deepEqual(bob.book.recordsFrom(ALICE, HOST_RECORD_TYPE.host), []);
  assert.equal(tracker.presenceOf(ALICE), 'left');
});

test("without a password, saved records last a week, and do not hide Weave Net 2's names", () => {
  const world = new SharedState();
  world.hasKeys = false;
  const alice = new Host(world, ALICE);
  alice.write('db', 0, HOST_RECORD_TYPE.dockerNetworks);
  const saved = alice.state();
  const restartAfter = (days: number): Host => {
    world.wallMs += days * 24 * 3600_000;
    const bob = new Host(world, BOB);
    bob.receive(...saved);
    return bob;
  };
  world.present.delete(ALICE);
  const bob = restartAfter(6);
  assert.equal(bob.pages().length, 1);
  assert.equal(bob.book.publishesRecords(ALICE), false);
  assert.equal(restartAfter(2).pages().length, 0);

  world.present.add(ALICE);
  alice.write('running', 0, HOST_RECORD_TYPE.host);
  bob.receive(...alice.state());
  assert.equal(bob.book.publishesRecords(ALICE), true);
});
