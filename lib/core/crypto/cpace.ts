/**
 * Implements CPace, a password-authenticated key exchange (PAKE), with the suite
 * CPACE-X25519-SHA512 in initiator-responder mode. Both sides derive the same key if they have the
 * same password. An attacker can test only one password guess per exchange.
 *
 * Each side picks a random scalar, sends its share to the other side, and computes the intermediate
 * session key (ISK):
 *
 *   generator = Elligator2(SHA-512(password, channel))
 *   share     = X25519(scalar, generator)
 *   K         = X25519(scalar, remote share)
 *   ISK       = SHA-512(K, both shares, both sides' associated data)
 *
 * Source: draft-irtf-cfrg-cpace, "CPace protocol instructions", "Key confirmation", appendix A; RFC
 * 9380 6.7.1 (Elligator 2).
 */
import { hkdfSync } from 'node:crypto';
import { concatBytes, encodeUtf8, equalBytes, wipeBytes } from '../bytes.ts';
import { DecodeError } from '../errors.ts';
import { sha512 } from './digest.ts';
import { scalarMult } from './nacl.ts';
import { NACL_KEY_BYTES } from './sizes.ts';

const CPACE_SHARE_BYTES = 32;

const DSI = encodeUtf8('CPace255');
const DSI_ISK = encodeUtf8('CPace255_ISK');
const SHA512_BLOCK_BYTES = 128;
const EMPTY = new Uint8Array(0);

export interface CpaceOptions {
  /** The secret generator returned by `deriveCpaceGenerator`. */
  readonly generator: Uint8Array;
  readonly isInitiator: boolean;
  /**
   * This side's secret scalar, which must be 32 fresh random bytes. The array is not copied, and it
   * is overwritten with zeros when the exchange ends.
   */
  readonly secretScalar: Uint8Array;
  /**
   * Public data from this side that is mixed into the derived key. The peer must pass the same
   * bytes to its `finish` call as `peerData`.
   */
  readonly associatedData: Uint8Array;
  /** A public ID that is unique to this exchange and known to both sides. Defaults to empty. */
  readonly sessionId?: Uint8Array;
}

/** A single CPace exchange. It cannot be used after `finish` or `dispose`. */
export class Cpace {
  /** The 32-byte public share to send to the peer. It reveals nothing about the password. */
  readonly publicShare: Uint8Array;
  readonly #options: CpaceOptions;

  constructor(options: CpaceOptions) {
    this.#options = options;
    this.publicShare = scalarMult(options.secretScalar, options.generator);
  }

  /**
   * Completes the exchange and returns the secret 64-byte intermediate session key (ISK).
   * @throws {DecodeError} `public-key-invalid` if the peer's share has low order or equals the
   *   local share.
   */
  finish(peerShare: Uint8Array, peerData: Uint8Array): Uint8Array {
    const { isInitiator, secretScalar, associatedData, sessionId = EMPTY } = this.#options;
    if (equalBytes(peerShare, this.publicShare)) {
      throw new DecodeError(
        'public-key-invalid',
        'CPace key exchange failed: the peer sent back the public key that this host sent',
      );
    }
    const secret = scalarMult(secretScalar, peerShare);
    const localTranscript = lengthPrefixed(this.publicShare, associatedData);
    const peer = lengthPrefixed(peerShare, peerData);
    const input = concatBytes(
      lengthPrefixed(DSI_ISK, sessionId, secret),
      ...(isInitiator ? [localTranscript, peer] : [peer, localTranscript]),
    );
    const isk = sha512(input);
    for (const bytes of [secret, input, secretScalar]) wipeBytes(bytes);
    return isk;
  }

  dispose(): void {
    wipeBytes(this.#options.secretScalar);
  }
}

/**
 * Derives a 32-byte key with HKDF-SHA512.
 * @param purpose A constant label. Keys with different labels are independent.
 */
export function deriveKey(
  secret: Uint8Array,
  purpose: string,
  salt: Uint8Array = EMPTY,
): Uint8Array {
  return new Uint8Array(hkdfSync('sha512', secret, salt, purpose, NACL_KEY_BYTES));
}

/**
 * Derives the CPace generator from a password. The generator is a secret 32-byte curve point. The
 * computation takes about 1 ms and is not constant-time, so do it once in advance, where a peer
 * cannot measure its duration.
 * @param channel The channel identifier, which gives each protocol a different generator.
 */
export function deriveCpaceGenerator(
  password: Uint8Array,
  channel: Uint8Array,
  sessionId: Uint8Array = EMPTY,
): Uint8Array {
  const head = lengthPrefixed(DSI, password);
  // Pad the password with zeros so that it fills the first SHA-512 block, as the CPace
  // specification requires.
  const padding = new Uint8Array(Math.max(0, SHA512_BLOCK_BYTES - 1 - head.length));
  const input = concatBytes(head, lengthPrefixed(padding, channel, sessionId));
  const hash = sha512(input).subarray(0, CPACE_SHARE_BYTES);
  const generator = elligator2(hash);
  wipeBytes(input);
  wipeBytes(hash);
  return generator;
}

/** Concatenates the parts, prefixing each with its length in LEB128. */
function lengthPrefixed(...parts: readonly Uint8Array[]): Uint8Array {
  return concatBytes(
    ...parts.flatMap((part) => {
      const length: number[] = [];
      let rest = part.length;
      for (; rest >= 128; rest >>>= 7) length.push((rest & 127) | 128);
      return [Uint8Array.from([...length, rest]), part];
    }),
  );
}

const P = 2n ** 255n - 19n;
/** Coefficient A of Curve25519: v² = u³ + A·u² + u. */
const A = 486662n;

/** Maps 32 little-endian bytes, ignoring bit 255, to the u coordinate of a curve point. */
function elligator2(bytes: Uint8Array): Uint8Array {
  const r = fromLittleEndian(bytes) & (2n ** 255n - 1n);
  const u = modulo(-A * power(modulo(1n + 2n * r * r), P - 2n));
  const isSquare = power(modulo(u * (u * u + A * u + 1n)), (P - 1n) / 2n) <= 1n;
  return toLittleEndian(isSquare ? u : modulo(-u - A));
}

function modulo(value: bigint): bigint {
  const rest = value % P;
  return rest < 0n ? rest + P : rest;
}

function power(base: bigint, exponent: bigint): bigint {
  let result = 1n;
  let square = modulo(base);
  for (let rest = exponent; rest > 0n; rest >>= 1n) {
    if ((rest & 1n) === 1n) result = (result * square) % P;
    square = (square * square) % P;
  }
  return result;
}

function fromLittleEndian(bytes: Uint8Array): bigint {
  return bytes.reduceRight((value, byte) => value * 256n + BigInt(byte), 0n);
}

function toLittleEndian(value: bigint): Uint8Array {
  return Uint8Array.from({ length: 32 }, (_, i) => Number((value >> BigInt(8 * i)) & 255n));
}
