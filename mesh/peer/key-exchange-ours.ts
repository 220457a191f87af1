/**
 * Protocol 3: both ends prove that they know the door of the network, and then who they are.
 *
 *   caller                                    called router
 *   greeting 32               ──────><──────  greeting 32
 *   hello                     ──────>
 *                             <──────         introduction
 *   introduction              ──────>
 *
 * The last three are the messages of a Noise handshake (core/crypto/noise.ts), each with its length
 * u16be in front. Its psk comes from the door, and its prologue is all that was sent before: who
 * changes a version in between ends the handshake.
 *
 * Whoever recorded a handshake could try doors that come from people's passwords. Then the
 * greetings are shares of CPace, and the psk comes from what it gives. Otherwise they are random.
 *
 * A hello says what the caller wants. An introduction is: key for signatures 32 ‖ feature map. A
 * caller that doesn't know the door gets a zero length instead of one.
 *
 * Source: docs/protocol.md 4.4.
 */
import { ByteReader, ByteWriter, concatBytes, utf8 } from '../../core/bytes.js';
import { Cpace, cpaceGenerator, deriveKey } from '../../core/crypto/cpace.js';
import { SIGNING_KEY_BYTES } from '../../core/crypto/host-key.js';
import { isGuessable } from '../../core/crypto/network-password.js';
import { HELLO_BYTES, KeyPurpose, MEET, NoiseHandshake } from '../../core/crypto/noise.js';
import { DecodeError, ProtocolError } from '../../core/errors.js';
import { MAX_CONTROL_FRAME_BYTES } from '../../core/limits.js';
import type { Doorkeeper } from '../members/doorkeeper.js';
import { decodeFeatures, encodeFeatures, parseFeatures } from './features.js';
import { FrameCodec, wrongPassword } from './framing.js';
import type { InputBuffer } from './input-buffer.js';
import {
  type Exchange,
  type ExchangeModules,
  type HandshakeOptions,
  type HandshakeResult,
  ownFeatures,
} from './key-exchange.js';

const CHANNEL = utf8('weave-net 3');
const NOTHING = new Uint8Array(0);
const GREETING_BYTES = 32;
const LENGTH_BYTES = 2;
const WRONG_DOOR = new Uint8Array(LENGTH_BYTES);
const WISH = { session: 0, trial: 1 } as const;

/** Of each door that can be guessed. */
const generators = new WeakMap<Doorkeeper, Uint8Array>();

/**
 * Computes what all handshakes of a network need. To be called before the first peer connects, who
 * could otherwise measure how long it takes.
 * @returns null if nobody can guess the door
 */
export function prepareHandshakes(doorkeeper: Doorkeeper): Uint8Array | null {
  if (!isGuessable(doorkeeper.door)) return null;
  let generator = generators.get(doorkeeper);
  if (generator === undefined) {
    generator = cpaceGenerator(doorkeeper.door, CHANNEL);
    generators.set(doorkeeper, generator);
  }
  return generator;
}

type OurOptions = HandshakeOptions & {
  readonly doorkeeper: Doorkeeper;
  readonly connectionId: bigint;
};

export class OurExchange implements Exchange {
  readonly awaitsProof = false;
  readonly #options: OurOptions;
  readonly #modules: ExchangeModules;
  readonly #headers: { readonly own: Uint8Array; readonly theirs: Uint8Array };
  readonly #greeting: Uint8Array;
  /** null: nobody can guess the door. */
  readonly #cpace: Cpace | null;
  /** null until their greeting is here. */
  #noise: NoiseHandshake | null = null;
  #awaitsHello: boolean;

  /** @param headers what each end has offered */
  constructor(
    options: OurOptions,
    headers: { readonly own: Uint8Array; readonly theirs: Uint8Array },
    modules: ExchangeModules,
  ) {
    const { doorkeeper, outbound: initiator } = options;
    this.#options = options;
    this.#headers = headers;
    this.#modules = modules;
    this.#awaitsHello = !initiator;
    const generator = prepareHandshakes(doorkeeper);
    const scalar = modules.random.bytes(GREETING_BYTES);
    this.#cpace = generator && new Cpace({ generator, initiator, scalar, data: NOTHING });
    this.#greeting = this.#cpace?.share ?? scalar;
  }

  start(): void {
    this.#modules.write(this.#greeting);
  }

