/** Tests the join protocol, in which a new host exchanges a token for the network secrets. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  JOIN_GREETING,
  JoinExchange,
  type JoinOutcome,
  JoinRejectionCode,
  type JoinTokenIssuer,
  type NetworkSecrets,
  runJoinInitiator,
  runJoinResponder,
} from '../../../../../lib/api/join/exchange.ts';
import {
  formatJoinToken,
  type JoinToken,
  parseJoinToken,
} from '../../../../../lib/api/join/token.ts';
import { concatBytes, encodeUtf8 } from '../../../../../lib/core/bytes.ts';
import { deriveKey } from '../../../../../lib/core/crypto/cpace.ts';
import { computeHostId, HostKey } from '../../../../../lib/core/crypto/host-key.ts';
import { KEM_PUBLIC_KEY_BYTES } from '../../../../../lib/core/crypto/ml-kem.ts';
import type { X25519KeyPair } from '../../../../../lib/core/crypto/nacl.ts';
import {
  KeyDerivationLabel,
  NOISE_XX_PATTERN,
  NoiseHandshake,
} from '../../../../../lib/core/crypto/noise.ts';
import { ProtocolError } from '../../../../../lib/core/errors.ts';
import { peerNameFromNumber } from '../../../../../lib/core/peer-name.ts';
import { systemRandom } from '../../../../../lib/sys/random.ts';
import { fc } from '../../../../support/fast-check.ts';

const SECRETS: NetworkSecrets = {
  grant: null,
  isReusable: false,
  options: { 'ipalloc-range': '10.5.0.0/16' },
};
const identityOf = (name: number) => ({
  hostKey: new HostKey(systemRandom.bytes(32)),
  name: peerNameFromNumber(name),
});
const ISSUER = identityOf(1);
const NEWCOMER = identityOf(2);
const TOKEN: JoinToken = {
  id: systemRandom.bytes(8),
  secret: systemRandom.bytes(16),
  issuer: computeHostId(ISSUER.name, ISSUER.hostKey.publicKey),
};
const NOTHING = new Uint8Array(0);

const router = (changes: Partial<JoinTokenIssuer> = {}): JoinExchange<JoinOutcome> =>
  new JoinExchange(
    runJoinResponder(
      {
        identity: ISSUER,
        findTokenSecret: () => TOKEN.secret,
        admitHost: () => SECRETS,
        ...changes,
      },
      systemRandom,
    ),
  );

const newcomer = (token = TOKEN): JoinExchange<NetworkSecrets> =>
  new JoinExchange(runJoinInitiator(token, NEWCOMER, systemRandom));

/**
 * Runs the exchange between a router and a joining host, and returns the secrets that the host
 * receives.
 * @param greeting The bytes that the router sends first on every connection.
 * @param size The size in bytes of the chunks in which data is delivered.
 */
function join(
  responder: JoinExchange<JoinOutcome>,
  host = newcomer(),
  greeting = encodeUtf8('weave\x01\x03'),
  size = Infinity,
): NetworkSecrets {
  const deliver = (end: JoinExchange<unknown>, bytes: Uint8Array): Uint8Array => {
    const answers: Uint8Array[] = [];
    for (let at = 0; at < bytes.length; at += size) {
      answers.push(end.handleBytes(bytes.subarray(at, at + size)));
    }
    return concatBytes(...answers);
  };
  let toRouter = host.handleBytes();
  let toHost: Uint8Array = greeting;
  while (host.result === null) {
    toHost = concatBytes(toHost, deliver(responder, toRouter));
    assert.ok(toHost.length > 0, 'deadlock: both ends are waiting');
    toRouter = deliver(host, toHost);
    toHost = NOTHING;
  }
  return host.result;
}

test('a host with a valid join token receives the network secrets whether or not the router sends a greeting', () => {
  const responder = router();
  assert.deepEqual(join(responder), SECRETS);
  assert.equal(responder.result, 'joined');
  assert.deepEqual(join(router(), newcomer(), NOTHING), SECRETS);
});

test('completes the join exchange when data arrives one byte at a time', () => {
  assert.deepEqual(join(router(), newcomer(), encodeUtf8('weave\x01\x03'), 1), SECRETS);
});

test('the router learns the name and authenticated public key of the joining host', () => {
  const seen: unknown[] = [];
  const admit: JoinTokenIssuer['admitHost'] = (id, host) => {
    seen.push(id, host);
    return SECRETS;
  };
  join(router({ admitHost: admit }));
  const { name, hostKey } = NEWCOMER;
  assert.deepEqual(seen, [
    TOKEN.id,
    { name, publicKey: hostKey.publicKey, networkTag: null, hasEphemeralKey: false, nickname: '' },
  ]);
});

