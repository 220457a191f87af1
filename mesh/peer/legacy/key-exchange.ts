/**
 * Protocols 1 and 2, as the original speaks them:
 *
 *   protocol 2    flag u8 [‖ public key 32]            both at once
 *                 frame with the feature map           encrypted if the flag is 1
 *   protocol 1    gob stream that begins with the feature map, the public key in it as hex
 *
 * A single encrypted message is enough to guess the password offline. So with protocol 2 we send
 * none before the peer has proved its password by a message of its own, for which originals do not
 * wait; and protocol 1, which has no such proof, is not used together with a password. README.md
 * says what attackers learn.
 *
 * Source: docs/reference/wire-protocol.md 3.3 to 3.7.
 */
import { concatBytes, fromHex, toHex, wipe } from '../../../core/bytes.js';
import { deriveSessionKey, type KeyPair, keyPairFromPrivate } from '../../../core/crypto/nacl.js';
import { KEY_BYTES } from '../../../core/crypto/nacl-sizes.js';
import { ProtocolError } from '../../../core/errors.js';
import { GobEncoder, GobMessageDecoder } from '../../../core/gob/index.js';
import {
  decodeFeatures,
  decodeFeaturesMessage,
  encodeFeatures,
  type FeatureMap,
  featureMapSchema,
  type LocalIdentity,
  type ParsedFeatures,
  PUBLIC_KEY_FEATURE,
  parseFeatures,
  reduceToProtocol1,
} from '../features.js';
import {
  FrameCodec,
  GobCodec,
  type MessageCodec,
  type SessionSeals,
  takeGobMessage,
} from '../framing.js';
import type { InputBuffer } from '../input-buffer.js';
import {
  checkBothEncrypt,
  type Exchange,
  type ExchangeModules,
  FLAG_ENCRYPTED,
  FLAG_PLAIN,
  type HandshakeOptions,
  type HandshakeResult,
  MAX_FEATURES_BYTES,
  ownFeatures,
  parseFlag,
} from '../key-exchange.js';
import { MessageSeal } from './session-crypto.js';

/**
 * Limit for an encrypted message of a peer that has not proved its password. Secretbox does not
 * commit to one key: a forger who knows many candidate keys can make a message that opens with one
 * of as many as it has blocks of 16 bytes, and so test that many passwords with one connection.
 */
const MAX_PROOF_BYTES = 1024;
/** Protocol 1: the original sends one definition before the feature map. */
const MAX_DEFINITIONS = 8;
/**
 * Random bytes that stand for an encrypted message when we refuse a peer: they open with no key.
 */
const REFUSAL_BYTES = 48;

export interface OriginalOptions extends HandshakeOptions {
  readonly connectionId: bigint;
  readonly version: 1 | 2;
  /** As text; null: none. */
  readonly password: Uint8Array | null;
  /** Send nothing encrypted before the peer has proved its password. */
  readonly waitsForProof: boolean;
}

export class OriginalExchange implements Exchange {
  readonly #options: OriginalOptions;
  readonly #modules: ExchangeModules;
  readonly #encoder = new GobEncoder();
  readonly #decoder = new GobMessageDecoder();
  #keyPair: KeyPair | null = null;
  #sessionKey: Uint8Array | null = null;
  /** Protocol 2, once flags and keys have been exchanged. */
  #frames: FrameCodec | null = null;
  #featuresSent = false;
  /**
   * On trial, the peer. Once it has proved its password and said who it is, we introduce ourselves
   * as itself: every router drops a connection to itself quietly.
   */
  #mirrored: LocalIdentity | null = null;
  #definitions = 0;
  #isDone = false;

  constructor(options: OriginalOptions, modules: ExchangeModules) {
    this.#options = options;
    this.#modules = modules;
    if (options.password !== null) {
      this.#keyPair = keyPairFromPrivate(modules.random.bytes(KEY_BYTES));
    }
  }

  get awaitsProof(): boolean {
    return this.#frames !== null && !this.#featuresSent;
  }

  start(): void {
    if (this.#options.version === 1) this.#sendGobFeatures();
    else {
      const publicKey = this.#keyPair?.publicKey;
      this.#modules.write(
        publicKey === undefined
          ? Uint8Array.of(FLAG_PLAIN)
          : concatBytes(Uint8Array.of(FLAG_ENCRYPTED), publicKey),
      );
    }
  }

