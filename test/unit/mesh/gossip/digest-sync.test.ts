/**
 * Tests digest-based gossip synchronisation. Two peers must converge while sending little more than
 * the entries that differ.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ByteWriter, encodeUtf8 } from '../../../../lib/core/bytes.ts';
import { sha256TruncatedTo64Bits } from '../../../../lib/core/crypto/digest.ts';
import { DecodeError } from '../../../../lib/core/errors.ts';
import {
  createDigestSyncRequest,
  type DigestResponse,
  MAX_DIGEST_MESSAGE_BYTES,
  respondToDigests,
} from '../../../../mesh/gossip/digest-sync.ts';
import type {
  GossipChannel,
  GossipData,
  PartialGossipChannel,
} from '../../../../mesh/gossip/gossip-channel.ts';
import { forSeeds, SeededRandom } from '../../../sim/world/seeded-random.ts';

/**
 * A gossip channel whose state is a set of numbered, versioned entries. The higher version wins.
 */
class Versions implements GossipChannel {
  readonly name = 'versions';
  readonly known = new Map<number, number>();
  /** Number of entries received. */
  received = 0;
  readonly digestSync = {
    digests: () =>
      new Map(
        [...this.known].map(([key, version]) => [key, sha256TruncatedTo64Bits(`${version}`)]),
      ),
    stateOf: (keys: ReadonlySet<number>) => this.#encodeEntries([...keys]),
  };

  onGossip(payload: Uint8Array): null {
    for (const [key, version] of JSON.parse(Buffer.from(payload).toString())) {
      this.received++;
      this.known.set(key, Math.max(version, this.known.get(key) ?? 0));
    }
    return null;
  }

  onGossipBroadcast(): null {
    return null;
  }

  onGossipUnicast(): void {}

  completeState(): GossipData {
    return this.#encodeEntries([...this.known.keys()]);
  }

  #encodeEntries(keys: readonly number[]): GossipData {
    const payload = Buffer.from(JSON.stringify(keys.map((key) => [key, this.known.get(key)])));
    return { encode: () => [payload], merge: () => assert.fail('unexpected merge') };
  }
}

const answerOne = (
  payload: Uint8Array,
  channels: ReadonlyMap<string, PartialGossipChannel>,
): DigestResponse => respondToDigests(payload, channels)[0] as DigestResponse;

/** Runs a full digest exchange and returns the total size of the digest messages in bytes. */
function compare(first: Versions, second: Versions): number {
  let bytes = 0;
  let from = first;
  let to = second;
  let message: GossipData | null = createDigestSyncRequest(from);
  for (let step = 0; message !== null; step++) {
    assert.ok(step < 5, 'the exchange does not terminate');
    const [payload] = [...message.encode()] as [Uint8Array];
    bytes += payload.length;
    const answer = answerOne(payload, new Map([[to.name, to]]));
    for (const state of answer.state?.encode() ?? []) from.onGossip(state);
    message = answer.reply;
    [from, to] = [to, from];
  }
  return bytes;
}

test('a gossip digest exchange synchronises two peers, and takes under 30 bytes if they are already in sync', () => {
  forSeeds(9100, 30, (random) => {
    const a = new Versions();
    const b = new Versions();
    const count = 1 + random.below(600);
    for (let key = 0; key < count; key++) {
      const name = random.below(2 ** 32) * 65_536 + key;
      const version = 1 + random.below(3);
      if (!random.chance(0.02)) a.known.set(name, version);
      if (!random.chance(0.02)) b.known.set(name, version + (random.chance(0.02) ? 1 : 0));
    }
    compare(a, b);
    const sort = ({ known }: Versions) => [...known].sort(([x], [y]) => x - y);
    assert.deepEqual(sort(a), sort(b));
    assert.ok(a.received + b.received < 20 + count / 5, `${a.received + b.received} of ${count}`);
    const before = a.received + b.received;
    const bytes = compare(b, a);
    assert.equal(a.received + b.received, before);
    assert.ok(bytes < 30, `${bytes} bytes`);
  });
});

