/**
 * Holds a link's AEAD keys for each direction, along with the replay windows.
 * The session supplies new keys and signals when both ends have them
 * (mesh/peer/session-rekeyer.ts). See packet/datagram-layout.ts for the datagram format.
 *
 *   sender     add(key n + 1) ──▶ use() ──▶ encrypts with key n + 1
 *   receiver   add(key n + 1) ──▶ decrypts with keys n and n + 1
 *
 * A datagram whose only frame is already sealed end to end is _header-only_: the link's key
 * encrypts and authenticates just the headers, which are all that a relay acts on.
 */
import { wipeBytes } from '../../lib/core/bytes.ts';
import {
  type AeadFactory,
  type AeadOpener,
  type AeadSealer,
  MAX_BATCH_DATAGRAMS,
} from '../../lib/core/crypto/datagram-ciphers.ts';
import { NOT_AN_SMI } from '../counters.ts';
import { DropReason } from '../drop-reason.ts';
import {
  AEAD_KEY_EPOCH_MASK,
  AEAD_KEY_EPOCH_OFFSET,
  AEAD_NONCE_COUNTER_OFFSET,
  AEAD_TAG_BYTES,
  readU16,
  readU32,
  writeU16,
} from '../packet/datagram-layout.ts';
import { isLoneSealedRecord, SEALED_RECORD_HEADER_BYTES } from '../packet/sealed-frame.ts';
import type { EpochKeys } from './epoch-keys.ts';
import { ReplayWindow } from './replay-window.ts';

/**
 * Maximum numbers of bytes and datagrams that may be encrypted with one key.
 *
 * The byte limit keeps an attacker's probability of success at about 2^-57, the same safety margin
 * as in TLS 1.3 and QUIC (RFC 8446 5.5, RFC 9001 B.1). The datagram limit keeps the nonce counter
 * within 32 bits. Keys are replaced every three minutes, so the limits allow 48 Gbit/s and six
 * million datagrams per second.
 */
const MAX_BYTES = 2 ** 40;
const MAX_DATAGRAMS = 2 ** 30;

/** The bit of the epoch field that marks a header-only datagram. */
const HEADER_ONLY_FLAG = 0x8000;
const RECORDS_OFFSET = AEAD_NONCE_COUNTER_OFFSET + 8;
/** The size of a datagram without records. */
const MIN_BYTES = RECORDS_OFFSET + AEAD_TAG_BYTES;
/** The size of the counter, the headers and the tag of a header-only datagram. */
const HEADER_ONLY_BOX_BYTES = 8 + SEALED_RECORD_HEADER_BYTES + AEAD_TAG_BYTES;

/**
 * Swaps the tag at the end of a header-only datagram with the bytes that follow its headers,
 * because the ciphers expect the tag directly after the ciphertext.
 */
function swapTag(buffer: Uint8Array, offset: number, bytes: number): void {
  const inner = offset + RECORDS_OFFSET + SEALED_RECORD_HEADER_BYTES;
  const outer = offset + bytes - AEAD_TAG_BYTES;
  for (let i = 0; i < AEAD_TAG_BYTES; i++) {
    const byte = buffer[inner + i] as number;
    buffer[inner + i] = buffer[outer + i] as number;
    buffer[outer + i] = byte;
  }
}

interface SendEpoch {
  readonly epoch: number;
  readonly sealer: AeadSealer;
}

export class SendKeys {
  readonly #aead: AeadFactory;
  #current: SendEpoch;
  /** The next send key, which the peer may not have installed yet. */
  #next: SendEpoch | null = null;
  #datagramsSealed = 0;
  #bytesSealed = NOT_AN_SMI;

  /** Installs the first send key and wipes the key material in `first`. */
  constructor(first: EpochKeys, aead: AeadFactory) {
    this.#aead = aead;
    this.#bytesSealed = 0;
    this.#current = this.#createEpoch(first);
  }

  /** Whether the key has reached its usage limit, which happens only if the peer does not rekey. */
  get isExhausted(): boolean {
    return this.#datagramsSealed >= MAX_DATAGRAMS || this.#bytesSealed >= MAX_BYTES;
  }

  /** Installs the next send key without using it yet, and wipes the key material in `keys`. */
  add(keys: EpochKeys): void {
    this.#next?.sealer.destroy();
    this.#next = this.#createEpoch(keys);
  }

