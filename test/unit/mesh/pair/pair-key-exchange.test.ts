/** Two hosts agree on a key for frames that others relay: by message, with a clock of the test. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { toHex } from '../../../../core/bytes.js';
import { HOST_KEY_BYTES, HostKey } from '../../../../core/crypto/host-key.js';
import type { PeerName } from '../../../../core/peer-name.js';
import type { PairKey } from '../../../../mesh/overlay.js';
import type { Candidate } from '../../../../mesh/pair/candidates.js';
import { type Paired, Pairing } from '../../../../mesh/pair/pair-key-exchange.js';
import { CIPHERS, type Cipher } from '../../../../mesh/peer/negotiate-cipher.js';
import { SeededRandom } from '../../../sim/world/seeded-random.js';

const A = 0x8200_0000_0001 as PeerName;
const B = 0x8200_0000_0002 as PeerName;
const KEYS: ReadonlyMap<PeerName, HostKey> = new Map(
  [A, B].map((name, i) => [name, new HostKey(new Uint8Array(32).fill(i + 1))]),
);

interface Message {
  readonly from: PeerName;
  readonly to: PeerName;
  readonly payload: Uint8Array;
}

class Host {
  readonly name: PeerName;
  readonly keys: PairKey[] = [];
  readonly mtus: number[] = [];
  readonly counts = new Map<string, number>();
  readonly pairing: Pairing;
  candidates: readonly Candidate[] = [];
  readonly paired: Paired[] = [];
  /** Null: this host doesn't know the other one's key. */
  theirKey: HostKey | null;

  constructor(name: PeerName, wire: Message[], ciphers: readonly Cipher[] = []) {
    this.name = name;
    const other = name === A ? B : A;
    this.theirKey = KEYS.get(other) as HostKey;
    this.pairing = new Pairing(
      { name, ciphers },
      {
        keys: { hostKey: KEYS.get(name) as HostKey, keyOf: () => this.theirKey?.publicKey ?? null },
        random: new SeededRandom(name % 100),
        onKey: (_, key) => this.keys.push({ ...key, key: key.key.slice() }),
        onMtu: (_, mtu) => this.mtus.push(mtu),
        candidates: () => this.candidates,
        onPaired: (paired) => this.paired.push(paired),
        count: (event) => this.counts.set(event, (this.counts.get(event) ?? 0) + 1),
      },
    );
    this.pairing.sender = {
      unicast: (to, payload) => wire.push({ from: name, to, payload }) > 0,
      broadcast: () => {},
      neighbours: () => {},
    };
  }
}

class Stage {
  readonly wire: Message[] = [];
  readonly a: Host;
  readonly b: Host;

  constructor(...ciphers: readonly [] | readonly [readonly Cipher[], readonly Cipher[]]) {
    this.a = new Host(A, this.wire, ciphers[0]);
    this.b = new Host(B, this.wire, ciphers[1]);
  }

  deliver({ from, to, payload }: Message, nowMs: number): void {
    (to === A ? this.a : this.b).pairing.onGossipUnicast(payload, from, nowMs);
  }

  /** Delivers everything, also what is sent meanwhile. */
  settle(nowMs: number): void {
    for (let next = this.wire.shift(); next !== undefined; next = this.wire.shift()) {
      this.deliver(next, nowMs);
    }
  }
}

const last = (host: Host): string => {
  const key = host.keys.at(-1) as PairKey;
  return `${toHex(key.key)} ${key.epoch}`;
};

test('one ask and one answer give both ends the same key', () => {
  const stage = new Stage();
  const { a, b } = stage;
  b.pairing.want(A, 0);
  assert.equal(stage.wire.length, 1);
  stage.settle(0);
  assert.equal(last(a), last(b));
  assert.deepEqual([a.keys[0]?.isReady, b.keys[0]?.isReady], [false, true]);
  const first = last(a);
  a.pairing.want(B, 180_000);
  stage.settle(180_000);
  assert.equal(last(a), last(b));
  assert.notEqual(last(a), first);
  const epochs = b.keys.map(({ epoch }) => epoch);
  assert.equal(epochs[1], ((epochs[0] as number) + 1) & 0xff);
});

