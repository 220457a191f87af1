/**
 * NaCl operations for the control plane, implemented with libsodium-wrappers (WebAssembly). The
 * data plane uses faster, compatible native libraries, which lib/sys/crypto/secretbox.ts loads.
 * Source: spec/weave-net-2/wire-protocol.md 3.7; libsodium documentation, "Secret-key
 * cryptography".
 */
import { createHash } from 'node:crypto';
import sodium from 'libsodium-wrappers';
import { concatBytes, wipeBytes } from '../bytes.ts';
import { DecodeError } from '../errors.ts';
import { SECRETBOX_OVERHEAD_BYTES } from './sizes.ts';
import './await-libsodium.ts';

export interface KeyPair {
  readonly publicKey: Uint8Array;
  /** The private key. The caller wipes it once the session key has been derived. */
  readonly privateKey: Uint8Array;
}

/** Creates an X25519 key pair from 32 random bytes. The array is retained, not copied. */
export function keyPairFromPrivateKey(privateKey: Uint8Array): KeyPair {
  return { publicKey: sodium.crypto_scalarmult_base(privateKey), privateKey };
}

/**
 * Derives the 32-byte session key of the Weave Net 2 protocol. The key is the SHA-256 hash of the
 * NaCl shared key (crypto_box_beforenm) followed by the password.
 * @throws {DecodeError} `public-key-invalid` if the remote key has the wrong length or low order.
 */
export function deriveSessionKey(
  localKeys: KeyPair,
  remotePublicKey: Uint8Array,
  password: Uint8Array,
): Uint8Array {
  let shared: Uint8Array;
  try {
    shared = sodium.crypto_box_beforenm(remotePublicKey, localKeys.privateKey);
  } catch {
    throw new DecodeError(
      'public-key-invalid',
      "the peer's public key has the wrong length or is cryptographically weak",
    );
  }
  const input = concatBytes(shared, password);
  const key = new Uint8Array(createHash('sha256').update(input).digest());
  wipeBytes(shared);
  wipeBytes(input);
  return key;
}

/**
 * Performs X25519 scalar multiplication.
 * @param point A 32-byte u coordinate.
 * @throws {DecodeError} `public-key-invalid` if the point has the wrong length or low order.
 */
export function scalarMult(scalar: Uint8Array, point: Uint8Array): Uint8Array {
  try {
    return sodium.crypto_scalarmult(scalar, point);
  } catch {
    throw new DecodeError(
      'public-key-invalid',
      "the peer's public key has the wrong length or is cryptographically weak",
    );
  }
}

/** Encrypts a message and returns the 16-byte tag followed by the ciphertext. */
export function secretboxSeal(message: Uint8Array, nonce: Uint8Array, key: Uint8Array): Uint8Array {
  return sodium.crypto_secretbox_easy(message, nonce, key);
}

/** Decrypts a secretbox. Returns null if authentication fails. */
export function secretboxOpen(
  box: Uint8Array,
  nonce: Uint8Array,
  key: Uint8Array,
): Uint8Array | null {
  if (box.length < SECRETBOX_OVERHEAD_BYTES) return null;
  try {
    return sodium.crypto_secretbox_open_easy(box, nonce, key);
  } catch {
    return null;
  }
}

/** An X25519 key pair for Diffie-Hellman key agreement in handshakes (RFC 7748). */
export class X25519KeyPair {
  /** The 32-byte X25519 public key. */
  readonly publicKey: Uint8Array;
  readonly #privateKey: Uint8Array;

  /** Creates a key pair from 32 secret random bytes. The array is retained, not copied. */
  constructor(privateKey: Uint8Array) {
    this.publicKey = keyPairFromPrivateKey(privateKey).publicKey;
    this.#privateKey = privateKey;
  }

  /**
   * Computes the 32-byte shared secret with a peer's public key.
   * @throws {DecodeError} `public-key-invalid` if the peer's key has low order, which would make
   *   the secret predictable.
   */
  agreeWith(publicKey: Uint8Array): Uint8Array {
    return scalarMult(this.#privateKey, publicKey);
  }

  /** Wipes the private key. The key must not be used afterwards. */
  dispose(): void {
    wipeBytes(this.#privateKey);
  }
}