  /** Switches to the most recently added key. */
  useNewestKey(): void {
    if (this.#next === null) return;
    this.#current.sealer.destroy();
    this.#current = this.#next;
    this.#next = null;
    this.#datagramsSealed = 0;
    this.#bytesSealed = 0;
  }

  /**
   * Encrypts a datagram in place and writes its epoch, counter and tag.
   * @param offset Start of the datagram, which must already contain the sender name and plaintext.
   * @param plaintextBytes At most 65,475.
   */
  seal(buffer: Uint8Array, offset: number, plaintextBytes: number): void {
    this.#datagramsSealed += 1;
    this.#bytesSealed += plaintextBytes;
    const { epoch, sealer } = this.#current;
    if (!isLoneSealedRecord(buffer, offset + RECORDS_OFFSET, plaintextBytes)) {
      writeU16(buffer, offset + AEAD_KEY_EPOCH_OFFSET, epoch);
      sealer.seal(buffer, offset + AEAD_NONCE_COUNTER_OFFSET, plaintextBytes);
      return;
    }
    writeU16(buffer, offset + AEAD_KEY_EPOCH_OFFSET, epoch | HEADER_ONLY_FLAG);
    swapTag(buffer, offset, MIN_BYTES + plaintextBytes);
    sealer.seal(buffer, offset + AEAD_NONCE_COUNTER_OFFSET, SEALED_RECORD_HEADER_BYTES);
    swapTag(buffer, offset, MIN_BYTES + plaintextBytes);
  }

  /**
   * Encrypts a batch of up to MAX_BATCH_DATAGRAMS datagrams in place. The datagrams start `stride`
   * bytes apart. Only the last datagram may be shorter than the others.
   */
  sealBatch(
    buffer: Uint8Array,
    offset: number,
    count: number,
    stride: number,
    plaintextBytes: number,
    lastPlaintextBytes: number,
  ): void {
    this.#datagramsSealed += count;
    this.#bytesSealed += count * plaintextBytes;
    const { epoch, sealer } = this.#current;
    for (let i = 0; i < count; i++)
      writeU16(buffer, offset + i * stride + AEAD_KEY_EPOCH_OFFSET, epoch);
    const at = offset + AEAD_NONCE_COUNTER_OFFSET;
    sealer.sealBatch(buffer, at, count, stride, plaintextBytes, lastPlaintextBytes);
  }

  /** Destroys the keys. The object must not be used afterwards. */
  destroy(): void {
    this.#current.sealer.destroy();
    this.#next?.sealer.destroy();
    this.#next = null;
  }

  #createEpoch({ epoch, key, nonceSalt, associatedData }: EpochKeys): SendEpoch {
    const sealer = this.#aead.makeSealer(key, nonceSalt, associatedData);
    wipeBytes(key);
    wipeBytes(nonceSalt);
    return { epoch: epoch & AEAD_KEY_EPOCH_MASK, sealer };
  }
}

/** The result of batch decryption for one datagram. */
export const DecryptResult = { notTried: 0, genuine: 1, forged: 2 } as const;
export type DecryptResult = (typeof DecryptResult)[keyof typeof DecryptResult];

const isHeaderOnly = (buffer: Uint8Array, offset: number): boolean =>
  readU16(buffer, offset + AEAD_KEY_EPOCH_OFFSET) >= HEADER_ONLY_FLAG;

/** Authenticates and decrypts a datagram in place. Returns false if it is forged. */
function decrypt(opener: AeadOpener, buffer: Uint8Array, offset: number, bytes: number): boolean {
  const box = offset + AEAD_NONCE_COUNTER_OFFSET;
  if (!isHeaderOnly(buffer, offset))
    return opener.open(buffer, box, bytes - AEAD_NONCE_COUNTER_OFFSET);
  if (bytes < MIN_BYTES + SEALED_RECORD_HEADER_BYTES + AEAD_TAG_BYTES) return false;
  swapTag(buffer, offset, bytes);
  if (!opener.open(buffer, box, HEADER_ONLY_BOX_BYTES)) return false;
  swapTag(buffer, offset, bytes);
  // The other bytes are not authenticated, so they must all belong to the sealed frame.
  return isLoneSealedRecord(buffer, offset + RECORDS_OFFSET, bytes - MIN_BYTES);
}

/**
 * Returns true if two datagrams in `buffer` have the same sender, the same key number and the same
 * upper 32 bits of the nonce counter.
 */
function hasSamePrefix(buffer: Uint8Array, first: number, other: number): boolean {
  for (let i = 0; i < AEAD_NONCE_COUNTER_OFFSET + 4; i++) {
    if (buffer[first + i] !== buffer[other + i]) return false;
  }
  return true;
}

interface ReceiveEpoch {
  /**
   * The key's generation number (epoch), truncated to the 15 bits that a datagram header carries.
   */
  readonly epoch: number;
  readonly opener: AeadOpener;
  readonly window: ReplayWindow;
}

