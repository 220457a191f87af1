/** The Noise machine against the vectors of other implementations, and against forgers. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import fc from 'fast-check';
import { fromHex, toHex, utf8 } from '../../../../core/bytes.js';
import { AgreementKey } from '../../../../core/crypto/agreement-key.js';
import {
  KeyPurpose,
  MEET,
  type MessageCipher,
  NoiseHandshake,
  type NoiseOptions,
  type Pattern,
  RENEW,
} from '../../../../core/crypto/noise.js';
import { DecodeError } from '../../../../core/errors.js';
import { systemRandom } from '../../../../sys/random.js';
import { loadVectors } from '../../../support/vectors.js';

type Inputs = 'prologue' | 'psks' | 'static' | 'ephemeral' | 'remote_static';
interface Vector extends Partial<Record<`${'init' | 'resp'}_${Inputs}`, string | string[]>> {
  readonly from: string;
  readonly protocol_name: string;
  readonly handshake_hash?: string;
  readonly messages: readonly { readonly payload: string; readonly ciphertext: string }[];
}
interface OurVector {
  readonly messages: readonly string[];
  readonly hash: string;
}
const { vectors, ours } = loadVectors<{
  readonly vectors: readonly Vector[];
  readonly ours: {
    readonly prologue: string;
    readonly payloads: readonly string[];
    readonly random_fills: Readonly<Record<string, number>> &
      Readonly<Record<'initiator' | 'responder', readonly number[]>>;
    readonly MEET: OurVector;
    readonly RENEW: OurVector;
  };
}>('noise.json');

/** Patterns as the specification writes them. */
const MESSAGES: Readonly<Record<string, readonly string[]>> = {
  NN: ['e', 'e ee'],
  XX: ['e', 'e ee s es', 's se'],
  X1X: ['e', 'e ee s es', 's', 'se'],
  XX1: ['e', 'e ee s', 'es s se'],
  X1X1: ['e', 'e ee s', 'es s', 'se'],
  KK: ['e es ss', 'e ee se'],
  KK1: ['e', 'e ee se es'],
};

/** @returns the pattern with psks where its name says. */
function patternOf(protocol: string): Pattern {
  const [, name = ''] = /^Noise_(.*)_ChaChaPoly_SHA256$/.exec(protocol) ?? [];
  const [, base = '', modifiers = ''] = /^([NKX1]+)(.*)_25519$/.exec(name) ?? [];
  const messages = [...(MESSAGES[base] as readonly string[])];
  for (const [, place] of modifiers.matchAll(/psk(\d)/g)) {
    if (place === '0') messages[0] = `psk ${messages[0]}`;
    else messages[Number(place) - 1] += ' psk';
  }
  return { name, knowsKeys: base.startsWith('K'), messages };
}

function endOf(vector: Vector, initiator: boolean): NoiseHandshake {
  const given = (input: Inputs): string | undefined =>
    vector[`${initiator ? 'init' : 'resp'}_${input}`] as string | undefined;
  const [own, theirs] = [given('static'), given('remote_static')];
  const psks = given('psks') as readonly string[] | undefined;
  return new NoiseHandshake(patternOf(vector.protocol_name), {
    initiator,
    prologue: fromHex(given('prologue') ?? ''),
    ...(own !== undefined && { own: new AgreementKey(fromHex(own)) }),
    ...(theirs !== undefined && { theirs: fromHex(theirs) }),
    ...(psks !== undefined && { psks: psks.map(fromHex) }),
    random: { ...systemRandom, bytes: () => fromHex(given('ephemeral') ?? '') },
  });
}

test('handshakes and first messages of other implementations', () => {
  for (const vector of vectors) {
    const what = `${vector.from}: ${vector.protocol_name}`;
    const ends = [endOf(vector, true), endOf(vector, false)] as const;
    let ciphers: { sealer: MessageCipher; opener: MessageCipher }[] = [];
    vector.messages.forEach(({ payload, ciphertext }, turn) => {
      const [from, to] = [turn % 2, 1 - (turn % 2)] as [0 | 1, 0 | 1];
      if (!ends[0].isOver) {
        const message = ends[from].write(fromHex(payload));
        assert.equal(toHex(message), ciphertext, `${what}, message ${turn}`);
        assert.equal(toHex(ends[to].read(message)), payload);
        return;
      }
      if (ciphers.length === 0) ciphers = ends.map((end) => end.split());
      const sealed = ciphers[from]?.sealer.seal(fromHex(payload)) as Uint8Array;
      assert.equal(toHex(sealed), ciphertext, `${what}, message ${turn}`);
      assert.equal(toHex(ciphers[to]?.opener.open(sealed) as Uint8Array), payload);
    });
    assert.deepEqual(ends[0].hash, ends[1].hash);
    assert.equal(toHex(ends[0].hash), vector.handshake_hash ?? toHex(ends[0].hash), what);
  }
});

