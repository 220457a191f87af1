/**
 * Implements the long-term key that identifies a host. A host key combines an Ed25519 key (RFC
 * 8032) for signatures with an X25519 key for key agreement.
 *
 * The host ID binds the peer name to both public keys. It is the first 16 bytes of the SHA-256 hash
 * of the string "weave-net host", the 6-byte peer name and the 64-byte public key.
 *
 * Every signed message starts with a label for its type, so a signature cannot be reused in another
 * context.
 */
import {
  createPrivateKey,
  createPublicKey,
  hash,
  hkdfSync,
  type KeyObject,
  sign,
  verify,
} from 'node:crypto';
import { ByteWriter, concatBytes, encodeUtf8 } from '../bytes.ts';
import type { PeerName } from '../peer-name.ts';
import { X25519KeyPair } from './nacl.ts';
import { HOST_ID_BYTES } from './sizes.ts';

/** Size of a host's public key, which is a 32-byte Ed25519 key followed by a 32-byte X25519 key. */
export const HOST_KEY_BYTES = 64;
export const SIGNING_KEY_BYTES = 32;
export const HOST_KEY_SEED_BYTES = 32;
export const SIGNATURE_BYTES = 64;
/** All-zero placeholder for a host that has no key. */
export const ALL_ZERO_HOST_KEY = new Uint8Array(HOST_KEY_BYTES);

/** The PKCS #8 DER prefix that precedes a 32-byte Ed25519 private key (RFC 8410). */
const PRIVATE_PREFIX = Buffer.from('302e020100300506032b657004220420', 'hex');
const PUBLIC_PREFIX_BYTES = 12;
const AGREEMENT_LABEL = 'weave-net 3 agreement key';
const ID_LABEL = encodeUtf8('weave-net host');
const LETTERS = 'abcdefghijklmnopqrstuvwxyz234567';
/**
 * The low-order points of the curve, in hex with the sign bit cleared. Anyone can forge signatures
 * for such a public key.
 */
const LOW_ORDER_POINTS: ReadonlySet<string> = new Set([
  '00'.repeat(32),
  `01${'00'.repeat(31)}`,
  '26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05',
  'c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a',
  `ec${'ff'.repeat(30)}7f`,
]);
/**
 * Matches a y coordinate of at least 2^255 - 19, in little-endian hex with the sign bit cleared.
 */
const NON_CANONICAL_POINT = /^(?:e[d-f]|f.)f{60}7f$/;

/** An Ed25519 key pair. It is used for the network's CA key and for a host's signing key. */
export class SigningKey {
  /** The 32-byte public key. */
  readonly publicKey: Uint8Array;
  readonly #privateKey: KeyObject;

