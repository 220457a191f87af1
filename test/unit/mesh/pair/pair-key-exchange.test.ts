/**
 * Tests the key exchange that two hosts use to encrypt relayed frames end to end. Messages are
 * delivered manually under a fake clock.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { HOST_KEY_BYTES, HostKey } from '../../../../lib/core/crypto/host-key.ts';
import { NoiseHandshake } from '../../../../lib/core/crypto/noise.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import type { NatCandidate } from '../../../../mesh/pair/nat-candidates.ts';
import {
  PairKeyExchange,
  type PairKeyExchangeResult,
} from '../../../../mesh/pair/pair-key-exchange.ts';
import { CHACHA, CIPHERS, type Cipher } from '../../../../mesh/peer/negotiate-cipher.ts';
import type { PairKey } from '../../../../mesh/transport/overlay-transport.ts';
import { SeededRandom } from '../../../sim/world/seeded-random.ts';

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
  readonly pairing: PairKeyExchange;
  candidates: readonly NatCandidate[] = [];
  readonly paired: PairKeyExchangeResult[] = [];
  /** The other host's key, or null if it is unknown. */
  theirKey: HostKey | null;

  constructor(name: PeerName, wire: Message[], ciphers: readonly Cipher[] = []) {
    this.name = name;
    const other = name === A ? B : A;
    this.theirKey = KEYS.get(other) as HostKey;
    this.pairing = new PairKeyExchange(
      { name, ciphers },
      {
        keys: { hostKey: KEYS.get(name) as HostKey, keyOf: () => this.theirKey?.publicKey ?? null },
        random: new SeededRandom(name % 100),
        onKey: (_, key) => this.keys.push({ ...key, key: key.key.slice() }),
        onPathMtu: (_, mtu) => this.mtus.push(mtu),
        localCandidates: () => this.candidates,
        onKeyAgreed: (paired) => this.paired.push(paired),
        countEvent: (event) => this.counts.set(event, (this.counts.get(event) ?? 0) + 1),
      },
    );
    this.pairing.sender = {
      unicast: (to, payload) => wire.push({ from: name, to, payload }) > 0,
      broadcast: () => {},
      sendToRandomNeighbours: () => {},
    };
  }
}

class Fixture {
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

  /** Delivers messages until none remain, including any replies. */
  settle(nowMs: number): void {
    for (let next = this.wire.shift(); next !== undefined; next = this.wire.shift()) {
      this.deliver(next, nowMs);
    }
  }
}

const last = (host: Host): string => {
  const key = host.keys.at(-1) as PairKey;
  return `${key.key.toHex()} ${key.epoch}`;
};

test('one request and one response give both hosts the same end-to-end key', () => {
  const fixture = new Fixture();
  const { a, b } = fixture;
  b.pairing.requestKey(A, 0);
  assert.equal(fixture.wire.length, 1);
  fixture.settle(0);
  assert.equal(last(a), last(b));
  assert.deepEqual([a.keys[0]?.isReady, b.keys[0]?.isReady], [false, true]);
  const first = last(a);
  a.pairing.requestKey(B, 180_000);
  fixture.settle(180_000);
  assert.equal(last(a), last(b));
  assert.notEqual(last(a), first);
  const epochs = b.keys.map(({ epoch }) => epoch);
  assert.equal(epochs[1], ((epochs[0] as number) + 1) & 0xff);
});

test('the key exchange selects the cipher as a connection does, and falls back to AES-256-GCM', () => {
  const OTHERS = ['aes-256-gcm', 'nacl'] as const;
  const WITHOUT_AES = [CHACHA, ...OTHERS] as const;
  for (const [ofA, ofB, agreed] of [
    [CIPHERS, CIPHERS, 'aegis-256'],
    [CIPHERS, OTHERS, 'aes-256-gcm'],
    [OTHERS, CIPHERS, 'aes-256-gcm'],
    [CIPHERS.slice(1), CIPHERS, 'aes-256-gcm'],
    [WITHOUT_AES, CIPHERS, CHACHA],
    [CIPHERS, WITHOUT_AES, CHACHA],
    [WITHOUT_AES, OTHERS, 'aes-256-gcm'],
    [OTHERS, WITHOUT_AES, 'aes-256-gcm'],
    [['aegis-256', CHACHA], CIPHERS.slice(1), CHACHA],
    [['nacl'], ['nacl'], 'aes-256-gcm'],
  ] as const) {
    const fixture = new Fixture(ofA, ofB);
    fixture.a.pairing.requestKey(B, 0);
    fixture.settle(0);
    for (const { keys } of [fixture.a, fixture.b]) assert.equal(keys[0]?.cipher, agreed);
  }
});

