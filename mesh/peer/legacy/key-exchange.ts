/**
 * The key exchange for protocol 2, as implemented by Weave Net 2:
 *
 *   flag u8 [‖ public key 32]            sent by both ends at the same time
 *   frame with the feature map           encrypted if the flag is 1
 *
 * A single encrypted message lets an active attacker guess the password offline. This router
 * therefore sends nothing encrypted until it has decrypted a message from the peer, which proves
 * that the peer knows the password. This does not deadlock, because Weave Net 2 sends its first
 * encrypted message without waiting. See ../README.md for the threat model.
 *
 * Source: spec/weave-net-2/wire-protocol.md 3.3 to 3.7.
 */
import { concatBytes, wipeBytes } from '../../../lib/core/bytes.ts';
import {
  deriveSessionKey,
  type KeyPair,
  keyPairFromPrivateKey,
} from '../../../lib/core/crypto/nacl.ts';
import { NACL_KEY_BYTES } from '../../../lib/core/crypto/sizes.ts';
import type { PeerIdentity } from '../../topology/peer-entry.ts';
import { FrameCodec, type SessionCiphers } from '../frame-codec.ts';
import {
  decodeFeatures,
  encodeFeatures,
  type HandshakeFeatureMap,
  type ParsedHandshakeFeatures,
  parseFeatures,
} from '../handshake-features.ts';
import type { InputBuffer } from '../input-buffer.ts';
import {
  assertEncryptionMatches,
  buildLocalFeatureMap,
  ENCRYPTION_FLAG_OFF,
  ENCRYPTION_FLAG_ON,
  type HandshakeOptions,
  type HandshakeResult,
  type KeyExchange,
  type KeyExchangeDeps,
  MAX_FEATURE_MAP_BYTES,
  parseEncryptionFlag,
} from '../key-exchange-common.ts';
import { LegacyMessageCipher } from './message-cipher.ts';

/**
 * Maximum size of the first encrypted message from a peer that is not authenticated yet. The limit
 * restricts password guessing. NaCl secretbox is not key-committing, so an attacker can craft a
 * single message that tests one password for every 16 bytes of its length.
 */
const MAX_PROOF_BYTES = 1024;
/**
 * Size of the random, undecryptable message that is sent instead of the feature map when a peer is
 * refused.
 */
const REFUSAL_BYTES = 48;

export interface LegacyKeyExchangeOptions extends HandshakeOptions {
  readonly connectionId: bigint;
  /** The password's text as bytes, or null if there is no password. */
  readonly password: Uint8Array | null;
  /** Whether to send nothing encrypted until the peer proves that it knows the password. */
  readonly waitsForProof: boolean;
}

export class LegacyKeyExchange implements KeyExchange {
  readonly #options: LegacyKeyExchangeOptions;
  readonly #deps: KeyExchangeDeps;
  #keyPair: KeyPair | null = null;
  #sessionKey: Uint8Array | null = null;
  /** The codec, or null until flags and keys have been exchanged. */
  #codec: FrameCodec | null = null;
  #hasSentFeatures = false;
  /**
   * The identity that the peer sent, which is only stored when probing a router. The probe sends
   * that identity back as its own. The router then believes that it has connected to itself, and
   * closes the connection without reporting an error.
   */
  #probedPeerIdentity: PeerIdentity | null = null;
  #isDone = false;

  constructor(options: LegacyKeyExchangeOptions, deps: KeyExchangeDeps) {
    this.#options = options;
    this.#deps = deps;
    if (options.password !== null) {
      this.#keyPair = keyPairFromPrivateKey(deps.random.bytes(NACL_KEY_BYTES));
    }
  }

  get awaitsProof(): boolean {
    return this.#codec !== null && !this.#hasSentFeatures;
  }

