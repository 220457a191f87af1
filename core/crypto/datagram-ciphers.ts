/**
 * Interfaces for ciphers that seal and open datagrams in place. sys/crypto implements them with
 * native libraries, and the data plane uses them. All offsets and lengths are in bytes.
 */

/**
 * Maximum number of equal-sized datagrams that are sealed, sent or opened as one batch. Matches
 * UDP_MAX_SEGMENTS in Linux.
 */
export const MAX_BATCH_DATAGRAMS = 64;

export interface Secretbox {
  /** Name of the crypto library in use, shown in the status report. */
  readonly library: string;
  /**
   * Encrypts the plaintext at `offset + 16` in place. The resulting box starts at `offset` and is
   * 16 bytes longer than the plaintext.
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
 * Encrypts datagrams with a single AEAD key. Each traffic direction and key epoch has its own
 * sealer, which maintains its own nonce counter.
 */
export interface AeadSealer {
  /**
   * Encrypts the plaintext at `offset + 8` in place. The result starts at `offset` and consists of
   * the counter (u64be), ciphertext and tag, adding 24 bytes. Counter values are never reused.
   */
  seal(buffer: Uint8Array, offset: number, plaintextBytes: number): void;
  /**
   * Seals a batch of plaintexts that are `stride` bytes apart. All have the same length, except
   * that the last may be shorter.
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
   * Decrypts the counter, ciphertext and tag at `offset` in place, leaving the plaintext at `offset
   * + 8`. Returns false if authentication fails, in which case the ciphertext is either wiped or
   * unchanged.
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
 * Creates AEAD sealers and openers, copying all arguments. The nonce is salt (4) ‖ counter (u64be).
 * The associated data is context (11) ‖ plaintext length (u16be).
 */
export interface AeadFactory {
  /** Name of the crypto library in use, shown in the status report. */
  readonly library: string;
  /** Creates a sealer whose nonce counter starts at 0. */
  makeSealer(key: Uint8Array, salt: Uint8Array, context: Uint8Array): AeadSealer;
  makeOpener(key: Uint8Array, salt: Uint8Array, context: Uint8Array): AeadOpener;
}

export interface AeadCiphers {
  /** The AES-256-GCM implementation. */
  readonly aead: AeadFactory;
  /** The AEGIS-256 implementation, if it is available on this host. */
  readonly aegis?: AeadFactory | null;
}