  handleInput(input: InputBuffer): HandshakeResult | null {
    if (this.#options.version === 1) return this.#readGobFeatures(input);
    this.#frames ??= this.#readFlag(input);
    return this.#frames === null ? null : this.#readFeatures(input, this.#frames);
  }

  dispose(): void {
    if (this.#keyPair !== null) wipe(this.#keyPair.privateKey);
    this.#keyPair = null;
    if (!this.#isDone && this.#sessionKey !== null) wipe(this.#sessionKey);
  }

  /** @returns null if more input is needed. */
  #readFlag(input: InputBuffer): FrameCodec | null {
    const [flag] = input.peek(1);
    if (flag === undefined) return null;
    checkBothEncrypt(this.#keyPair !== null, parseFlag(flag));
    if (this.#keyPair === null) {
      input.take(1);
      const frames = new FrameCodec(null, MAX_FEATURES_BYTES);
      this.#sendFeatures(frames);
      return frames;
    }
    if (input.length < 1 + KEY_BYTES) return null;
    const seals = this.#agreeOnKey(input.take(1 + KEY_BYTES).subarray(1));
    // The peer has no protocol 3, or somebody between us says so. Two routers that have it would
    // wait for each other here, so nobody can make them use protocol 2.
    const { waitsForProof } = this.#options;
    const frames = new FrameCodec(seals, waitsForProof ? MAX_PROOF_BYTES : MAX_FEATURES_BYTES);
    if (!waitsForProof) this.#sendFeatures(frames);
    return frames;
  }

  #features(): FeatureMap {
    const { connectionId, identity } = this.#options;
    return ownFeatures({ ...this.#options, identity: this.#mirrored ?? identity }, connectionId);
  }

  #sendFeatures(frames: FrameCodec): void {
    if (this.#options.isTrial === true && this.#mirrored === null) return;
    this.#featuresSent = true;
    this.#modules.write(frames.encode(encodeFeatures(this.#features())));
  }

  #readFeatures(input: InputBuffer, frames: FrameCodec): HandshakeResult | null {
    try {
      const message = frames.decode(input);
      if (message === null) return null;
      const features = decodeFeatures(message);
      const parsed = parseFeatures(features);
      if (this.#options.isTrial === true) this.#mirrored = parsed;
      if (!this.#featuresSent) this.#sendFeatures(frames);
      frames.allowLargeFrames();
      return this.#finish(features, parsed, frames);
    } catch (error) {
      // An original router names the reason only after a message that it cannot open. The answer is
      // the same for every fault: it must not tell whether the peer's message could be opened.
      const { random, write } = this.#modules;
      if (this.awaitsProof) write(frames.frame(random.bytes(REFUSAL_BYTES)));
      throw error;
    }
  }

  #sendGobFeatures(): void {
    if (this.#options.isTrial === true) return;
    const features = reduceToProtocol1(this.#features());
    if (this.#keyPair !== null) features.set(PUBLIC_KEY_FEATURE, toHex(this.#keyPair.publicKey));
    this.#modules.write(this.#encoder.encode(featureMapSchema, features).finish());
  }

  #readGobFeatures(input: InputBuffer): HandshakeResult | null {
    for (;;) {
      const message = takeGobMessage(input, MAX_FEATURES_BYTES);
      if (message === null) return null;
      const features = decodeFeaturesMessage(this.#decoder, message);
      if (features !== undefined) return this.#finishProtocol1(features);
      if (++this.#definitions > MAX_DEFINITIONS) {
        throw new ProtocolError('too-many-definitions', 'no feature map among gob definitions');
      }
    }
  }

  #finishProtocol1(features: FeatureMap): HandshakeResult {
    const publicKey = features.get(PUBLIC_KEY_FEATURE);
    checkBothEncrypt(this.#keyPair !== null, publicKey !== undefined);
    const seals = publicKey === undefined ? null : this.#agreeOnKey(fromHex(publicKey));
    const codec = new GobCodec(this.#encoder, this.#decoder, seals);
    const kept = reduceToProtocol1(features);
    return this.#finish(kept, parseFeatures(kept), codec);
  }

  /** @throws {DecodeError} `public-key-invalid`: wrong length, or a key that gives no secret */
  #agreeOnKey(theirPublicKey: Uint8Array): SessionSeals {
    const keyPair = this.#keyPair as KeyPair;
    const key = deriveSessionKey(keyPair, theirPublicKey, this.#options.password as Uint8Array);
    wipe(keyPair.privateKey);
    this.#sessionKey = key;
    const { outbound } = this.#options;
    return { sealer: new MessageSeal(key, outbound), opener: new MessageSeal(key, !outbound) };
  }

  #finish(features: FeatureMap, parsed: ParsedFeatures, codec: MessageCodec): HandshakeResult {
    const { connectionId, ...said } = parsed;
    this.#isDone = true;
    return {
      introduction: {
        ...said,
        features,
        version: this.#options.version,
        sessionKey: this.#sessionKey,
        hostKey: null,
        binding: null,
        connectionUid: this.#options.connectionId ^ connectionId,
      },
      codec,
    };
  }
}
