/** An X25519 key pair for Diffie-Hellman key agreement in handshakes (RFC 7748). */
import { wipeBytes } from '../bytes.js';
import { keyPairFromPrivateKey, scalarMult } from './nacl.js';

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
