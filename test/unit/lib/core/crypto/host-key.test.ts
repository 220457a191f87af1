/**
 * Tests Ed25519 host keys against RFC 8032 section 7.1 (test 2), and the derivation of host IDs and
 * fingerprints.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { concatBytes, encodeUtf8 } from '../../../../../lib/core/bytes.ts';
import {
  computeHostId,
  formatFingerprint,
  HostKey,
  isSignedBy,
} from '../../../../../lib/core/crypto/host-key.ts';
import type { PeerName } from '../../../../../lib/core/peer-name.ts';
import { parsePeerName } from '../../../../../lib/core/peer-name.ts';

const SEED = Uint8Array.fromHex('4ccd089b28ff96da9db6c346ec114e0f5b8a319f35aba624da8cf6ed4fb8a6fb');
const PUBLIC = '3d4017c3e843895a92b70aa74d1b7ebc9c982ccf2ec4968cc0cd55f12af4660c';
const SIGNATURE =
  '92a009a9f0d4cab8720e820b5f642540a2b27b5416503f8fb3762223ebdb69da' +
  '085ac1e43e15996e458f3613d0f11d8c387b2eaeb4302aeeb00d291612bb0c00';

test('Ed25519 signatures match the RFC 8032 test vector', () => {
  const key = new HostKey(SEED);
  assert.equal(key.publicKey.subarray(0, 32).toHex(), PUBLIC);
  assert.equal(key.sign('', Uint8Array.of(0x72)).toHex(), SIGNATURE);
});

test('a signature verifies only with the same key, label and content', () => {
  const key = new HostKey(SEED);
  const signature = key.sign('card', encodeUtf8('a'), encodeUtf8('b'));
  assert.ok(isSignedBy(key.publicKey, signature, 'card', encodeUtf8('ab')));
  assert.ok(!isSignedBy(key.publicKey, signature, 'other label', encodeUtf8('ab')));
  assert.ok(!isSignedBy(key.publicKey, signature, 'card', encodeUtf8('ac')));
  assert.ok(
    !isSignedBy(new HostKey(new Uint8Array(32)).publicKey, signature, 'card', encodeUtf8('ab')),
  );
  assert.ok(!isSignedBy(key.publicKey.subarray(1), signature, 'card', encodeUtf8('ab')));
  assert.ok(!isSignedBy(key.publicKey, signature.subarray(1), 'card', encodeUtf8('ab')));
  assert.ok(!isSignedBy(new Uint8Array(64).fill(0xff), signature, 'card', encodeUtf8('ab')));
});

test('signature verification rejects low-order public keys', () => {
  // This forged signature has R = identity and S = 0. A naive verifier accepts it whenever the key
  // multiplied by the message hash is the identity.
  const signature = concatBytes(Uint8Array.of(1), new Uint8Array(63));
  const weak = [
    '0100000000000000000000000000000000000000000000000000000000000000',
    'ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f',
    '0000000000000000000000000000000000000000000000000000000000000080',
    'c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a',
    '26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc85',
  ];
  for (const hex of weak) {
    const key = concatBytes(Uint8Array.fromHex(hex), new Uint8Array(32));
    for (let i = 0; i < 20; i++) assert.ok(!isSignedBy(key, signature, 'card', Uint8Array.of(i)));
  }
});

test('a host ID is derived from both the public key and the peer name', () => {
  const { publicKey } = new HostKey(SEED);
  const [name, other] = ['02:00:00:00:00:01', '02:00:00:00:00:02'].map(parsePeerName);
  const id = computeHostId(name as PeerName, publicKey);
  assert.equal(id.length, 16);
  assert.notEqual(id.toHex(), computeHostId(other as PeerName, publicKey).toHex());
  assert.match(formatFingerprint(id), /^[a-z2-7]{5}(-[a-z2-7]{5}){3}$/);
  assert.equal(formatFingerprint(new Uint8Array(16)), 'aaaaa-aaaaa-aaaaa-aaaaa');
  assert.equal(
    formatFingerprint(Uint8Array.fromHex(PUBLIC.slice(0, 32))),
    'hvabp-q7iio-evvev-xbktu',
  );
});