test('frames are sealed with AEGIS-256 if both ends have it', () => {
  const OTHERS = ['aes-256-gcm', 'nacl'] as const;
  for (const [ofA, ofB, agreed] of [
    [CIPHERS, CIPHERS, 'aegis-256'],
    [CIPHERS, OTHERS, 'aes-256-gcm'],
    [OTHERS, CIPHERS, 'aes-256-gcm'],
  ] as const) {
    const stage = new Stage(ofA, ofB);
    stage.a.pairing.want(B, 0);
    stage.settle(0);
    for (const { keys } of [stage.a, stage.b]) assert.equal(keys[0]?.cipher, agreed);
  }
});

test('if both ask at once, the lower name counts', () => {
  const stage = new Stage();
  const { a, b } = stage;
  a.pairing.want(B, 0);
  b.pairing.want(A, 0);
  stage.settle(5);
  assert.deepEqual([a.keys.length, b.keys.length], [1, 1]);
  assert.equal(last(a), last(b));
  assert.equal(a.keys[0]?.isReady, true);
});

test('asks that cross on a slow way still lead to one key', () => {
  const stage = new Stage();
  const { a, b } = stage;
  a.pairing.want(B, 0);
  b.pairing.want(A, 0);
  const [fromA, fromB] = stage.wire.splice(0) as [Message, Message];
  stage.deliver(fromB, 2_000);
  stage.deliver(fromA, 2_000);
  stage.settle(4_000);
  assert.deepEqual([a.keys.length, b.keys.length], [1, 1]);
  assert.equal(last(a), last(b));
});

test('an ask that is repeated gets the same answer, and the slow answer still counts', () => {
  const stage = new Stage();
  const { a, b } = stage;
  a.pairing.want(B, 0);
  a.pairing.want(B, 1_000);
  const [first, second] = stage.wire.splice(0) as [Message, Message];
  assert.deepEqual(second, first);
  stage.deliver(first, 4_000);
  stage.deliver(second, 4_000);
  assert.equal(b.keys.length, 1);
  assert.deepEqual(stage.wire[1], stage.wire[0]);
  stage.settle(8_000);
  assert.equal(a.keys.length, 1);
  assert.equal(last(a), last(b));
});

test('the longer no answer comes, the less often an ask is repeated, and a late one counts', () => {
  const stage = new Stage();
  const { a, b } = stage;
  for (let ms = 0; ms < 30_000; ms += 1_000) a.pairing.want(B, ms);
  assert.ok(stage.wire.length >= 6 && stage.wire.length <= 10, `${stage.wire.length} asks`);
  stage.deliver(stage.wire[0] as Message, 29_000);
  stage.deliver(stage.wire.at(-1) as Message, 29_500);
  assert.equal(last(a), last(b));
  stage.wire.splice(0);
  a.pairing.want(B, 180_000);
  a.pairing.want(B, 210_000);
  const [first, second] = stage.wire as [Message, Message];
  assert.notDeepEqual(second, first);
});

test('the answering end asks no second time while its answer is on its way', () => {
  const stage = new Stage();
  stage.a.pairing.want(B, 0);
  stage.deliver(stage.wire.shift() as Message, 10);
  stage.b.pairing.want(A, 20);
  assert.equal(stage.wire.length, 1);
  stage.b.pairing.want(A, 1_010);
  assert.equal(stage.wire.length, 2);
});

