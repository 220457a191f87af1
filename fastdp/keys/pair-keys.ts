/**
 * The keys that this host shares with another one behind relays: a state machine for both
 * directions. Each key comes from an exchange of its own (mesh/pair/pair-key-exchange.ts).
 *
 *   previous · current · next
 *      ▲──────────┴──◀──┘ a frame opened under next
 *      └─ gone after a minute
 *
 * The host that asked for a key seals with it at once, as the other end has it. The other end does
 * so after the first frame that it has opened with it. So an unused key replaces none.
 *
 *   key ‖ salt = HKDF(pair's key, info = "weave-net pair CIPHER 1 " ‖ sender (6) ‖ receiver (6), 32 + 4)
 */
import { wipe } from '../../core/bytes.js';
import type { AeadCiphers, AeadOpener, AeadSealer } from '../../core/crypto/datagram-ciphers.js';
import type { PeerName } from '../../core/peer-name.js';
import type { PairKey } from '../../mesh/overlay.js';
import { DropReason } from '../drop-reason.js';
import {
  CIPHER_OFFSET,
  SEALED_EPOCH_OFFSET,
  sealedCounter,
  writeSealedHeader,
} from '../packet/sealed-frame.js';
import { expandKey, factoryOf, GCM_CONTEXT_BYTES } from './epoch-keys.js';
import { ReplayWindow } from './replay-window.js';

/** While frames flow, the host with the lower name asks for a new key this often. */
export const PAIR_KEY_MS = 3 * 60_000;
/** The other one leaves it so much time. */
const SECOND_MS = 10_000;
const PREVIOUS_KEY_MS = 60_000;
/** Sealed with one key: then a new one is wanted, and after twice as many none is sealed. */
const WANTED_FRAMES = 2 ** 30;
const MAX_FRAMES = 2 ** 31;
const NO_SALT = new Uint8Array(0);
/** "WNP" and the version of the layout; the key tells the rest. */
const CONTEXT = Uint8Array.of(0x57, 0x4e, 0x50, 1, ...new Uint8Array(GCM_CONTEXT_BYTES - 4));

interface PairEpoch {
  readonly epoch: number;
  readonly sealer: AeadSealer;
  readonly opener: AeadOpener;
  readonly window: ReplayWindow;
  framesSealed: number;
}

export interface PairKeysOptions {
  readonly localPeer: PeerName;
  readonly remotePeer: PeerName;
}

export class PairKeys {
  readonly #options: PairKeysOptions;
  readonly #ciphers: AeadCiphers;
  #previous: PairEpoch | null = null;
  #previousUntilMs = 0;
  #current: PairEpoch | null = null;
  #next: PairEpoch | null = null;
  #sealing: PairEpoch | null = null;
  #renewAtMs = 0;

  constructor(options: PairKeysOptions, ciphers: AeadCiphers) {
    this.#options = options;
    this.#ciphers = ciphers;
  }

  get canSeal(): boolean {
    return this.#sealing !== null && this.#sealing.framesSealed < MAX_FRAMES;
  }

  /** A new exchange is due, or there has been none. */
  isDue(nowMs: number): boolean {
    const sealing = this.#sealing;
    return sealing === null || nowMs >= this.#renewAtMs || sealing.framesSealed >= WANTED_FRAMES;
  }

  install({ cipher, key, epoch, isReady }: PairKey, nowMs: number): void {
    const { localPeer, remotePeer } = this.#options;
    const last = this.#next;
    if (last !== null) {
      // A key that neither end seals with may come from a replayed ask.
      if (isReady || last === this.#sealing) this.#advance(last, nowMs);
      else this.#drop(last);
    }
    // One of that name is from before a restart of the other end.
    for (const old of [this.#current, this.#previous]) if (old?.epoch === epoch) this.#drop(old);
    const label = `weave-net pair ${cipher} 1 `;
    const aead = factoryOf(this.#ciphers, cipher);
    const sealer = expandKey(key, NO_SALT, label, localPeer, remotePeer);
    const opener = expandKey(key, NO_SALT, label, remotePeer, localPeer);
    this.#next = {
      epoch,
      sealer: aead.makeSealer(sealer.key, sealer.salt, CONTEXT),
      opener: aead.makeOpener(opener.key, opener.salt, CONTEXT),
      window: new ReplayWindow(),
      framesSealed: 0,
    };
    for (const bytes of [sealer.key, sealer.salt, opener.key, opener.salt]) wipe(bytes);
    if (isReady) this.#sealing = this.#next;
    this.#renewAtMs = nowMs + PAIR_KEY_MS + (localPeer < remotePeer ? 0 : SECOND_MS);
  }

  /**
   * Seals a frame in place. Only if `canSeal`.
   * @param offset of the header; the frame lies SEALED_HEADER_BYTES behind it.
   */
  seal(buffer: Uint8Array, offset: number, frameBytes: number): void {
    const sealing = this.#sealing as PairEpoch;
    sealing.framesSealed += 1;
    sealing.sealer.seal(buffer, offset + CIPHER_OFFSET, frameBytes);
    writeSealedHeader(buffer, offset, sealing.epoch);
  }

  /**
   * Opens a sealed frame in place.
   * @returns `none`, `epochUnknown`, `replayed` or `forged`; nothing changes unless `none`.
   */
  open(buffer: Uint8Array, offset: number, bytes: number, nowMs: number): DropReason {
    const epoch = this.#find(buffer[offset + SEALED_EPOCH_OFFSET] as number, nowMs);
    if (epoch === null) return DropReason.epochUnknown;
    const counter = sealedCounter(buffer, offset);
    if (counter === -1) return DropReason.forged;
    if (!epoch.window.isFresh(counter)) return DropReason.replayed;
    for (let at = CIPHER_OFFSET; at <= SEALED_EPOCH_OFFSET; at++) buffer[offset + at] = 0;
    if (!epoch.opener.open(buffer, offset + CIPHER_OFFSET, bytes - CIPHER_OFFSET)) {
      return DropReason.forged;
    }
    epoch.window.note(counter);
    if (epoch === this.#next) this.#advance(epoch, nowMs);
    return DropReason.none;
  }

  /** Forgets a key that is no longer needed. */
  handleTimeout(nowMs: number): void {
    if (this.#previous !== null && nowMs >= this.#previousUntilMs) this.#drop(this.#previous);
  }

  /** Wipes all keys. */
  destroy(): void {
    for (const epoch of [this.#previous, this.#current, this.#next]) {
      if (epoch !== null) this.#drop(epoch);
    }
  }

  #find(field: number, nowMs: number): PairEpoch | null {
    if (field === this.#current?.epoch) return this.#current;
    if (field === this.#next?.epoch) return this.#next;
    const previous = this.#previous;
    return field === previous?.epoch && nowMs < this.#previousUntilMs ? previous : null;
  }

  #advance(next: PairEpoch, nowMs: number): void {
    if (this.#previous !== null) this.#drop(this.#previous);
    this.#previous = this.#current;
    this.#previousUntilMs = nowMs + PREVIOUS_KEY_MS;
    this.#current = next;
    this.#next = null;
    this.#sealing = next;
  }

  #drop(epoch: PairEpoch): void {
    epoch.sealer.destroy();
    epoch.opener.destroy();
    if (epoch === this.#previous) this.#previous = null;
    if (epoch === this.#current) this.#current = null;
    if (epoch === this.#next) this.#next = null;
    if (epoch === this.#sealing) this.#sealing = this.#current;
  }
}