  start(): void {
    const publicKey = this.#keyPair?.publicKey;
    this.#deps.write(
      publicKey === undefined
        ? Uint8Array.of(ENCRYPTION_FLAG_OFF)
        : concatBytes(Uint8Array.of(ENCRYPTION_FLAG_ON), publicKey),
    );
  }

  handleInput(input: InputBuffer): HandshakeResult | null {
    this.#codec ??= this.#readFlag(input);
    return this.#codec === null ? null : this.#readFeatures(input, this.#codec);
  }

  dispose(): void {
    if (this.#keyPair !== null) wipeBytes(this.#keyPair.privateKey);
    this.#keyPair = null;
    if (!this.#isDone && this.#sessionKey !== null) wipeBytes(this.#sessionKey);
  }

  /** Reads the peer's encryption flag and public key. Returns null if more input is needed. */
  #readFlag(input: InputBuffer): FrameCodec | null {
    const [flag] = input.peek(1);
    if (flag === undefined) return null;
    assertEncryptionMatches(this.#keyPair !== null, parseEncryptionFlag(flag));
    if (this.#keyPair === null) {
      input.take(1);
      const frames = new FrameCodec(null, MAX_FEATURE_MAP_BYTES);
      this.#sendFeatures(frames);
      return frames;
    }
    if (input.length < 1 + NACL_KEY_BYTES) return null;
    const seals = this.#agreeOnKey(input.take(1 + NACL_KEY_BYTES).subarray(1));
    // If this router supports protocol 3, it waits for the peer to send its features first. That
    // prevents downgrade attacks. If an attacker makes two such routers negotiate protocol 2, both
    // wait here and the handshake times out.
    const { waitsForProof } = this.#options;
    const frames = new FrameCodec(seals, waitsForProof ? MAX_PROOF_BYTES : MAX_FEATURE_MAP_BYTES);
    if (!waitsForProof) this.#sendFeatures(frames);
    return frames;
  }

  #features(): HandshakeFeatureMap {
    const identity = this.#probedPeerIdentity ?? this.#options.identity;
    return buildLocalFeatureMap({ ...this.#options, identity });
  }

  #sendFeatures(frames: FrameCodec): void {
    if (this.#options.isProbe === true && this.#probedPeerIdentity === null) return;
    this.#hasSentFeatures = true;
    this.#deps.write(frames.encode(encodeFeatures(this.#features())));
  }

  #readFeatures(input: InputBuffer, frames: FrameCodec): HandshakeResult | null {
    try {
      const message = frames.decode(input);
      if (message === null) return null;
      const features = decodeFeatures(message);
      const parsed = parseFeatures(features);
      if (this.#options.isProbe === true) this.#probedPeerIdentity = parsed;
      if (!this.#hasSentFeatures) this.#sendFeatures(frames);
      frames.allowLargeFrames();
      return this.#finish(features, parsed, frames);
    } catch (error) {
      // Reply with random bytes, because Weave Net 2 only reports a wrong password after it
      // receives a message that it cannot decrypt. The reply is the same for every error, so it
      // does not reveal whether the peer's message could be decrypted.
      const { random, write } = this.#deps;
      if (this.awaitsProof) write(frames.addLengthPrefix(random.bytes(REFUSAL_BYTES)));
      throw error;
    }
  }

  /**
   * Derives the session key and the cipher state for both directions.
   * @throws {DecodeError} With code `public-key-invalid` if the peer's public key has the wrong
   *   length or is a low-order point.
   */
  #agreeOnKey(theirPublicKey: Uint8Array): SessionCiphers {
    const keyPair = this.#keyPair as KeyPair;
    const key = deriveSessionKey(keyPair, theirPublicKey, this.#options.password as Uint8Array);
    wipeBytes(keyPair.privateKey);
    this.#sessionKey = key;
    const { outbound } = this.#options;
    return {
      sealer: new LegacyMessageCipher(key, outbound),
      opener: new LegacyMessageCipher(key, !outbound),
    };
  }

  #finish(
    features: HandshakeFeatureMap,
    parsed: ParsedHandshakeFeatures,
    codec: FrameCodec,
  ): HandshakeResult {
    const { connectionId, ...peerInfo } = parsed;
    this.#isDone = true;
    return {
      introduction: {
        ...peerInfo,
        features,
        version: 2,
        sessionKey: this.#sessionKey,
        hostKey: null,
        handshakeHash: null,
        connectionUid: this.#options.connectionId ^ connectionId,
      },
      codec,
    };
  }
}
