/**
 * The protocol 3 key exchange. Both ends prove knowledge of the network's pre-shared key (PSK) and
 * authenticate with their host keys.
 *
 *   initiator                                 responder
 *   greeting 32               ──────><──────  greeting 32
 *   hello                     ──────>
 *                             <──────         introduction
 *   introduction              ──────>
 *
 * The last three messages form a Noise handshake (lib/core/crypto/noise.ts), each with a u16be
 * length prefix. The Noise PSK is derived from the network's PSK. The prologue covers everything
 * sent earlier, so tampering with the version headers makes the handshake fail.
 *
 * A PSK derived from a user-chosen password would be open to offline guessing. For such a PSK, the
 * two ends first run CPace, a password-authenticated key exchange. The greetings are then the CPace
 * public shares, and the Noise PSK is derived from the CPace result. If the PSK is random, the
 * greetings are just random bytes.
 *
 * The hello says whether the initiator wants a session or is only probing. An introduction is:
 * signing key 32 ‖ feature map. If the initiator has the wrong PSK, the responder sends an empty
 * message instead of its introduction.
 *
 * Source: spec/protocol.md 4.4.
 */
import { ByteReader, ByteWriter, concatBytes, encodeUtf8 } from '../../lib/core/bytes.ts';
import { Cpace, deriveCpaceGenerator, deriveKey } from '../../lib/core/crypto/cpace.ts';
import { SIGNING_KEY_BYTES } from '../../lib/core/crypto/host-key.ts';
import { isGuessablePsk } from '../../lib/core/crypto/network-password.ts';
import {
  KeyDerivationLabel,
  NOISE_XX_FIRST_MESSAGE_BYTES,
  NOISE_XX_PATTERN,
  NoiseHandshake,
} from '../../lib/core/crypto/noise.ts';
import { DecodeError, ProtocolError } from '../../lib/core/errors.ts';
import { MAX_CONTROL_FRAME_BYTES } from '../../lib/core/limits.ts';
import type { HandshakeCredentials } from '../members/handshake-credentials.ts';
import { createWrongPasswordError, FrameCodec } from './frame-codec.ts';
import { decodeFeatures, encodeFeatures, parseFeatures } from './handshake-features.ts';
import type { InputBuffer } from './input-buffer.ts';
import {
  buildLocalFeatureMap,
  type HandshakeOptions,
  type HandshakeResult,
  type KeyExchange,
  type KeyExchangeDeps,
} from './key-exchange-common.ts';

const CHANNEL = encodeUtf8('weave-net 3');
const NOTHING = new Uint8Array(0);
const GREETING_BYTES = 32;
const LENGTH_BYTES = 2;
const WRONG_PSK_REPLY = new Uint8Array(LENGTH_BYTES);
const REQUEST_TYPE = { session: 0, probe: 1 } as const;

/**
 * Caches the CPace generator for each set of credentials. CPace is the password-authenticated key
 * exchange that is used when the user chose the network password.
 */
const generators = new WeakMap<HandshakeCredentials, Uint8Array>();

/**
 * Computes and caches the generator for the CPace password-authenticated key exchange. Call this
 * before the first peer connects, so that peers cannot measure how long the password-dependent
 * computation takes. Returns null if the pre-shared key is random, because CPace is then not used.
 */
export function precomputeCpaceGenerator(credentials: HandshakeCredentials): Uint8Array | null {
  if (!isGuessablePsk(credentials.psk)) return null;
  return generators.getOrInsertComputed(credentials, () =>
    deriveCpaceGenerator(credentials.psk, CHANNEL),
  );
}

type V3ExchangeOptions = HandshakeOptions & {
  readonly credentials: HandshakeCredentials;
  readonly connectionId: bigint;
};

export class V3KeyExchange implements KeyExchange {
  readonly awaitsProof = false;
  readonly #options: V3ExchangeOptions;
  readonly #deps: KeyExchangeDeps;
  readonly #headers: { readonly own: Uint8Array; readonly theirs: Uint8Array };
  readonly #greeting: Uint8Array;
  /**
   * The state of the CPace password-authenticated key exchange. It is null if the pre-shared key is
   * random, and so cannot be guessed.
   */
  readonly #cpace: Cpace | null;
  /** The Noise handshake, or null until the peer's greeting has arrived. */
  #noise: NoiseHandshake | null = null;
  #awaitsHello: boolean;

  /**
   * Creates the exchange.
   * @param headers The protocol headers that each end sent, which become part of the Noise
   *   prologue.
   */
  constructor(
    options: V3ExchangeOptions,
    headers: { readonly own: Uint8Array; readonly theirs: Uint8Array },
    deps: KeyExchangeDeps,
  ) {
    const { credentials, outbound: isInitiator } = options;
    this.#options = options;
    this.#headers = headers;
    this.#deps = deps;
    this.#awaitsHello = !isInitiator;
    const generator = precomputeCpaceGenerator(credentials);
    const secretScalar = deps.random.bytes(GREETING_BYTES);
    this.#cpace =
      generator && new Cpace({ generator, isInitiator, secretScalar, associatedData: NOTHING });
    this.#greeting = this.#cpace?.publicShare ?? secretScalar;
  }

