/**
 * Interfaces for ciphers that seal and open datagrams in place. lib/sys/crypto implements them with
 * native libraries, and the data plane uses them. All offsets and lengths are in bytes.
 */

/**
 * Maximum number of equal-sized datagrams that are sealed, sent or opened as one batch. Matches
 * UDP_MAX_SEGMENTS in Linux.
 */
export const MAX_BATCH_DATAGRAMS = 64;

export interface Secretbox {
  /** Name of the crypto library in use, shown in the status report. */
  readonly libraryName: string;
  /**
   * Encrypts the plaintext at `offset + 16` in place, and writes the 16-byte authentication tag in
   * front of it, at `offset`.
   */
  seal(
    buffer: Uint8Array,
    offset: number,
    plaintextBytes: number,
    nonce: Uint8Array,
    key: Uint8Array,
  ): void;
  /**
   * Decrypts a box in place, leaving the plaintext at `offset + 16`. Returns false and leaves the
   * buffer unchanged if authentication fails.
   */
  open(
    buffer: Uint8Array,
    offset: number,
    boxBytes: number,
    nonce: Uint8Array,
    key: Uint8Array,
  ): boolean;
}

/**
 * Encrypts datagrams with a single AEAD key, and keeps that key's nonce counter. Each traffic
 * direction has its own sealer, and rekeying creates a new sealer.
 */
export interface AeadSealer {
  /**
   * Encrypts the plaintext at `offset + 8` in place. The method writes an 8-byte big-endian nonce
   * counter before the ciphertext and a 16-byte tag after it, so the caller must leave room for
   * both. Counter values are never reused.
   */
  seal(buffer: Uint8Array, offset: number, plaintextBytes: number): void;
  /**
   * Encrypts a batch of plaintexts whose start offsets are `stride` bytes apart. The last plaintext
   * may be shorter than the others, which all have the same length.
   * @param count The batch size, from 1 to MAX_BATCH_DATAGRAMS.
   */
  sealBatch(
    buffer: Uint8Array,
    offset: number,
    count: number,
    stride: number,
    plaintextBytes: number,
    lastPlaintextBytes: number,
  ): void;
  /** Wipes the key. Later attempts to seal throw an error. */
  destroy(): void;
}

export interface AeadOpener {
  /**
   * Decrypts one datagram in place. The datagram starts at `offset` and consists of an 8-byte
   * counter, the ciphertext and the tag. On success, the plaintext replaces the ciphertext. Returns
   * false if authentication fails, in which case the ciphertext may have been wiped.
   * @param bytes The total length of the counter, ciphertext and tag.
   */
  open(buffer: Uint8Array, offset: number, bytes: number): boolean;
  /**
   * Opens a batch of datagrams that are `stride` bytes apart. All have the same length, except that
   * the last may be shorter.
   * @param count The batch size, from 1 to MAX_BATCH_DATAGRAMS.
   * @param results Receives 1 for each authentic datagram and 0 for each rejected one.
   */
  openBatch(
    buffer: Uint8Array,
    offset: number,
    count: number,
    stride: number,
    bytes: number,
    lastBytes: number,
    results: Uint8Array,
  ): void;
  /** Wipes the key. Later attempts to open a datagram fail. */
  destroy(): void;
}

/**
 * Creates the objects that encrypt (seal) and decrypt (open) datagrams with an AEAD cipher. The
 * key, salt and context arguments are copied. Each datagram's nonce is the 4-byte salt followed by
 * its 8-byte counter. Its associated data is the 11-byte context followed by the 2-byte plaintext
 * length. Integers are big-endian.
 */
export interface AeadFactory {
  /** Name of the crypto library in use, shown in the status report. */
  readonly libraryName: string;
  /** Creates a sealer whose nonce counter starts at 0. */
  makeSealer(key: Uint8Array, salt: Uint8Array, context: Uint8Array): AeadSealer;
  makeOpener(key: Uint8Array, salt: Uint8Array, context: Uint8Array): AeadOpener;
}

export interface AeadCiphers {
  /** The AES-256-GCM implementation. */
  readonly aesGcm: AeadFactory;
  /** The ChaCha20-Poly1305 implementation. The router always provides it. */
  readonly chaCha?: AeadFactory | null;
  /** The AEGIS-256 implementation, if it is available on this host. */
  readonly aegis?: AeadFactory | null;
}
