/**
 * Ciphers that seal and open datagrams where they lie. sys/crypto makes them from the libraries of
 * the machine, the data plane uses them. All offsets and lengths are in bytes.
 */

/** Datagrams of one size that are sealed, sent or opened together: UDP_MAX_SEGMENTS of Linux. */
export const MAX_GROUP = 64;

export interface Secretbox {
  /** Name of the library in use, for the report. */
  readonly library: string;
  /** Seals in place: plaintext at `offset + 16`, the box (16 bytes longer) at `offset`. */
  seal(
    buffer: Uint8Array,
    offset: number,
    plaintextBytes: number,
    nonce: Uint8Array,
    key: Uint8Array,
  ): void;
  /**
   * Opens in place: the plaintext is left at `offset + 16`.
   * @returns false if forged, or sealed with another key; nothing has changed then.
   */
  open(
    buffer: Uint8Array,
    offset: number,
    boxBytes: number,
    nonce: Uint8Array,
    key: Uint8Array,
  ): boolean;
}

/** An AEAD cipher with one key, for one direction and epoch. Counts its nonces by itself. */
export interface AeadSealer {
  /**
   * Seals in place: plaintext at `offset + 8`; afterwards counter u64be, ciphertext and tag, 24
   * bytes longer, at `offset`. No counter is ever used twice.
   */
  seal(buffer: Uint8Array, offset: number, plaintextBytes: number): void;
  /**
   * The same for several of one length, `stride` bytes apart, of which the last may be shorter.
   * @param count 1 to MAX_GROUP.
   */
  sealGroup(
    buffer: Uint8Array,
    offset: number,
    count: number,
    stride: number,
    plaintextBytes: number,
    lastPlaintextBytes: number,
  ): void;
  /** Wipes the key. Sealing afterwards throws. */
  destroy(): void;
}

export interface AeadOpener {
  /**
   * Opens in place: counter, ciphertext and tag at `offset`; the plaintext is left at `offset + 8`.
   * @param bytes of all three. @returns false if forged; the text is wiped or unchanged then.
   */
  open(buffer: Uint8Array, offset: number, bytes: number): boolean;
  /**
   * The same for several of one length, `stride` bytes apart, of which the last may be shorter.
   * @param count 1 to MAX_GROUP. @param results 1 for each that is genuine, 0 for the others.
   */
  openGroup(
    buffer: Uint8Array,
    offset: number,
    count: number,
    stride: number,
    bytes: number,
    lastBytes: number,
    results: Uint8Array,
  ): void;
  /** Wipes the key. Nothing can be opened afterwards. */
  destroy(): void;
}

/**
 * Nonce: salt (4) ‖ counter u64be. Authenticated besides the text: context (11) ‖ length of the
 * plaintext u16be. All arguments are copied.
 */
export interface AeadFactory {
  /** Name of the library in use, for the report. */
  readonly library: string;
  /** Counters begin at 0. */
  makeSealer(key: Uint8Array, salt: Uint8Array, context: Uint8Array): AeadSealer;
  makeOpener(key: Uint8Array, salt: Uint8Array, context: Uint8Array): AeadOpener;
}

export interface AeadCiphers {
  /** AES-256-GCM. */
  readonly aead: AeadFactory;
  /** AEGIS-256, where the machine has it. */
  readonly aegis?: AeadFactory | null;
}