test('the initial digests of all gossip channels are sent in one message', () => {
  const a = new Versions();
  const b = new Versions();
  a.known.set(1, 1);
  const other = { ...b, name: 'other', digestSync: a.digestSync };
  const first = createDigestSyncRequest(a).merge(
    createDigestSyncRequest({ name: 'other', digestSync: a.digestSync }),
  );
  const payloads = [...first.encode()];
  assert.equal(payloads.length, 1);
  const answers = respondToDigests(
    payloads[0] as Uint8Array,
    new Map<string, PartialGossipChannel>([
      [b.name, b],
      ['other', other],
    ]),
  );
  assert.deepEqual(
    answers.map(({ reply }) => reply !== null),
    [true, false],
  );
});

test('a peer that only relays a gossip channel answers a digest by requesting the full state', () => {
  const channel = new Versions();
  channel.known.set(1, 1);
  const [request] = [...createDigestSyncRequest(channel).encode()] as [Uint8Array];
  const { reply } = answerOne(request, new Map());
  const [stateRequest] = [...(reply?.encode() ?? [])] as [Uint8Array];
  const answer = answerOne(stateRequest, new Map([[channel.name, channel]]));
  assert.deepEqual([...(answer.state?.encode() ?? [])], [...channel.completeState().encode()]);
});

test('a corrupt digest message never causes an error other than DecodeError', () => {
  const random = new SeededRandom(9200);
  const channel = new Versions();
  for (let key = 0; key < 100; key++) channel.known.set(key, 1);
  const [valid] = [...createDigestSyncRequest(channel).encode()] as [Uint8Array];
  for (let i = 0; i < 2000; i++) {
    const bytes = random.chance(0.5) ? random.bytes(random.below(60)) : valid.slice();
    if (bytes.length > 0) bytes[random.below(bytes.length)] = random.below(256);
    try {
      const { reply, state } = answerOne(bytes, new Map([[channel.name, channel]]));
      for (const data of [reply, state]) for (const _ of data?.encode() ?? []);
    } catch (error) {
      assert.ok(error instanceof DecodeError, String(error));
    }
  }
});

test('the digest request stays bounded when a neighbour advertises a huge number of entries', () => {
  const channel = new Versions();
  const channels = new Map([[channel.name, channel]]);
  const name = encodeUtf8(channel.name);
  /** Builds a digest message that advertises `count` entries unknown to the receiver. */
  const claim = (first: number, count: number): Uint8Array => {
    const writer = new ByteWriter().u8(1).u8(name.length).bytes(name).u16be(1).u16be(1).u16be(0);
    for (let i = 0; i < count; i++) writer.u48be(first + i).u64be(1n);
    return writer.finish();
  };
  let waiting: GossipData | null = null;
  for (let n = 0; n < 20; n++) {
    const { reply } = answerOne(claim(n * 30_000, 30_000), channels);
    assert.ok(reply);
    waiting = waiting === null ? reply : waiting.merge(reply);
  }
  const [request] = [...(waiting?.encode() ?? [])] as [Uint8Array];
  assert.ok(request.length < MAX_DIGEST_MESSAGE_BYTES, `${request.length} bytes`);
  assert.throws(() => respondToDigests(claim(0, 100_000), channels), DecodeError);
});

test('the replies that wait for a neighbour stay bounded when it invents channel names', () => {
  let waiting: GossipData | null = null;
  for (let n = 0; n < 1000; n++) {
    const name = encodeUtf8(`channel${n}`);
    const request = new ByteWriter().u8(0).u8(name.length).bytes(name).u16be(1).u64be(1n);
    const { reply } = answerOne(request.finish(), new Map());
    assert.ok(reply);
    waiting = waiting === null ? reply : waiting.merge(reply);
  }
  assert.equal([...(waiting?.encode() ?? [])].length, 256);
});