  start(): void {
    this.#deps.write(this.#greeting);
  }

  handleInput(input: InputBuffer): HandshakeResult | null {
    if (this.#noise === null) {
      if (input.length < GREETING_BYTES) return null;
      this.#noise = this.#createNoiseHandshake(input.take(GREETING_BYTES));
    }
    if (this.#awaitsHello) {
      const hello = this.#takeMessage(input, NOISE_XX_FIRST_MESSAGE_BYTES + 1);
      if (hello === null) return null;
      this.#awaitsHello = false;
      this.#respond(this.#noise, hello);
    }
    const introduction = this.#takeMessage(input);
    return introduction && this.#finish(this.#noise, introduction);
  }

  dispose(): void {
    this.#cpace?.dispose();
    this.#noise?.dispose();
  }

  #createNoiseHandshake(greeting: Uint8Array): NoiseHandshake {
    const { outbound, credentials, isProbe = false } = this.#options;
    const { own, theirs } = this.#headers;
    const sent = [own, this.#greeting, theirs, greeting];
    const secret = this.#cpace?.finish(greeting, NOTHING) ?? credentials.psk;
    const noise = new NoiseHandshake(NOISE_XX_PATTERN, {
      isInitiator: outbound,
      // Both ends must build the same prologue, so the initiator's header and greeting always come
      // first.
      prologue: concatBytes(...(outbound ? sent : [...sent.slice(2), ...sent.slice(0, 2)])),
      localStatic: credentials.hostKey.agreementKeyPair,
      psks: [deriveKey(secret, KeyDerivationLabel.session)],
      random: this.#deps.random,
    });
    if (outbound)
      this.#write(noise, Uint8Array.of(isProbe ? REQUEST_TYPE.probe : REQUEST_TYPE.session));
    return noise;
  }

  /**
   * Replies to the initiator's hello.
   * @throws {ProtocolError} With code `wrong-password`, or `handshake-probe` if the connection was
   *   only a probe.
   */
  #respond(noise: NoiseHandshake, hello: Uint8Array): void {
    const requestType = openHello(noise, hello);
    if (requestType === null) {
      this.#deps.write(WRONG_PSK_REPLY);
      throw createWrongPasswordError();
    }
    this.#write(noise, this.#encodeIntroduction());
    if (requestType === REQUEST_TYPE.probe) {
      const text = 'closing a probe connection: the client was only testing whether it can connect';
      throw new ProtocolError('handshake-probe', text);
    }
  }

  #finish(noise: NoiseHandshake, introduction: Uint8Array): HandshakeResult {
    if (introduction.length === 0) throw createWrongPasswordError();
    const reader = new ByteReader(noise.read(introduction));
    const hostKey = concatBytes(reader.bytes(SIGNING_KEY_BYTES), noise.remoteStaticKey);
    const features = decodeFeatures(reader.rest());
    const { connectionId, ...parsed } = parseFeatures(features);
    if (!noise.isComplete) this.#write(noise, this.#encodeIntroduction());
    return {
      introduction: {
        ...parsed,
        features,
        version: 3,
        sessionKey: noise.export(KeyDerivationLabel.data),
        hostKey,
        handshakeHash: noise.hash,
        connectionUid: this.#options.connectionId ^ connectionId,
      },
      codec: new FrameCodec(noise.split(), MAX_CONTROL_FRAME_BYTES, true),
    };
  }

  #encodeIntroduction(): Uint8Array {
    const features = encodeFeatures(buildLocalFeatureMap(this.#options));
    const { publicKey } = this.#options.credentials.hostKey;
    return concatBytes(publicKey.subarray(0, SIGNING_KEY_BYTES), features);
  }

  #write(noise: NoiseHandshake, payload: Uint8Array): void {
    const message = noise.write(payload);
    this.#deps.write(new ByteWriter().u16be(message.length).bytes(message).finish());
  }

  /**
   * Consumes one length-prefixed message, or returns null if more input is needed.
   * @param expectedBytes The required message length, or null to accept any length.
   * @throws {ProtocolError} With code `wrong-password` if the length is wrong.
   */
  #takeMessage(input: InputBuffer, expectedBytes: number | null = null): Uint8Array | null {
    const [high, low] = input.peek(LENGTH_BYTES);
    if (high === undefined || low === undefined) return null;
    const length = high * 256 + low;
    // Reject a wrong length immediately, instead of buffering data from an unauthenticated client.
    if (expectedBytes !== null && length !== expectedBytes) throw createWrongPasswordError();
    if (input.length < LENGTH_BYTES + length) return null;
    return input.take(LENGTH_BYTES + length).slice(LENGTH_BYTES);
  }
}

/** Decrypts the hello and returns the request type, or null if the initiator has the wrong PSK. */
function openHello(noise: NoiseHandshake, hello: Uint8Array): number | null {
  try {
    return noise.read(hello)[0] ?? null;
  } catch (error) {
    if (error instanceof DecodeError) return null;
    throw error;
  }
}
