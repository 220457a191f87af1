/**
 * Manages the end-to-end keys for one peer that this host can reach only through relays. Each key
 * comes from a separate key exchange (mesh/pair/pair-key-exchange.ts).
 *
 *   previous · current · next
 *      ▲──────────┴──◀──┘ keys rotate when a frame is decrypted with next
 *      └─ discarded after one minute
 *
 * The initiator of a key exchange starts encrypting with the new key immediately, because the
 * responder has already installed it. The responder keeps encrypting with the old key until it
 * receives a frame that uses the new key. An incomplete exchange therefore never replaces a working
 * key.
 *
 * Key requests travel over TCP and frames over UDP, so a new request can overtake the first frame
 * that uses `next`. That request may also be a late duplicate, whose key the initiator never gets.
 * The responder therefore keeps superseded keys until a frame shows which key the initiator uses.
 *
 *   key ‖ salt = HKDF(shared key,
 *                     info = "weave-net pair CIPHER 1 " ‖ sender (6) ‖ receiver (6), 32 + 4)
 */
import { wipeBytes } from '../../lib/core/bytes.ts';
import type {
  AeadCiphers,
  AeadOpener,
  AeadSealer,
} from '../../lib/core/crypto/datagram-ciphers.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { PairKey } from '../../mesh/transport/overlay-transport.ts';
import { DropReason } from '../drop-reason.ts';
import {
  readSealedFrameCounter,
  SEALED_FRAME_COUNTER_OFFSET,
  SEALED_FRAME_KEY_EPOCH_OFFSET,
  writeSealedFrameHeader,
} from '../packet/sealed-frame.ts';
import { AEAD_ASSOCIATED_DATA_BYTES, deriveKeyAndNonceSalt, getAeadFactory } from './epoch-keys.ts';
import { ReplayWindow } from './replay-window.ts';

/**
 * Rekey interval while frames are flowing. The peer with the numerically lower peer name initiates
 * the rekey.
 */
export const END_TO_END_REKEY_INTERVAL_MS = 3 * 60_000;
/**
 * Normally, the peer with the numerically lower name starts a rekey. The other peer waits this much
 * longer before starting the rekey itself.
 */
const REKEY_GRACE_MS = 10_000;
const PREVIOUS_KEY_MS = 60_000;
/** Maximum number of superseded keys. With `next`, they cover one burst of answered requests. */
const MAX_SUPERSEDED_KEYS = 3;
/**
 * Number of frames after which a rekey is requested. A key that has encrypted twice this many
 * frames can no longer be used for sending.
 */
const REKEY_AFTER_FRAMES = 2 ** 30;
const MAX_FRAMES = 2 ** 31;
const NO_SALT = new Uint8Array(0);
/**
 * The AEAD's additional authenticated data: the ASCII letters "WNP", the format version and zero
 * padding. The peer names are not needed here, because they are part of the key derivation.
 */
const CONTEXT = Uint8Array.of(
  0x57,
  0x4e,
  0x50,
  1,
  ...new Uint8Array(AEAD_ASSOCIATED_DATA_BYTES - 4),
);

interface PairEpoch {
  readonly epoch: number;
  readonly sealer: AeadSealer;
  readonly opener: AeadOpener;
  readonly window: ReplayWindow;
  framesSealed: number;
}

export interface PairKeyringOptions {
  readonly localPeer: PeerName;
  readonly remotePeer: PeerName;
}

export class PairKeyring {
  readonly #options: PairKeyringOptions;
  readonly #ciphers: AeadCiphers;
  #previous: PairEpoch | null = null;
  #previousUntilMs = 0;
  #current: PairEpoch | null = null;
  #next: PairEpoch | null = null;
  /** Keys that were replaced as `next` before any frame confirmed them, oldest first. */
  #superseded: readonly PairEpoch[] = [];
  #sendEpoch: PairEpoch | null = null;
  #rekeyAtMs = 0;

  constructor(options: PairKeyringOptions, ciphers: AeadCiphers) {
    this.#options = options;
    this.#ciphers = ciphers;
  }

  get canSeal(): boolean {
    return this.#sendEpoch !== null && this.#sendEpoch.framesSealed < MAX_FRAMES;
  }

  /** Returns true if there is no send key or a rekey is due. */
  isRekeyDue(nowMs: number): boolean {
    const sealing = this.#sendEpoch;
    return (
      sealing === null || nowMs >= this.#rekeyAtMs || sealing.framesSealed >= REKEY_AFTER_FRAMES
    );
  }