  handleInput(input: InputBuffer): HandshakeResult | null {
    if (this.#noise === null) {
      if (input.length < GREETING_BYTES) return null;
      this.#noise = this.#begin(input.take(GREETING_BYTES));
    }
    if (this.#awaitsHello) {
      const hello = this.#takeMessage(input, HELLO_BYTES + 1);
      if (hello === null) return null;
      this.#awaitsHello = false;
      this.#answer(this.#noise, hello);
    }
    const introduction = this.#takeMessage(input);
    return introduction && this.#finish(this.#noise, introduction);
  }

  dispose(): void {
    this.#cpace?.dispose();
    this.#noise?.dispose();
  }

  #begin(greeting: Uint8Array): NoiseHandshake {
    const { outbound, doorkeeper, isTrial = false } = this.#options;
    const { own, theirs } = this.#headers;
    const sent = [own, this.#greeting, theirs, greeting];
    const secret = this.#cpace?.finish(greeting, NOTHING) ?? doorkeeper.door;
    const noise = new NoiseHandshake(MEET, {
      initiator: outbound,
      // The caller's bytes first.
      prologue: concatBytes(...(outbound ? sent : [...sent.slice(2), ...sent.slice(0, 2)])),
      own: doorkeeper.hostKey.agreement,
      psks: [deriveKey(secret, KeyPurpose.door)],
      random: this.#modules.random,
    });
    if (outbound) this.#write(noise, Uint8Array.of(isTrial ? WISH.trial : WISH.session));
    return noise;
  }

  /** @throws {ProtocolError} `wrong-password`, `trial` */
  #answer(noise: NoiseHandshake, hello: Uint8Array): void {
    const wish = openHello(noise, hello);
    if (wish === null) {
      this.#modules.write(WRONG_DOOR);
      throw wrongPassword();
    }
    this.#write(noise, this.#describeUs());
    if (wish === WISH.trial) {
      const text = 'test call: the caller only checked whether it would be accepted';
      throw new ProtocolError('trial', text);
    }
  }

  #finish(noise: NoiseHandshake, introduction: Uint8Array): HandshakeResult {
    if (introduction.length === 0) throw wrongPassword();
    const reader = new ByteReader(noise.read(introduction));
    const hostKey = concatBytes(reader.bytes(SIGNING_KEY_BYTES), noise.theirKey);
    const features = decodeFeatures(reader.rest());
    const { connectionId, ...parsed } = parseFeatures(features);
    if (!noise.isOver) this.#write(noise, this.#describeUs());
    return {
      introduction: {
        ...parsed,
        features,
        version: 3,
        sessionKey: noise.export(KeyPurpose.data),
        hostKey,
        binding: noise.hash,
        connectionUid: this.#options.connectionId ^ connectionId,
      },
      codec: new FrameCodec(noise.split(), MAX_CONTROL_FRAME_BYTES, true),
    };
  }

  #describeUs(): Uint8Array {
    const features = encodeFeatures(ownFeatures(this.#options, this.#options.connectionId));
    const { publicKey } = this.#options.doorkeeper.hostKey;
    return concatBytes(publicKey.subarray(0, SIGNING_KEY_BYTES), features);
  }

  #write(noise: NoiseHandshake, payload: Uint8Array): void {
    const message = noise.write(payload);
    this.#modules.write(new ByteWriter().u16be(message.length).bytes(message).finish());
  }

  /**
   * @param expectedBytes null: any number
   * @returns null if more input is needed. @throws {ProtocolError} `wrong-password`
   */
  #takeMessage(input: InputBuffer, expectedBytes: number | null = null): Uint8Array | null {
    const [high, low] = input.peek(LENGTH_BYTES);
    if (high === undefined || low === undefined) return null;
    const length = high * 256 + low;
    // Strangers don't make us wait for more.
    if (expectedBytes !== null && length !== expectedBytes) throw wrongPassword();
    if (input.length < LENGTH_BYTES + length) return null;
    return input.take(LENGTH_BYTES + length).slice(LENGTH_BYTES);
  }
}

/** @returns what the caller wants; null: it doesn't know the door. */
function openHello(noise: NoiseHandshake, hello: Uint8Array): number | null {
  try {
    return noise.read(hello)[0] ?? null;
  } catch (error) {
    if (error instanceof DecodeError) return null;
    throw error;
  }
}
