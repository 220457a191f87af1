/**
 * AES-256-GCM or AEGIS-256 for each direction of a link: which key seals, which ones open, and
 * whether a datagram has come before. New keys come from the session, which also says when both
 * ends have them (mesh/peer/rekeying.ts). packet/datagram-layout.ts shows the layout.
 *
 *   sender     add(n + 1) ──▶ use() ──▶ seals with n + 1
 *   receiver   add(n + 1) ──▶ opens with n and n + 1
 */
import { wipe } from '../../core/bytes.js';
import {
  type AeadFactory,
  type AeadOpener,
  type AeadSealer,
  MAX_GROUP,
} from '../../core/crypto/datagram-ciphers.js';
import { DropReason } from '../drop-reason.js';
import {
  COUNTER_OFFSET,
  EPOCH_OFFSET,
  readU16,
  readU32,
  writeU16,
} from '../packet/datagram-layout.js';
import type { EpochKeys } from './epoch-keys.js';
import { ReplayWindow } from './replay-window.js';

/**
 * What one key may seal. 2^40 bytes are 2^36 cipher blocks, which keeps an attacker's advantage
 * over an ideal cipher about 2^-57, the margin that TLS 1.3 and QUIC ask for (RFC 8446 5.5, RFC
 * 9001 B.1). 2^30 datagrams keep counters far inside 32 bits. Within the three minutes of a key,
 * that is 48 Gbit/s and six million datagrams a second.
 */
const MAX_BYTES = 2 ** 40;
const MAX_DATAGRAMS = 2 ** 30;

interface SendEpoch {
  readonly epoch: number;
  readonly sealer: AeadSealer;
}

export class SendKeys {
  readonly #aead: AeadFactory;
  #current: SendEpoch;
  /** The other end may not have it yet. */
  #next: SendEpoch | null = null;
  #datagrams = 0;
  #bytes = 0;

  /** @param first wiped */
  constructor(first: EpochKeys, aead: AeadFactory) {
    this.#aead = aead;
    this.#current = this.#make(first);
  }

  /** The key has sealed all that it may: the other end takes part in no exchange. */
  get isWornOut(): boolean {
    return this.#datagrams >= MAX_DATAGRAMS || this.#bytes >= MAX_BYTES;
  }

  /** @param keys wiped */
  add(keys: EpochKeys): void {
    this.#next?.sealer.destroy();
    this.#next = this.#make(keys);
  }

  /** Seals with what was added last from now on. */
  use(): void {
    if (this.#next === null) return;
    this.#current.sealer.destroy();
    this.#current = this.#next;
    this.#next = null;
    this.#datagrams = 0;
    this.#bytes = 0;
  }

  /**
   * Seals a datagram in place, with epoch, counter and tag.
   * @param offset of the datagram, whose sender name and plaintext are in place.
   * @param plaintextBytes at most 65 475.
   */
  seal(buffer: Uint8Array, offset: number, plaintextBytes: number): void {
    this.#datagrams += 1;
    this.#bytes += plaintextBytes;
    const { epoch, sealer } = this.#current;
    writeU16(buffer, offset + EPOCH_OFFSET, epoch);
    sealer.seal(buffer, offset + COUNTER_OFFSET, plaintextBytes);
  }

  /**
   * The same for several of one length, `stride` bytes apart, of which the last may be shorter.
   * @param count at most MAX_GROUP.
   */
  sealGroup(
    buffer: Uint8Array,
    offset: number,
    count: number,
    stride: number,
    plaintextBytes: number,
    lastPlaintextBytes: number,
  ): void {
    this.#datagrams += count;
    this.#bytes += count * plaintextBytes;
    const { epoch, sealer } = this.#current;
    for (let i = 0; i < count; i++) writeU16(buffer, offset + i * stride + EPOCH_OFFSET, epoch);
    const at = offset + COUNTER_OFFSET;
    sealer.sealGroup(buffer, at, count, stride, plaintextBytes, lastPlaintextBytes);
  }

  /** Nothing may be sealed afterwards. */
  destroy(): void {
    this.#current.sealer.destroy();
    this.#next?.sealer.destroy();
    this.#next = null;
  }

  #make({ epoch, key, salt, context }: EpochKeys): SendEpoch {
    const sealer = this.#aead.makeSealer(key, salt, context);
    wipe(key);
    wipe(salt);
    return { epoch: epoch & 0xffff, sealer };
  }
}