test('a host whose join token is refused receives the reason', () => {
  const refused = (text: RegExp) => (error: unknown) =>
    error instanceof ProtocolError && text.test(error.message);
  const because = (reason: JoinRejectionCode) => router({ findTokenSecret: () => reason });
  assert.throws(() => join(because(JoinRejectionCode.unknownToken)), refused(/token is unknown/));
  assert.throws(() => join(because(JoinRejectionCode.expired)), refused(/expired/));
  assert.throws(() => join(because(JoinRejectionCode.usedUp)), refused(/already been used/));
  assert.throws(
    () => join(because(JoinRejectionCode.passwordChanged)),
    refused(/token is no longer valid/),
  );
  // The token is used up between the host's first and last messages.
  const late = router({ admitHost: () => JoinRejectionCode.usedUp });
  assert.throws(() => join(late), refused(/already been used/));
  assert.equal(late.result, 'refused');
});

test('rejects a host that has the token secret but sends an invalid ML-KEM key', () => {
  const head = concatBytes(JOIN_GREETING, Uint8Array.of(3), TOKEN.id, TOKEN.issuer);
  // Send an invalid ML-KEM key using the Noise `s` token, which encrypts it the same way as
  // `e1`.
  const own = { publicKey: new Uint8Array(KEM_PUBLIC_KEY_BYTES).fill(0xff) } as X25519KeyPair;
  const psks = [deriveKey(TOKEN.secret, KeyDerivationLabel.join)];
  const hello = new NoiseHandshake(
    { ...NOISE_XX_PATTERN, messages: ['psk e s'] },
    { isInitiator: true, prologue: head, localStatic: own, psks, random: systemRandom },
  ).write();
  const responder = router();
  const length = Uint8Array.of(hello.length >> 8, hello.length & 0xff);
  const answer = responder.handleBytes(concatBytes(head, length, hello));
  assert.deepEqual(
    answer,
    concatBytes(JOIN_GREETING, Uint8Array.of(JoinRejectionCode.unknownToken)),
  );
  assert.equal(responder.result, 'refused');
});

test('both sides abort the join exchange when the token secret is wrong', () => {
  const other = { ...TOKEN, secret: systemRandom.bytes(16) };
  assert.throws(() => join(router(), newcomer(other)), { code: 'join-refused' });
  // The router sends only a refusal to a host with the wrong secret.
  const admitHost = () => assert.fail('the host was admitted');
  const responder = router({ admitHost });
  const answer = responder.handleBytes(newcomer(other).handleBytes());
  assert.deepEqual(
    answer,
    concatBytes(JOIN_GREETING, Uint8Array.of(JoinRejectionCode.unknownToken)),
  );
  assert.equal(responder.result, 'refused');
});

test('an attacker who knows a join token cannot impersonate the router that issued it', () => {
  const impostor = router({ identity: identityOf(1) });
  assert.throws(() => join(impostor), { code: 'join-impostor' });
  assert.equal(impostor.result, null, "the impostor did not learn the client's identity");
  // This attacker has the issuer's public key but not its private key.
  const { publicKey, agreementKeyPair: agreement } = ISSUER.hostKey;
  const agreeWith = (key: Uint8Array) => NEWCOMER.hostKey.agreementKeyPair.agreeWith(key);
  const fake = { publicKey: agreement.publicKey, agreeWith };
  const hostKey = { publicKey, agreementKeyPair: fake } as unknown as HostKey;
  const copy = router({ identity: { name: ISSUER.name, hostKey } });
  assert.throws(() => join(copy), { code: 'join-tampered' });
});

test('the joining host rejects a router reply that contains an all-zero key', () => {
  const answer = concatBytes(JOIN_GREETING, Uint8Array.of(0, 0, 100), new Uint8Array(100));
  const host = newcomer();
  host.handleBytes();
  assert.throws(() => host.handleBytes(answer), { code: 'join-tampered' });
});

test('random input neither crashes nor completes the join exchange on either side', async () => {
  await fc.assert(
    fc.property(fc.uint8Array({ maxLength: 3000 }), fc.boolean(), (bytes, greeted) => {
      const input = greeted ? concatBytes(JOIN_GREETING, Uint8Array.of(3), bytes) : bytes;
      const responder = router();
      responder.handleBytes(input);
      assert.notEqual(responder.result, 'joined');
      const host = newcomer();
      host.handleBytes();
      try {
        host.handleBytes(input);
        assert.equal(host.result, null);
      } catch (error) {
        assert.match((error as { code: string }).code, /^join-/);
      }
    }),
  );
});

test('a join token has no spaces and is rejected if characters are missing or appended', () => {
  const text = formatJoinToken(TOKEN);
  assert.match(text, /^weave-[\w-]{54}$/);
  assert.deepEqual(parseJoinToken(text), TOKEN);
  for (const wrong of ['', 'weave-', text.slice(1), `${text}x`, text.slice(0, -1)]) {
    assert.equal(parseJoinToken(wrong), null);
  }
});

test('only an authenticated rejection makes a host try another name or key', () => {
  const { nameHeld } = JoinRejectionCode;
  assert.throws(() => join(router({ findTokenSecret: () => nameHeld })), { code: 'join-refused' });
  assert.throws(() => join(router({ admitHost: () => nameHeld })), { code: 'join-name-held' });
});