export class ReceiveKeys {
  readonly #aead: AeadFactory;
  #newest: ReceiveEpoch;
  /**
   * The previous key, for datagrams sent before the peer switched keys. It is kept until the next
   * rekey.
   */
  #previous: ReceiveEpoch | null = null;

  /** Installs the first receive key and wipes the key material in `first`. */
  constructor(first: EpochKeys, aead: AeadFactory) {
    this.#aead = aead;
    this.#newest = this.#createEpoch(first);
  }

  /** Adds a receive key and wipes the key material in `keys`. The previous key remains valid. */
  add(keys: EpochKeys): void {
    const newest = this.#createEpoch(keys);
    this.#previous?.opener.destroy();
    this.#previous = this.#newest;
    this.#newest = newest;
  }

  /**
   * Authenticates and decrypts a datagram in place. Returns `none`, `epochUnknown`, `replayed` or
   * `forged`. The replay window is updated only on success.
   * @param bytes Length of the datagram, which must include at least the header and tag.
   * @param opened The result of batch decryption, if any.
   */
  open(
    buffer: Uint8Array,
    offset: number,
    bytes: number,
    opened: DecryptResult = DecryptResult.notTried,
  ): DropReason {
    const epoch = this.#findEpoch(buffer, offset);
    if (epoch === null) return DropReason.epochUnknown;
    // The sender stops using a key long before its 64-bit nonce counter exceeds 32 bits. A datagram
    // with any of the upper 32 bits set is therefore forged.
    if (readU32(buffer, offset + AEAD_NONCE_COUNTER_OFFSET) !== 0) return DropReason.forged;
    const counter = readU32(buffer, offset + AEAD_NONCE_COUNTER_OFFSET + 4);
    if (!epoch.window.isFresh(counter)) return DropReason.replayed;
    const isGenuine =
      opened === DecryptResult.notTried
        ? decrypt(epoch.opener, buffer, offset, bytes)
        : opened === DecryptResult.genuine;
    if (!isGenuine) return DropReason.forged;
    epoch.window.markSeen(counter);
    return DropReason.none;
  }

  /**
   * Decrypts a batch of datagrams in place, stopping at the first datagram with a different sender
   * or key. The caller must still pass each datagram and its result to `open`, which checks for
   * replays. Header-only datagrams are left to `open`.
   * @param stride Length of every datagram except the last.
   * @param results Receives one result per datagram. Must hold at least MAX_BATCH_DATAGRAMS
   *   entries.
   */
  openBatch(
    buffer: Uint8Array,
    offset: number,
    bytes: number,
    stride: number,
    results: Uint8Array,
  ): void {
    const epoch = this.#findEpoch(buffer, offset);
    if (epoch === null || isHeaderOnly(buffer, offset)) return;
    const end = offset + bytes;
    let count = 0;
    let lastBytes = stride;
    for (let at = offset; at < end && count < MAX_BATCH_DATAGRAMS; at += stride) {
      const datagramBytes = Math.min(stride, end - at);
      if (datagramBytes < MIN_BYTES || !hasSamePrefix(buffer, offset, at)) break;
      lastBytes = datagramBytes;
      count += 1;
    }
    if (count < 2) return;
    const counters = offset + AEAD_NONCE_COUNTER_OFFSET;
    const full = stride - AEAD_NONCE_COUNTER_OFFSET;
    const last = lastBytes - AEAD_NONCE_COUNTER_OFFSET;
    epoch.opener.openBatch(buffer, counters, count, stride, full, last, results);
    for (let i = 0; i < count; i++) {
      results[i] = results[i] === 1 ? DecryptResult.genuine : DecryptResult.forged;
    }
  }

  /** Destroys the keys. The object must not be used afterwards. */
  destroy(): void {
    this.#newest.opener.destroy();
    this.#previous?.opener.destroy();
    this.#previous = null;
  }

  #findEpoch(buffer: Uint8Array, offset: number): ReceiveEpoch | null {
    const epoch = readU16(buffer, offset + AEAD_KEY_EPOCH_OFFSET) & AEAD_KEY_EPOCH_MASK;
    if (epoch === this.#newest.epoch) return this.#newest;
    return epoch === this.#previous?.epoch ? this.#previous : null;
  }

  #createEpoch({ epoch, key, nonceSalt, associatedData }: EpochKeys): ReceiveEpoch {
    const opener = this.#aead.makeOpener(key, nonceSalt, associatedData);
    wipeBytes(key);
    wipeBytes(nonceSalt);
    return { epoch: epoch & AEAD_KEY_EPOCH_MASK, opener, window: new ReplayWindow() };
  }
}
