/**
 * Chooses the fastest way to AES-256-GCM that this build of Node has, and the library for AEGIS.
 * Neither is used before it has sealed and opened as it should.
 */
import type { AeadFactory } from '../../core/crypto/datagram-ciphers.js';
import { CONTEXT_BYTES, COUNTER_BYTES, KEY_BYTES, OVERHEAD, TAG_BYTES } from './aead.js';
import { aegisAead } from './aegis.js';
import { processAead } from './libcrypto.js';
import { portableAead } from './node-crypto.js';

const SECRETS = [
  new Uint8Array(KEY_BYTES).map((_, i) => i),
  Uint8Array.of(1, 2, 3, 4),
  new Uint8Array(CONTEXT_BYTES).fill(5),
] as const;
const TEXT_BYTES = [0, 20];
/** What AEGIS-256 makes of these, as the library does that passes the vectors of RFC 10032. */
const AEGIS = [
  '0000000000000000b7146f24fdf6b5857afe1d94e070a500',
  '0000000000000001b8a26800dec07880899dd05954b40c5b0826aea0d18b48a6f2e02ed140b11bee7b482475',
];

/** Never fails: the last is part of Node. */
export function loadAead(): AeadFactory {
  const [aead, portable] = [processAead(), portableAead()];
  return aead !== null && agrees(aead, () => sealedBy(portable)) ? aead : portable;
}

/** @returns null: peers have to choose another cipher. */
export function loadAegis(aead = aegisAead()): AeadFactory | null {
  return aead !== null && agrees(aead, () => AEGIS) ? aead : null;
}

/** Whether it seals as expected, and opens that unless it was changed. */
function agrees(aead: AeadFactory, expected: () => readonly string[]): boolean {
  try {
    const sealed = sealedBy(aead);
    if (`${sealed}` !== `${expected()}`) return false;
    return sealed.every((text) => {
      const opener = aead.makeOpener(...SECRETS);
      const [forged, genuine] = [Buffer.from(text, 'hex'), Buffer.from(text, 'hex')];
      forged[0] = 1;
      const isRight =
        !opener.open(forged, 0, forged.length) && opener.open(genuine, 0, genuine.length);
      opener.destroy();
      return isRight && genuine.subarray(COUNTER_BYTES, -TAG_BYTES).every((byte) => byte === 6);
    });
  } catch {
    return false;
  }
}

/** Datagrams in hexadecimal. */
function sealedBy(aead: AeadFactory): readonly string[] {
  const sealer = aead.makeSealer(...SECRETS);
  const sealed = TEXT_BYTES.map((bytes) => {
    const datagram = Buffer.alloc(bytes + OVERHEAD, 6);
    sealer.seal(datagram, 0, bytes);
    return datagram.toString('hex');
  });
  sealer.destroy();
  return sealed;
}
