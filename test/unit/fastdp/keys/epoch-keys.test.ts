/** Checks epoch key derivation against a step-by-step HKDF (RFC 5869) computation. */
import assert from 'node:assert/strict';
import { createHmac } from 'node:crypto';
import { test } from 'node:test';
import { deriveEpochKeys, type KeyDerivationContext } from '../../../../fastdp/keys/epoch-keys.ts';
import { concatBytes, encodeUtf8 } from '../../../../lib/core/bytes.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { KEY, NAME_A, NAME_B } from '../../../sim/world/two-planes.ts';

const direction: KeyDerivationContext = {
  cipher: 'aes-256-gcm',
  lane: 0,
  connectionUid: 0x0102_0304_0506_0708n,
  sender: NAME_A as PeerName,
  receiver: NAME_B as PeerName,
};

function hmac(key: Uint8Array, ...parts: readonly Uint8Array[]): Uint8Array {
  return createHmac('sha256', key)
    .update(concatBytes(...parts))
    .digest();
}

for (const cipher of ['aes-256-gcm', 'aegis-256'] as const)
  test(`the keys derived for each rekey match a manual HKDF calculation (${cipher})`, () => {
    const uid = Uint8Array.of(1, 2, 3, 4, 5, 6, 7, 8);
    const names = Uint8Array.of(0x82, 0, 0, 0, 0, 1, 0x82, 0, 0, 0, 0, 2);
    for (const [epoch, lane, label] of [
      [1, 0, 'key'],
      [2, 0, 'key'],
      [0x1_0003, 0, 'key'],
      [2, 3, 'key of lane 3'],
    ] as const) {
      const info = concatBytes(encodeUtf8(`weave-net data ${cipher} 1 ${label}`), names);
      const sessionKey = new Uint8Array(32).fill(epoch);
      const extracted = hmac(uid, sessionKey);
      const first = hmac(extracted, info, Uint8Array.of(1));
      const second = hmac(extracted, first, info, Uint8Array.of(2));
      const {
        key,
        nonceSalt: salt,
        associatedData: context,
      } = deriveEpochKeys({ ...direction, cipher, lane }, epoch, sessionKey);
      assert.equal(key.toHex(), first.toHex());
      assert.equal(salt.toHex(), second.subarray(0, 4).toHex());
      assert.equal(context.toHex(), `820000000001000${epoch & 0xffff}574e01`);
    }
  });

test('changing the direction, connection UID or session key yields a different key and salt', () => {
  const { sender, receiver, connectionUid } = direction;
  const made = [
    deriveEpochKeys(direction, 1, KEY),
    deriveEpochKeys({ ...direction, sender: receiver, receiver: sender }, 1, KEY),
    deriveEpochKeys({ ...direction, connectionUid: connectionUid + 1n }, 1, KEY),
    deriveEpochKeys(direction, 1, new Uint8Array(32).fill(8)),
  ];
  assert.equal(new Set(made.map(({ key }) => key.toHex())).size, 4);
  assert.equal(new Set(made.map(({ nonceSalt: salt }) => salt.toHex())).size, 4);
});