test('nobody in between can change, redirect or make up a message', () => {
  const stage = new Stage();
  const { a, b } = stage;
  a.pairing.want(B, 0);
  const ask = stage.wire.shift() as Message;
  const code = 'handshake-forged';
  for (const at of [1, 40, 1_220, 1_249]) {
    const payload = ask.payload.slice();
    payload[at] = (payload[at] as number) ^ 1;
    assert.throws(() => stage.deliver({ ...ask, payload }, at * 1_000), { code });
  }
  // Back to where it came from.
  assert.throws(() => a.pairing.onGossipUnicast(ask.payload, B, 32_000), { code });
  assert.equal(b.keys.length, 0);
  stage.deliver(ask, 2_000_000);
  const answer = stage.wire.shift() as Message;
  for (const at of [1, 20, 500, 1_150]) {
    const payload = answer.payload.slice();
    payload[at] = (payload[at] as number) ^ 1;
    assert.throws(() => stage.deliver({ ...answer, payload }, at * 1_000_000), { code });
  }
  assert.equal(a.keys.length, 0);
  stage.deliver(answer, 3_000_000_000);
  assert.equal(last(a), last(b));
});

test('without the key of the other end nothing is asked or answered', () => {
  const stage = new Stage();
  const { a, b } = stage;
  b.theirKey = null;
  b.pairing.want(A, 0);
  assert.equal(stage.wire.length, 0);
  a.pairing.want(B, 0);
  stage.settle(0);
  assert.equal(b.keys.length, 0);
  assert.equal(b.counts.get('pair-ask-of-unknown-host'), 1);
  b.theirKey = KEYS.get(A) as HostKey;
  a.pairing.want(B, 1_000);
  stage.settle(1_000);
  assert.equal(last(a), last(b));
});

test('a member whose key is no key gets no ask, and ends nothing', () => {
  const { a, wire } = new Stage();
  // Any member can vouch for a host that doesn't exist.
  a.theirKey = { publicKey: new Uint8Array(HOST_KEY_BYTES) } as HostKey;
  a.pairing.want(B, 0);
  assert.equal(wire.length, 0);
  assert.equal(a.counts.get('pair-key-invalid'), 1);
});

test('a flood of forged asks costs 200 checks, and the true one among them is answered', () => {
  const stage = new Stage();
  const { a, b } = stage;
  a.pairing.want(B, 0);
  const ask = stage.wire.shift() as Message;
  let refused = 0;
  const forge = (count: number): void => {
    for (let i = 0; i < count; i++) {
      const payload = ask.payload.slice();
      payload[10] = (payload[10] ?? 0) ^ (1 + (i % 255));
      try {
        stage.deliver({ ...ask, payload }, 1_000);
      } catch {
        refused++;
      }
    }
  };
  forge(100);
  stage.deliver(ask, 1_000);
  assert.equal(stage.wire.length, 1, 'the answer');
  forge(1_000);
  assert.equal(refused, 199);
  assert.equal(b.counts.get('pair-messages-too-often'), 901);
});

test('a host that asks for one key after the other gets four, then one a second', () => {
  const stage = new Stage();
  const { a, b } = stage;
  let asks = 0;
  for (let i = 0; i < 20; i++) {
    // Ours is dropped without an answer, so the next one is new.
    a.pairing.forget(B);
    a.pairing.want(B, 0);
    stage.deliver(stage.wire.shift() as Message, 1_000);
    asks += stage.wire.splice(0).length;
  }
  assert.equal(asks, 4);
  assert.equal(b.counts.get('pair-messages-too-often'), 16);
});

test('a relay says what size fits, but never less than 1,280', () => {
  const stage = new Stage();
  const { a, b } = stage;
  a.pairing.want(B, 0);
  stage.settle(0);
  // As a relay would.
  b.pairing.reportMtu(A, B, 1_302);
  b.pairing.reportMtu(A, B, 68);
  b.pairing.reportMtu(A, 0x8200_0000_0099 as PeerName, 1_302);
  stage.settle(0);
  assert.deepEqual(a.mtus, [1_302, 1_280]);
});

test('messages that are too short or unknown are errors', () => {
  const { a } = new Stage();
  for (const payload of [[], [0], [2, 5], [3], new Array(1_400).fill(0)]) {
    assert.throws(() => a.pairing.onGossipUnicast(Uint8Array.from(payload), B, 0), {
      name: 'DecodeError',
    });
  }
});
