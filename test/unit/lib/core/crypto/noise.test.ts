/**
 * Tests the Noise handshake against vectors from other implementations, and against forged
 * messages.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../../../../lib/core/bytes.ts';
import { X25519KeyPair } from '../../../../../lib/core/crypto/nacl.ts';
import {
  KeyDerivationLabel,
  type MessageCipher,
  NOISE_KK_PATTERN,
  NOISE_XX_PATTERN,
  NoiseHandshake,
  type NoiseOptions,
  type NoisePattern,
} from '../../../../../lib/core/crypto/noise.ts';
import { DecodeError } from '../../../../../lib/core/errors.ts';
import { systemRandom } from '../../../../../lib/sys/random.ts';
import { fc } from '../../../../support/fast-check.ts';
import { loadVectors } from '../../../../support/vectors.ts';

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

/** Handshake patterns, in the notation of the Noise specification. */
const MESSAGES: Readonly<Record<string, readonly string[]>> = {
  NN: ['e', 'e ee'],
  XX: ['e', 'e ee s es', 's se'],
  X1X: ['e', 'e ee s es', 's', 'se'],
  XX1: ['e', 'e ee s', 'es s se'],
  X1X1: ['e', 'e ee s', 'es s', 'se'],
  KK: ['e es ss', 'e ee se'],
  KK1: ['e', 'e ee se es'],
};

/** Returns the handshake pattern for a Noise protocol name, with its PSK modifiers applied. */
function parsePattern(protocol: string): NoisePattern {
  const [, name = ''] = /^Noise_(.*)_ChaChaPoly_SHA256$/.exec(protocol) ?? [];
  const [, base = '', modifiers = ''] = /^([NKX1]+)(.*)_25519$/.exec(name) ?? [];
  const messages = [...(MESSAGES[base] as readonly string[])];
  for (const [, place] of modifiers.matchAll(/psk(\d)/g)) {
    if (place === '0') messages[0] = `psk ${messages[0]}`;
    else messages[Number(place) - 1] += ' psk';
  }
  return { name, hasPreknownStaticKeys: base.startsWith('K'), messages };
}

function createHandshake(vector: Vector, initiator: boolean): NoiseHandshake {
  const given = (input: Inputs): string | undefined =>
    vector[`${initiator ? 'init' : 'resp'}_${input}`] as string | undefined;
  const own = given('static');
  const theirs = given('remote_static');
  const psks = given('psks') as readonly string[] | undefined;
  return new NoiseHandshake(parsePattern(vector.protocol_name), {
    isInitiator: initiator,
    prologue: Uint8Array.fromHex(given('prologue') ?? ''),
    ...(own !== undefined && { localStatic: new X25519KeyPair(Uint8Array.fromHex(own)) }),
    ...(theirs !== undefined && { remoteStatic: Uint8Array.fromHex(theirs) }),
    ...(psks !== undefined && { psks: psks.map((hex) => Uint8Array.fromHex(hex)) }),
    random: { ...systemRandom, bytes: () => Uint8Array.fromHex(given('ephemeral') ?? '') },
  });
}

test('Noise handshake and transport messages match test vectors from other implementations', () => {
  for (const vector of vectors) {
    const what = `${vector.from}: ${vector.protocol_name}`;
    const ends = [createHandshake(vector, true), createHandshake(vector, false)] as const;
    let ciphers: { sealer: MessageCipher; opener: MessageCipher }[] = [];
    vector.messages.forEach(({ payload, ciphertext }, turn) => {
      const from = turn % 2 === 0 ? 0 : 1;
      const to = from === 0 ? 1 : 0;
      if (!ends[0].isComplete) {
        const message = ends[from].write(Uint8Array.fromHex(payload));
        assert.equal(message.toHex(), ciphertext, `${what}, message ${turn}`);
        assert.equal(ends[to].read(message).toHex(), payload);
        return;
      }
      if (ciphers.length === 0) ciphers = ends.map((end) => end.split());
      const sealed = ciphers[from]?.sealer.seal(Uint8Array.fromHex(payload)) as Uint8Array;
      assert.equal(sealed.toHex(), ciphertext, `${what}, message ${turn}`);
      assert.equal(ciphers[to]?.opener.open(sealed)?.toHex(), payload);
    });
    assert.deepEqual(ends[0].hash, ends[1].hash);
    assert.equal(ends[0].hash.toHex(), vector.handshake_hash ?? ends[0].hash.toHex(), what);
  }
});