  install({ cipher, key, epoch, isReady }: PairKey, nowMs: number): void {
    const { localPeer, remotePeer } = this.#options;
    const last = this.#next;
    if (last !== null) {
      // The key from the previous key exchange has not been confirmed yet. Rotate to that key if
      // this host has already sent frames with it, or if this host started the new exchange.
      // Otherwise set the key aside, because an attacker may have replayed its request.
      if (isReady || last === this.#sendEpoch) this.#advanceToEpoch(last, nowMs);
      else this.#superseded = [...this.#superseded, last];
      for (const old of this.#superseded.slice(0, -MAX_SUPERSEDED_KEYS)) this.#destroyEpoch(old);
    }
    // An existing key with the same epoch number is left over from before the peer restarted, so
    // discard it.
    for (const old of [this.#current, this.#previous, ...this.#superseded]) {
      if (old?.epoch === epoch) this.#destroyEpoch(old);
    }
    const label = `weave-net pair ${cipher} 1 `;
    const aead = getAeadFactory(this.#ciphers, cipher);
    const sealer = deriveKeyAndNonceSalt(key, NO_SALT, label, localPeer, remotePeer);
    const opener = deriveKeyAndNonceSalt(key, NO_SALT, label, remotePeer, localPeer);
    this.#next = {
      epoch,
      sealer: aead.makeSealer(sealer.key, sealer.nonceSalt, CONTEXT),
      opener: aead.makeOpener(opener.key, opener.nonceSalt, CONTEXT),
      window: new ReplayWindow(),
      framesSealed: 0,
    };
    for (const bytes of [sealer.key, sealer.nonceSalt, opener.key, opener.nonceSalt])
      wipeBytes(bytes);
    if (isReady) this.#sendEpoch = this.#next;
    this.#rekeyAtMs =
      nowMs + END_TO_END_REKEY_INTERVAL_MS + (localPeer < remotePeer ? 0 : REKEY_GRACE_MS);
  }

  /**
   * Encrypts a frame in place. Call this only if `canSeal` is true.
   * @param offset Start of the header. The plaintext frame begins SEALED_FRAME_HEADER_BYTES
   *   later.
   */
  seal(buffer: Uint8Array, offset: number, frameBytes: number): void {
    const sealing = this.#sendEpoch as PairEpoch;
    sealing.framesSealed += 1;
    sealing.sealer.seal(buffer, offset + SEALED_FRAME_COUNTER_OFFSET, frameBytes);
    writeSealedFrameHeader(buffer, offset, sealing.epoch);
  }

  /**
   * Authenticates and decrypts a frame in place. Returns `none`, `epochUnknown`, `replayed` or
   * `forged`. The key state is updated only on success.
   */
  open(buffer: Uint8Array, offset: number, bytes: number, nowMs: number): DropReason {
    const epoch = this.#findEpoch(buffer[offset + SEALED_FRAME_KEY_EPOCH_OFFSET] as number, nowMs);
    if (epoch === null) return DropReason.epochUnknown;
    const counter = readSealedFrameCounter(buffer, offset);
    if (counter === -1) return DropReason.forged;
    if (!epoch.window.isFresh(counter)) return DropReason.replayed;
    for (let at = SEALED_FRAME_COUNTER_OFFSET; at <= SEALED_FRAME_KEY_EPOCH_OFFSET; at++)
      buffer[offset + at] = 0;
    if (
      !epoch.opener.open(
        buffer,
        offset + SEALED_FRAME_COUNTER_OFFSET,
        bytes - SEALED_FRAME_COUNTER_OFFSET,
      )
    ) {
      return DropReason.forged;
    }
    epoch.window.markSeen(counter);
    if (epoch !== this.#current && epoch !== this.#previous) this.#confirmEpoch(epoch, nowMs);
    return DropReason.none;
  }

  /** Discards the previous key once it has expired. */
  handleTimeout(nowMs: number): void {
    if (this.#previous !== null && nowMs >= this.#previousUntilMs)
      this.#destroyEpoch(this.#previous);
  }

  /** Wipes all keys. */
  destroy(): void {
    for (const epoch of [this.#previous, this.#current, this.#next, ...this.#superseded]) {
      if (epoch !== null) this.#destroyEpoch(epoch);
    }
  }

  #findEpoch(field: number, nowMs: number): PairEpoch | null {
    if (field === this.#current?.epoch) return this.#current;
    if (field === this.#next?.epoch) return this.#next;
    const previous = this.#previous;
    if (field === previous?.epoch) return nowMs < this.#previousUntilMs ? previous : null;
    for (const old of this.#superseded) if (field === old.epoch) return old;
    return null;
  }

  /** Rotates to a key that the peer has started to use, and discards older unconfirmed keys. */
  #confirmEpoch(epoch: PairEpoch, nowMs: number): void {
    for (const old of this.#superseded) {
      if (old === epoch) break;
      this.#destroyEpoch(old);
    }
    this.#superseded = this.#superseded.filter((other) => other !== epoch);
    this.#advanceToEpoch(epoch, nowMs);
  }

  #advanceToEpoch(epoch: PairEpoch, nowMs: number): void {
    if (this.#previous !== null) this.#destroyEpoch(this.#previous);
    this.#previous = this.#current;
    this.#previousUntilMs = nowMs + PREVIOUS_KEY_MS;
    this.#current = epoch;
    if (epoch === this.#next) this.#next = null;
    // Never go back to an older key after starting to encrypt with `next`.
    if (this.#next === null || this.#sendEpoch !== this.#next) this.#sendEpoch = epoch;
  }

  #destroyEpoch(epoch: PairEpoch): void {
    epoch.sealer.destroy();
    epoch.opener.destroy();
    this.#superseded = this.#superseded.filter((other) => other !== epoch);
    if (epoch === this.#previous) this.#previous = null;
    if (epoch === this.#current) this.#current = null;
    if (epoch === this.#next) this.#next = null;
    if (epoch === this.#sendEpoch) this.#sendEpoch = this.#current;
  }
}