for (const [name, pattern] of Object.entries({ MEET, RENEW })) {
  test(`another implementation sends the same bytes for ${name}`, () => {
    const { prologue, payloads, random_fills: fills } = ours;
    const fill = (value: unknown, bytes = 32): Uint8Array =>
      new Uint8Array(bytes).fill(value as number);
    const statics = ['initiator_static', 'responder_static'].map(
      (key) => new AgreementKey(fill(fills[key])),
    ) as [AgreementKey, AgreementKey];
    const ends = ([0, 1] as const).map((side) => {
      const values = [...fills[side === 0 ? 'initiator' : 'responder']];
      return new NoiseHandshake(pattern, {
        initiator: side === 0,
        prologue: fromHex(prologue),
        own: statics[side],
        ...(pattern.knowsKeys
          ? { theirs: statics[1 - side]?.publicKey as Uint8Array }
          : { psks: [fill(fills['psk'])] }),
        random: { ...systemRandom, bytes: (count) => fill(values.shift(), count) },
      });
    }) as [NoiseHandshake, NoiseHandshake];
    const expected = ours[name as 'MEET' | 'RENEW'];
    expected.messages.forEach((expectedMessage, turn) => {
      const message = (ends[turn % 2] as NoiseHandshake).write(utf8(payloads[turn] as string));
      assert.equal(toHex(message), expectedMessage);
      (ends[1 - (turn % 2)] as NoiseHandshake).read(message);
    });
    for (const end of ends) assert.equal(toHex(end.hash), expected.hash);
  });
}

const newKey = (): AgreementKey => new AgreementKey(systemRandom.bytes(32));
const PROLOGUE = utf8('test');
const renew = (
  initiator: boolean,
  own: Pick<AgreementKey, 'publicKey' | 'agreeWith'>,
  theirs: AgreementKey,
  prologue = PROLOGUE,
): NoiseHandshake => {
  const keys = { own: own as AgreementKey, theirs: theirs.publicKey };
  return new NoiseHandshake(RENEW, { initiator, prologue, ...keys, random: systemRandom });
};

test('whatever is forged before it, the true message is read', () => {
  const [a, b] = [newKey(), newKey()];
  const [asks, answers] = [renew(true, a, b), renew(false, b, a)];
  const ask = asks.write();
  const forge = (noise: NoiseHandshake, message: Uint8Array): void =>
    fc.assert(
      fc.property(fc.nat(message.length - 1), fc.integer({ min: 1, max: 255 }), (at, change) => {
        const forged = message.slice();
        forged[at] = (forged[at] as number) ^ change;
        assert.throws(() => noise.read(forged), DecodeError);
        assert.throws(() => noise.read(message.subarray(0, at)), DecodeError);
      }),
      { numRuns: 40 },
    );
  forge(answers, ask);
  answers.read(ask);
  const answer = answers.write();
  forge(asks, answer);
  asks.read(answer);
  assert.deepEqual(asks.export(KeyPurpose.data), answers.export(KeyPurpose.data));
  assert.notDeepEqual(asks.export(KeyPurpose.data), asks.export(KeyPurpose.directLink));
  assert.throws(() => asks.read(answer), { code: 'handshake-over' });
});

test('a message for one purpose is none for another', () => {
  const [a, b] = [newKey(), newKey()];
  const other = renew(false, b, a, utf8('renew'));
  assert.throws(() => other.read(renew(true, a, b, utf8('pair')).write()), DecodeError);
});

test("who has stolen a host's key can't pose as others towards it", () => {
  const [victim, other, thiefs] = [newKey(), newKey(), newKey()];
  // It can compute what the victim and the other one share, and with any other key only its own.
  const agreeWith = (key: Uint8Array): Uint8Array =>
    toHex(key) === toHex(victim.publicKey)
      ? victim.agreeWith(other.publicKey)
      : thiefs.agreeWith(key);
  const thief = renew(true, { publicKey: other.publicKey, agreeWith }, victim);
  const asked = renew(false, victim, other);
  asked.read(thief.write());
  assert.throws(() => thief.read(asked.write()), DecodeError);
});

test('who is in between, and knows the psk, shows its own key', () => {
  const meet = (initiator: boolean, own: AgreementKey): NoiseHandshake => {
    const options: NoiseOptions = { initiator, own, prologue: PROLOGUE, random: systemRandom };
    return new NoiseHandshake(MEET, { ...options, psks: [new Uint8Array(32).fill(7)] });
  };
  const [a, b, between] = [newKey(), newKey(), newKey()];
  const [caller, called] = [meet(true, a), meet(false, b)];
  const pairs = [
    [caller, meet(false, between)],
    [meet(true, between), called],
  ] as const;
  for (const [from, to] of pairs) {
    to.read(from.write());
    from.read(to.write());
    to.read(from.write());
  }
  assert.deepEqual([caller.theirKey, called.theirKey], [between.publicKey, between.publicKey]);
});

test('keys of low order are refused, as anybody knows their secrets', () => {
  for (const weak of [new Uint8Array(32), Uint8Array.of(1, ...new Uint8Array(31))]) {
    assert.throws(() => newKey().agreeWith(weak), { code: 'public-key-invalid' });
  }
});