test('when both hosts request a key simultaneously, the request from the host with the lower peer name wins', () => {
  const fixture = new Fixture();
  const { a, b } = fixture;
  a.pairing.requestKey(B, 0);
  b.pairing.requestKey(A, 0);
  fixture.settle(5);
  assert.deepEqual([a.keys.length, b.keys.length], [1, 1]);
  assert.equal(last(a), last(b));
  assert.equal(a.keys[0]?.isReady, true);
});

test('two hosts agree on one end-to-end key even if both have a request in flight on a slow path', () => {
  const fixture = new Fixture();
  const { a, b } = fixture;
  a.pairing.requestKey(B, 0);
  b.pairing.requestKey(A, 0);
  const [fromA, fromB] = fixture.wire.splice(0) as [Message, Message];
  fixture.deliver(fromB, 2_000);
  fixture.deliver(fromA, 2_000);
  fixture.settle(4_000);
  assert.deepEqual([a.keys.length, b.keys.length], [1, 1]);
  assert.equal(last(a), last(b));
});

test('a retransmitted key request gets the same response as the original request', () => {
  const fixture = new Fixture();
  const { a, b } = fixture;
  a.pairing.requestKey(B, 0);
  a.pairing.requestKey(B, 1_000);
  const [first, second] = fixture.wire.splice(0) as [Message, Message];
  assert.deepEqual(second, first);
  fixture.deliver(first, 4_000);
  fixture.deliver(second, 4_000);
  assert.equal(b.keys.length, 1);
  assert.deepEqual(fixture.wire[1], fixture.wire[0]);
  fixture.settle(8_000);
  assert.equal(a.keys.length, 1);
  assert.equal(last(a), last(b));
});

test('unanswered key requests are retransmitted with backoff, and a late response is accepted', () => {
  const fixture = new Fixture();
  const { a, b } = fixture;
  for (let ms = 0; ms < 30_000; ms += 1_000) a.pairing.requestKey(B, ms);
  assert.ok(
    fixture.wire.length >= 6 && fixture.wire.length <= 10,
    `${fixture.wire.length} requests`,
  );
  fixture.deliver(fixture.wire[0] as Message, 29_000);
  fixture.deliver(fixture.wire.at(-1) as Message, 29_500);
  assert.equal(last(a), last(b));
  fixture.wire.splice(0);
  a.pairing.requestKey(B, 180_000);
  a.pairing.requestKey(B, 210_000);
  const [first, second] = fixture.wire as [Message, Message];
  assert.notDeepEqual(second, first);
});

test('the responder does not start its own key exchange while its response is in flight', () => {
  const fixture = new Fixture();
  fixture.a.pairing.requestKey(B, 0);
  fixture.deliver(fixture.wire.shift() as Message, 10);
  fixture.b.pairing.requestKey(A, 20);
  assert.equal(fixture.wire.length, 1);
  fixture.b.pairing.requestKey(A, 1_010);
  assert.equal(fixture.wire.length, 2);
});

test('rejects modified or reflected key exchange messages', () => {
  const fixture = new Fixture();
  const { a, b } = fixture;
  a.pairing.requestKey(B, 0);
  const request = fixture.wire.shift() as Message;
  const code = 'handshake-forged';
  for (const at of [1, 40, 1_220, 1_249]) {
    const payload = request.payload.slice();
    payload[at] = (payload[at] as number) ^ 1;
    assert.throws(() => fixture.deliver({ ...request, payload }, at * 1_000), { code });
  }
  // Reflect the request back to its sender.
  assert.throws(() => a.pairing.onGossipUnicast(request.payload, B, 32_000), { code });
  assert.equal(b.keys.length, 0);
  fixture.deliver(request, 2_000_000);
  const response = fixture.wire.shift() as Message;
  for (const at of [1, 20, 500, 1_150]) {
    const payload = response.payload.slice();
    payload[at] = (payload[at] as number) ^ 1;
    assert.throws(() => fixture.deliver({ ...response, payload }, at * 1_000_000), { code });
  }
  assert.equal(a.keys.length, 0);
  fixture.deliver(response, 3_000_000_000);
  assert.equal(last(a), last(b));
});

