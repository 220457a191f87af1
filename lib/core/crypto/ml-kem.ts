/**
 * Wraps ML-KEM-768 (FIPS 203), a post-quantum key encapsulation mechanism. Weave Net always uses it
 * together with X25519. The implementation comes from @noble/post-quantum rather than
 * `node:crypto`, because noble accepts an external random source. That makes handshakes
 * reproducible in simulations.
 */
import { ml_kem768 } from '@noble/post-quantum/ml-kem.js';
import { DecodeError, errorText } from '../errors.ts';
import type { Random } from '../random.ts';

// Wraps ML-KEM-768 (FIPS 203), a post-quantum key encapsulation mechanism. Weave Net always uses it
// together with X25519. The implementation comes from @noble/post-quantum rather than
// `node:crypto`, because noble accepts an external random source. That makes handshakes
// reproducible in simulations.

export const KEM_PUBLIC_KEY_BYTES = 1184;
export const KEM_CIPHERTEXT_BYTES = 1088;

export interface KemKeyPair {
  /** The 1184-byte encapsulation key. */
  readonly publicKey: Uint8Array;
  /** The 2400-byte decapsulation key. */
  readonly secretKey: Uint8Array;
}

export function generateKemKeyPair(random: Random): KemKeyPair {
  return ml_kem768.keygen(random.bytes(64));
}

/**
 * Generates a 32-byte shared secret, and the ciphertext from which the owner of the public key can
 * recover it.
 * @throws {DecodeError} `kem-key-invalid` if the public key is malformed.
 */
export function kemEncapsulate(
  publicKey: Uint8Array,
  random: Random,
): { readonly secret: Uint8Array; readonly ciphertext: Uint8Array } {
  try {
    const { sharedSecret, cipherText } = ml_kem768.encapsulate(publicKey, random.bytes(32));
    return { secret: sharedSecret, ciphertext: cipherText };
  } catch (error) {
    throw new DecodeError('kem-key-invalid', `invalid ML-KEM key: ${errorText(error)}`);
  }
}

/**
 * Recovers the shared secret from a ciphertext. A corrupted ciphertext yields a different secret
 * rather than an error.
 * @throws {DecodeError} `kem-ciphertext-invalid` if the ciphertext has the wrong length.
 */
export function kemDecapsulate(ciphertext: Uint8Array, secretKey: Uint8Array): Uint8Array {
  if (ciphertext.length !== KEM_CIPHERTEXT_BYTES) {
    throw new DecodeError(
      'kem-ciphertext-invalid',
      `invalid ML-KEM ciphertext length: ${ciphertext.length} bytes`,
    );
  }
  return ml_kem768.decapsulate(ciphertext, secretKey);
}