/** What is known of a datagram that arrived in a group. */
export const Opened = { notTried: 0, genuine: 1, forged: 2 } as const;
export type Opened = (typeof Opened)[keyof typeof Opened];

/** Header, counter and tag. */
const MIN_BYTES = COUNTER_OFFSET + 8 + 16;

/** The same sender and epoch: what lies before the counter's lower half. */
function beginsAlike(buffer: Uint8Array, first: number, other: number): boolean {
  for (let i = 0; i < COUNTER_OFFSET + 4; i++) {
    if (buffer[first + i] !== buffer[other + i]) return false;
  }
  return true;
}

interface ReceiveEpoch {
  /** As in the datagram. */
  readonly epoch: number;
  readonly opener: AeadOpener;
  readonly window: ReplayWindow;
}

export class ReceiveKeys {
  readonly #aead: AeadFactory;
  #newest: ReceiveEpoch;
  /** For what was sealed before the other end changed keys. Stays until the next key comes. */
  #previous: ReceiveEpoch | null = null;

  /** @param first wiped */
  constructor(first: EpochKeys, aead: AeadFactory) {
    this.#aead = aead;
    this.#newest = this.#make(first);
  }

  /** Opens what is sealed with these keys, too. @param keys wiped */
  add(keys: EpochKeys): void {
    const newest = this.#make(keys);
    this.#previous?.opener.destroy();
    this.#previous = this.#newest;
    this.#newest = newest;
  }

  /**
   * Opens a datagram in place.
   * @param bytes of the whole datagram, at least header and trailer.
   * @param opened what `openGroup` has found out about it.
   * @returns `none`, `epochUnknown`, `replayed` or `forged`; nothing changes unless `none`.
   */
  open(
    buffer: Uint8Array,
    offset: number,
    bytes: number,
    opened: Opened = Opened.notTried,
  ): DropReason {
    const epoch = this.#find(buffer, offset);
    if (epoch === null) return DropReason.epochUnknown;
    // No sender counts so far with one key, see MAX_DATAGRAMS.
    if (readU32(buffer, offset + COUNTER_OFFSET) !== 0) return DropReason.forged;
    const counter = readU32(buffer, offset + COUNTER_OFFSET + 4);
    if (!epoch.window.isFresh(counter)) return DropReason.replayed;
    const isGenuine =
      opened === Opened.notTried
        ? epoch.opener.open(buffer, offset + COUNTER_OFFSET, bytes - COUNTER_OFFSET)
        : opened === Opened.genuine;
    if (!isGenuine) return DropReason.forged;
    epoch.window.note(counter);
    return DropReason.none;
  }

  /**
   * Opens in place the datagrams of a group that begin as the first one does. Each has to be handed
   * to `open` all the same, with its result.
   * @param stride length of all but the last. @param results by datagram, at least MAX_GROUP.
   */
  openGroup(
    buffer: Uint8Array,
    offset: number,
    bytes: number,
    stride: number,
    results: Uint8Array,
  ): void {
    const epoch = this.#find(buffer, offset);
    if (epoch === null) return;
    const end = offset + bytes;
    let count = 0;
    let lastBytes = stride;
    for (let at = offset; at < end && count < MAX_GROUP; at += stride) {
      const own = Math.min(stride, end - at);
      if (own < MIN_BYTES || !beginsAlike(buffer, offset, at)) break;
      lastBytes = own;
      count += 1;
    }
    if (count < 2) return;
    const counters = offset + COUNTER_OFFSET;
    const [full, last] = [stride - COUNTER_OFFSET, lastBytes - COUNTER_OFFSET];
    epoch.opener.openGroup(buffer, counters, count, stride, full, last, results);
    for (let i = 0; i < count; i++) {
      results[i] = results[i] === 1 ? Opened.genuine : Opened.forged;
    }
  }

  /** Nothing may be opened afterwards. */
  destroy(): void {
    this.#newest.opener.destroy();
    this.#previous?.opener.destroy();
    this.#previous = null;
  }

  #find(buffer: Uint8Array, offset: number): ReceiveEpoch | null {
    const epoch = readU16(buffer, offset + EPOCH_OFFSET);
    if (epoch === this.#newest.epoch) return this.#newest;
    return epoch === this.#previous?.epoch ? this.#previous : null;
  }

  #make({ epoch, key, salt, context }: EpochKeys): ReceiveEpoch {
    const opener = this.#aead.makeOpener(key, salt, context);
    wipe(key);
    wipe(salt);
    return { epoch: epoch & 0xffff, opener, window: new ReplayWindow() };
  }
}