  /** Derives the key from a secret 32-byte random seed. The caller may wipe the seed afterwards. */
  constructor(seed: Uint8Array) {
    const der = Buffer.concat([PRIVATE_PREFIX, seed]);
    this.#privateKey = createPrivateKey({ key: der, format: 'der', type: 'pkcs8' });
    der.fill(0);
    const spki = createPublicKey(this.#privateKey).export({ format: 'der', type: 'spki' });
    this.publicKey = new Uint8Array(spki.subarray(PUBLIC_PREFIX_BYTES));
  }

  /** Returns the 64-byte Ed25519 signature of the label followed by the content. */
  sign(label: string, ...content: readonly Uint8Array[]): Uint8Array {
    return new Uint8Array(sign(null, concatBytes(encodeUtf8(label), ...content), this.#privateKey));
  }
}

export class HostKey {
  /** The 64-byte public key: Ed25519 followed by X25519. */
  readonly publicKey: Uint8Array;
  /** The X25519 key used in handshakes. */
  readonly agreementKeyPair: X25519KeyPair;
  readonly #signingKey: SigningKey;

  /** Derives the key from a secret 32-byte random seed. The caller may wipe the seed afterwards. */
  constructor(seed: Uint8Array) {
    this.#signingKey = new SigningKey(seed);
    const agreement = hkdfSync('sha256', seed, new Uint8Array(0), AGREEMENT_LABEL, 32);
    this.agreementKeyPair = new X25519KeyPair(new Uint8Array(agreement));
    this.publicKey = concatBytes(this.#signingKey.publicKey, this.agreementKeyPair.publicKey);
  }

  /** Returns the 64-byte Ed25519 signature of the label followed by the content. */
  sign(label: string, ...content: readonly Uint8Array[]): Uint8Array {
    return this.#signingKey.sign(label, ...content);
  }
}

/**
 * Checks a 64-byte signature against a 32-byte public key. It must require S < L and use the
 * cofactorless equation [S]B = R + [k]A (RFC 8032 5.1.7), so that all hosts reach the same result.
 */
export type Ed25519Backend = (
  signature: Uint8Array,
  message: Uint8Array,
  publicKey: Uint8Array,
) => boolean;

/** The default backend. Imported keys are not cached, because each occupies over 1 KB. */
export const verifyEd25519WithOpenSsl: Ed25519Backend = (signature, message, publicKey) => {
  // Import the key in JWK format rather than DER. OpenSSL's DER parser is slow, and takes longer
  // than the signature check itself.
  const key = { kty: 'OKP', crv: 'Ed25519', x: Buffer.from(publicKey).toString('base64url') };
  try {
    return verify(null, message, createPublicKey({ key, format: 'jwk' }), signature);
  } catch {
    // Not every 32-byte string is a valid Ed25519 key.
    return false;
  }
};

let backend = verifyEd25519WithOpenSsl;

/** Selects the library behind `isSignedBy` for this thread. This affects only its speed. */
export function setEd25519Backend(chosen: Ed25519Backend): void {
  backend = chosen;
}

/**
 * Verifies an Ed25519 signature, without ever throwing. This takes 0.06 to 0.15 ms, so callers must
 * rate-limit checks that untrusted peers can trigger. Source: spec/protocol.md 4.3.
 * @param publicKey A 64-byte host key or a 32-byte Ed25519 key.
 */
export function isSignedBy(
  publicKey: Uint8Array,
  signature: Uint8Array,
  label: string,
  ...content: readonly Uint8Array[]
): boolean {
  if (signature.length !== SIGNATURE_BYTES) return false;
  if (publicKey.length !== HOST_KEY_BYTES && publicKey.length !== SIGNING_KEY_BYTES) return false;
  // libsodium rejects weak points and OpenSSL does not. Check here, so that both backends agree.
  if (startsWithWeakPoint(publicKey) || startsWithWeakPoint(signature)) return false;
  const message = Buffer.concat([Buffer.from(label), ...content]);
  return backend(signature, message, publicKey.subarray(0, SIGNING_KEY_BYTES));
}

/** Returns whether the first 32 bytes are a low-order point or a non-canonical encoding. */
function startsWithWeakPoint(bytes: Uint8Array): boolean {
  const point = Buffer.from(bytes.subarray(0, SIGNING_KEY_BYTES));
  point[31] = (point[31] as number) & 0x7f;
  const hex = point.toString('hex');
  return LOW_ORDER_POINTS.has(hex) || NON_CANONICAL_POINT.test(hex);
}

/** Returns the X25519 part of a host's public key. */
export const extractX25519PublicKey = (publicKey: Uint8Array): Uint8Array =>
  publicKey.subarray(SIGNING_KEY_BYTES);

/** Computes the 16-byte host ID from a peer name and its public key. */
export function computeHostId(name: PeerName, publicKey: Uint8Array): Uint8Array {
  const head = new ByteWriter(6).u48be(name).finish();
  const digest = hash('sha256', Buffer.concat([ID_LABEL, head, publicKey]));
  return Uint8Array.fromHex(digest.slice(0, 2 * HOST_ID_BYTES));
}

/**
 * Formats the first 100 bits of a host ID as a fingerprint for users to compare, such as
 * `abcde-fghij-klmno-pqrst`.
 */
export function formatFingerprint(id: Uint8Array): string {
  const characters: string[] = [];
  for (let bit = 0; bit < 100; bit += 5) {
    if (bit > 0 && bit % 25 === 0) characters.push('-');
    const twoBytes = ((id[bit >> 3] ?? 0) << 8) | (id[(bit >> 3) + 1] ?? 0);
    characters.push(LETTERS.charAt((twoBytes >> (11 - (bit % 8))) & 31));
  }
  return characters.join('');
}
