/**
 * Encrypts control messages for legacy peers with NaCl secretbox. Each direction has its own nonce
 * sequence.
 *
 *   nonce byte 0      bit 7: the sender opened the connection; bit 6: TCP
 *   bytes 1 … 15      0
 *   bytes 16 … 23     u64be sequence of the message in its direction
 *
 * Source: spec/weave-net-2/wire-protocol.md 3.7.
 */
import { secretboxOpen, secretboxSeal } from '../../../lib/core/crypto/nacl.ts';
import { NONCE_BYTES } from '../../../lib/core/crypto/sizes.ts';

const OUTBOUND_BIT = 0x80;
const TCP_BIT = 0x40;
const SEQUENCE_OFFSET = 16;

/** Seals or opens the messages of one direction. */
export class LegacyMessageCipher {
  readonly #key: Uint8Array;
  /** The nonce buffer, which is reused for every message. */
  readonly #nonce = new Uint8Array(NONCE_BYTES);
  readonly #nonceView = new DataView(this.#nonce.buffer);
  /** The sequence number of the next message. No session lasts long enough to reach 2^53. */
  #sequence = 0;

  constructor(key: Uint8Array, senderIsOutbound: boolean) {
    this.#key = key;
    this.#nonce[0] = (senderIsOutbound ? OUTBOUND_BIT : 0) | TCP_BIT;
  }

  /** Encrypts a message, adding a 16-byte authentication tag. */
  seal(message: Uint8Array): Uint8Array {
    const sealed = secretboxSeal(message, this.#currentNonce(), this.#key);
    this.#sequence++;
    return sealed;
  }

  /**
   * Decrypts a message. Returns null, without advancing the sequence number, if authentication
   * fails.
   */
  open(sealed: Uint8Array): Uint8Array | null {
    const message = secretboxOpen(sealed, this.#currentNonce(), this.#key);
    if (message !== null) this.#sequence++;
    return message;
  }

  #currentNonce(): Uint8Array {
    this.#nonceView.setUint32(SEQUENCE_OFFSET, Math.floor(this.#sequence / 2 ** 32));
    this.#nonceView.setUint32(SEQUENCE_OFFSET + 4, this.#sequence >>> 0);
    return this.#nonce;
  }
}
