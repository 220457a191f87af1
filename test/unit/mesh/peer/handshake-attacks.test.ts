/**
 * Tests the handshake against attackers without the password, acting as initiator, responder or man
 * in the middle. A router must not send anything derived from the password until its peer has
 * proved that it knows the password.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { concatBytes, encodeUtf8 } from '../../../../lib/core/bytes.ts';
import {
  deriveSessionKey,
  keyPairFromPrivateKey,
  secretboxOpen,
} from '../../../../lib/core/crypto/nacl.ts';
import { encodeFeatures } from '../../../../mesh/peer/handshake-features.ts';
import { LegacyMessageCipher } from '../../../../mesh/peer/legacy/message-cipher.ts';
import { ConnectionRig, type ConnectionRigOptions } from '../../../sim/world/connection-rig.ts';

const password = encodeUtf8('open sesame');
const HEADER_BYTES = 7;
const SHARE_BYTES = 33;

const end = (outbound: boolean, options: ConnectionRigOptions = {}): ConnectionRig =>
  new ConnectionRig({
    outbound,
    password,
    maxVersion: 3,
    connectionId: outbound ? 5n : 6n,
    privateKey: (outbound ? '11' : '22').repeat(32),
    ...options,
  }).start();

const header = (min: number, max: number): Uint8Array =>
  concatBytes(encodeUtf8('weave'), Uint8Array.of(min, max));

/** Key pair of an attacker that speaks protocol 2, like Weave Net 2. */
const attacker = keyPairFromPrivateKey(new Uint8Array(32).fill(7));
const legacyKey = concatBytes(Uint8Array.of(1), attacker.publicKey);

for (const outbound of [false, true]) {
  const name = outbound ? 'a responder' : 'an initiator';

  test(`in protocol 2, ${name} that does not know the password receives no encrypted data`, () => {
    const rig = end(outbound).feed(header(1, 2)).feed(legacyKey);
    assert.equal(rig.written.length, HEADER_BYTES + SHARE_BYTES, 'header, flag and public key');
    const sent = rig.written.length;
    rig.advanceTo(59_000);
    assert.equal(rig.written.length, sent, 'nothing more is sent after waiting');
    rig.advanceTo(61_000);
    assert.equal(rig.reason?.code, 'password-proof-timeout');
  });

  test(`in protocol 2, the reply to ${name} that sent a wrong password cannot be decrypted with the real password`, () => {
    const rig = end(outbound).feed(header(1, 2)).feed(legacyKey);
    const theirPublic = rig.written.subarray(HEADER_BYTES + 1, HEADER_BYTES + SHARE_BYTES);
    const guess = deriveSessionKey(attacker, theirPublic, encodeUtf8('guess'));
    const sealed = new LegacyMessageCipher(guess, !outbound).seal(encodeFeatures(new Map()));
    const before = rig.written.length;
    rig.feed(concatBytes(Uint8Array.of(0, 0, 0, sealed.length), sealed));
    assert.equal(rig.reason?.code, 'wrong-password');
    const reply = rig.written.subarray(before + 4);
    const right = deriveSessionKey(attacker, theirPublic, password);
    const nonce = new Uint8Array(24);
    nonce[0] = outbound ? 0xc0 : 0x40;
    assert.equal(secretboxOpen(reply, nonce, right), null);
  });

  test(`in protocol 2, the reply to an invalid message from ${name} does not reveal whether its password was right`, () => {
    const replies = [encodeUtf8('guess'), password].map((word) => {
      const rig = end(outbound).feed(header(1, 2)).feed(legacyKey);
      const theirPublic = rig.written.subarray(HEADER_BYTES + 1, HEADER_BYTES + SHARE_BYTES);
      const key = deriveSessionKey(attacker, theirPublic, word);
      const sealed = new LegacyMessageCipher(key, !outbound).seal(encodeUtf8('nonsense'));
      rig.feed(concatBytes(Uint8Array.of(0, 0, 0, sealed.length), sealed));
      assert.equal(rig.connection.state, 'closed');
      return rig.written.toHex();
    });
    assert.equal(replies[0], replies[1]);
  });

  test(`in protocol 2, ${name} cannot test many passwords with one large message`, () => {
    const rig = end(outbound).feed(header(1, 2)).feed(legacyKey);
    rig.feed(Uint8Array.of(0, 0, 4, 1));
    assert.equal(rig.reason?.code, 'frame-too-large');
  });
}

test('rejects a handshake that is reflected back to its sender', () => {
  const rig = end(true);
  for (let i = 0; i < 4 && rig.reason === null; i++) rig.feed(concatBytes(...rig.writes.splice(0)));
  assert.equal(rig.reason?.code, 'public-key-invalid');
});

/** Acts as a man in the middle, passing every write in both directions through `alter`. */
function intercept(
  a: ConnectionRig,
  b: ConnectionRig,
  alter: (bytes: Uint8Array, index: number) => Uint8Array,
): void {
  const counts = [0, 0];
  for (;;) {
    const fromA = a.writes.splice(0);
    const fromB = b.writes.splice(0);
    if (fromA.length + fromB.length === 0) return;
    for (const bytes of fromA) b.feed(alter(bytes, counts[0]!++));
    for (const bytes of fromB) a.feed(alter(bytes, counts[1]!++));
  }
}

test('a man in the middle cannot downgrade two v3 routers to protocol 2', () => {
  const a = end(true);
  const b = end(false);
  let encrypted = 0;
  intercept(a, b, (bytes, index) => {
    if (index === 0) return header(1, 2);
    if (index > 1) encrypted++;
    return bytes;
  });
  assert.equal(encrypted, 0, 'neither sends an encrypted message');
  for (const rig of [a, b]) {
    rig.advanceTo(61_000);
    assert.equal(rig.reason?.code, 'password-proof-timeout');
    assert.match(rig.reason.text, /altered in transit/);
  }
});