test("a host neither sends nor answers key requests until it knows the peer's public key", () => {
  const fixture = new Fixture();
  const { a, b } = fixture;
  b.theirKey = null;
  b.pairing.requestKey(A, 0);
  assert.equal(fixture.wire.length, 0);
  a.pairing.requestKey(B, 0);
  fixture.settle(0);
  assert.equal(b.keys.length, 0);
  assert.equal(b.counts.get('pair-request-from-unknown-host'), 1);
  b.theirKey = KEYS.get(A) as HostKey;
  a.pairing.requestKey(B, 1_000);
  fixture.settle(1_000);
  assert.equal(last(a), last(b));
});

test('no key request is sent to a member with an invalid public key', () => {
  const { a, wire } = new Fixture();
  // Any member can admit a fake host with an arbitrary key.
  a.theirKey = { publicKey: new Uint8Array(HOST_KEY_BYTES) } as HostKey;
  a.pairing.requestKey(B, 0);
  assert.equal(wire.length, 0);
  assert.equal(a.counts.get('pair-key-invalid'), 1);
});

test('a flood of forged key requests triggers at most 200 authentication checks', () => {
  const fixture = new Fixture();
  const { a, b } = fixture;
  a.pairing.requestKey(B, 0);
  const request = fixture.wire.shift() as Message;
  let refused = 0;
  const forge = (count: number): void => {
    for (let i = 0; i < count; i++) {
      const payload = request.payload.slice();
      payload[10] = (payload[10] ?? 0) ^ (1 + (i % 255));
      try {
        fixture.deliver({ ...request, payload }, 1_000);
      } catch {
        refused++;
      }
    }
  };
  forge(100);
  fixture.deliver(request, 1_000);
  assert.equal(fixture.wire.length, 1, 'the reply');
  forge(1_000);
  assert.equal(refused, 199);
  assert.equal(b.counts.get('pair-messages-too-often'), 901);
});

test('key requests from one host are rate-limited to a burst of four', () => {
  const fixture = new Fixture();
  const { a, b } = fixture;
  let responses = 0;
  for (let i = 0; i < 20; i++) {
    // Discard the pending exchange so that the next request is a new one.
    a.pairing.forget(B);
    a.pairing.requestKey(B, 0);
    fixture.deliver(fixture.wire.shift() as Message, 1_000);
    responses += fixture.wire.splice(0).length;
  }
  assert.equal(responses, 4);
  assert.equal(b.counts.get('pair-messages-too-often'), 16);
});

test('an MTU reported by a relay is clamped to a minimum of 1,280', () => {
  const fixture = new Fixture();
  const { a, b } = fixture;
  a.pairing.requestKey(B, 0);
  fixture.settle(0);
  // Send the MTU reports that a relay would send.
  b.pairing.reportMtu(A, B, 1_302);
  b.pairing.reportMtu(A, B, 68);
  b.pairing.reportMtu(A, 0x8200_0000_0099 as PeerName, 1_302);
  fixture.settle(0);
  assert.deepEqual(a.mtus, [1_302, 1_280]);
});

test('truncated or unknown key exchange messages throw a DecodeError', () => {
  const { a } = new Fixture();
  for (const payload of [[], [0], [2, 5], [3], new Array(1_400).fill(0)]) {
    assert.throws(() => a.pairing.onGossipUnicast(Uint8Array.from(payload), B, 0), {
      name: 'DecodeError',
    });
  }
});

test('a response that selects a cipher that was not offered is rejected', (t) => {
  const fixture = new Fixture();
  fixture.a.pairing.requestKey(B, 0);
  const { write } = NoiseHandshake.prototype;
  function selectAegis(this: NoiseHandshake, payload: Uint8Array): Uint8Array {
    return write.call(this, payload.fill(1, 0, 1));
  }
  t.mock.method(NoiseHandshake.prototype, 'write', selectAegis);
  assert.throws(() => fixture.settle(0), /cipher that this host did not offer/);
  assert.deepEqual(fixture.a.keys, []);
});