for (const [name, pattern] of Object.entries({ MEET: NOISE_XX_PATTERN, RENEW: NOISE_KK_PATTERN })) {
  test(`the ${name} handshake produces the same bytes as an independent Noise implementation`, () => {
    const { prologue, payloads, random_fills: fills } = ours;
    const fill = (value: unknown, bytes = 32): Uint8Array =>
      new Uint8Array(bytes).fill(value as number);
    const statics = ['initiator_static', 'responder_static'].map(
      (key) => new X25519KeyPair(fill(fills[key])),
    ) as [X25519KeyPair, X25519KeyPair];
    const ends = ([0, 1] as const).map((side) => {
      const values = [...fills[side === 0 ? 'initiator' : 'responder']];
      return new NoiseHandshake(pattern, {
        isInitiator: side === 0,
        prologue: Uint8Array.fromHex(prologue),
        localStatic: statics[side],
        ...(pattern.hasPreknownStaticKeys
          ? { remoteStatic: statics[1 - side]?.publicKey as Uint8Array }
          : { psks: [fill(fills['psk'])] }),
        random: { ...systemRandom, bytes: (count) => fill(values.shift(), count) },
      });
    }) as [NoiseHandshake, NoiseHandshake];
    const expected = ours[name as 'MEET' | 'RENEW'];
    expected.messages.forEach((expectedMessage, turn) => {
      const message = (ends[turn % 2] as NoiseHandshake).write(
        encodeUtf8(payloads[turn] as string),
      );
      assert.equal(message.toHex(), expectedMessage);
      (ends[1 - (turn % 2)] as NoiseHandshake).read(message);
    });
    for (const end of ends) assert.equal(end.hash.toHex(), expected.hash);
  });
}

const newKey = (): X25519KeyPair => new X25519KeyPair(systemRandom.bytes(32));
const PROLOGUE = encodeUtf8('test');
const renew = (
  initiator: boolean,
  own: Pick<X25519KeyPair, 'publicKey' | 'agreeWith'>,
  theirs: X25519KeyPair,
  prologue = PROLOGUE,
): NoiseHandshake => {
  const keys = { localStatic: own as X25519KeyPair, remoteStatic: theirs.publicKey };
  return new NoiseHandshake(NOISE_KK_PATTERN, {
    isInitiator: initiator,
    prologue,
    ...keys,
    random: systemRandom,
  });
};

test('a Noise handshake still accepts the genuine message after rejecting forged ones', async () => {
  const a = newKey();
  const b = newKey();
  const initiatorSide = renew(true, a, b);
  const responderSide = renew(false, b, a);
  const ask = initiatorSide.write();
  const forge = (noise: NoiseHandshake, message: Uint8Array): Promise<void> =>
    fc.assert(
      fc.property(fc.nat(message.length - 1), fc.integer({ min: 1, max: 255 }), (at, change) => {
        const forged = message.slice();
        forged[at] = (forged[at] as number) ^ change;
        assert.throws(() => noise.read(forged), DecodeError);
        assert.throws(() => noise.read(message.subarray(0, at)), DecodeError);
      }),
      { numRuns: 40 },
    );
  await forge(responderSide, ask);
  responderSide.read(ask);
  const answer = responderSide.write();
  await forge(initiatorSide, answer);
  initiatorSide.read(answer);
  assert.deepEqual(
    initiatorSide.export(KeyDerivationLabel.data),
    responderSide.export(KeyDerivationLabel.data),
  );
  assert.notDeepEqual(
    initiatorSide.export(KeyDerivationLabel.data),
    initiatorSide.export(KeyDerivationLabel.join),
  );
  assert.throws(() => initiatorSide.read(answer), { code: 'handshake-complete' });
});

test('a Noise handshake rejects a message created with a different prologue', () => {
  const a = newKey();
  const b = newKey();
  const other = renew(false, b, a, encodeUtf8('renew'));
  assert.throws(() => other.read(renew(true, a, b, encodeUtf8('pair')).write()), DecodeError);
});

test("an attacker who steals a host's private key cannot impersonate other peers to that host", () => {
  const victim = newKey();
  const other = newKey();
  const attackerKey = newKey();
  // The attacker can compute the static secret that the victim shares with the other peer. For
  // every other key agreement, it has to use its own key.
  const agreeWith = (key: Uint8Array): Uint8Array =>
    key.toHex() === victim.publicKey.toHex()
      ? victim.agreeWith(other.publicKey)
      : attackerKey.agreeWith(key);
  const attacker = renew(true, { publicKey: other.publicKey, agreeWith }, victim);
  const asked = renew(false, victim, other);
  asked.read(attacker.write());
  assert.throws(() => attacker.read(asked.write()), DecodeError);
});

test("knowing the pre-shared key does not let a man in the middle claim another host's static Noise key", () => {
  const meet = (initiator: boolean, own: X25519KeyPair): NoiseHandshake => {
    const options: NoiseOptions = {
      isInitiator: initiator,
      localStatic: own,
      prologue: PROLOGUE,
      random: systemRandom,
    };
    return new NoiseHandshake(NOISE_XX_PATTERN, { ...options, psks: [new Uint8Array(32).fill(7)] });
  };
  const a = newKey();
  const b = newKey();
  const middle = newKey();
  const caller = meet(true, a);
  const called = meet(false, b);
  const pairs = [
    [caller, meet(false, middle)],
    [meet(true, middle), called],
  ] as const;
  for (const [from, to] of pairs) {
    to.read(from.write());
    from.read(to.write());
    to.read(from.write());
  }
  assert.deepEqual(
    [caller.remoteStaticKey, called.remoteStaticKey],
    [middle.publicKey, middle.publicKey],
  );
});

test('key agreement rejects low-order public keys', () => {
  for (const weak of [new Uint8Array(32), Uint8Array.of(1, ...new Uint8Array(31))]) {
    assert.throws(() => newKey().agreeWith(weak), { code: 'public-key-invalid' });
  }
});
