/**
 * Types and helpers shared by the two key exchanges that can follow the protocol header:
 * `key-exchange-v3.ts` (protocol 3) and `legacy/key-exchange.ts` (protocol 2).
 */
import { ProtocolError } from '../../lib/core/errors.ts';
import type { Random } from '../../lib/core/random.ts';
import type { HandshakeCredentials } from '../members/handshake-credentials.ts';
import type { FrameCodec } from './frame-codec.ts';
import {
  buildHandshakeFeatureMap,
  type HandshakeFeatureMap,
  type HandshakeFeatureOptions,
  type ParsedHandshakeFeatures,
} from './handshake-features.ts';
import type { InputBuffer } from './input-buffer.ts';

export type ProtocolVersion = 2 | 3;

export interface HandshakeOptions extends Omit<HandshakeFeatureOptions, 'connectionId'> {
  readonly outbound: boolean;
  /** The handshake credentials, or null if the network has no password. */
  readonly credentials: HandshakeCredentials | null;
  readonly minVersion: ProtocolVersion;
  readonly maxVersion: ProtocolVersion;
  /**
   * Returns additional handshake features whose values must be current. The function is called as
   * late as possible, just before this router sends its feature map.
   */
  readonly latestFeatures?: () => Readonly<Record<string, string>>;
  /** Whether this is only a probe that checks if a session would be accepted. */
  readonly isProbe?: boolean;
}

/** The peer's identity and features, and the parameters negotiated in the handshake. */
export interface PeerHandshakeInfo extends Omit<ParsedHandshakeFeatures, 'connectionId'> {
  /** The feature map as received, including unknown keys. */
  readonly features: HandshakeFeatureMap;
  readonly version: ProtocolVersion;
  /**
   * An ID for the connection that is the same at both ends. It is the XOR of the random IDs that
   * the two ends chose.
   */
  readonly connectionUid: bigint;
  /** The secret 32-byte session key, or null if there is no password. */
  readonly sessionKey: Uint8Array | null;
  /** The peer's authenticated 64-byte public host key, or null with protocol 2. */
  readonly hostKey: Uint8Array | null;
  /** The handshake hash, which is unique to this session but not secret. Null with protocol 2. */
  readonly handshakeHash: Uint8Array | null;
}

export interface HandshakeResult {
  readonly introduction: PeerHandshakeInfo;
  /** The codec for all messages after the handshake. */
  readonly codec: FrameCodec;
}

/** A key exchange in progress. An instance cannot be used after it has thrown an error. */
export interface KeyExchange {
  /**
   * Whether this router is waiting for the peer to prove that it knows the password. Until then,
   * this router sends nothing encrypted.
   */
  readonly awaitsProof: boolean;
  start(): void;
  /**
   * Consumes handshake bytes from the input. Returns the result, or null if more input is needed.
   * @throws {DecodeError | ProtocolError} If the exchange fails. The session must then be closed.
   */
  handleInput(input: InputBuffer): HandshakeResult | null;
  /**
   * Wipes the exchange's secrets. A session key that `handleInput` has already returned is not
   * wiped.
   */
  dispose(): void;
}

export interface KeyExchangeDeps {
  readonly random: Random;
  readonly write: (bytes: Uint8Array) => void;
}

export const ENCRYPTION_FLAG_OFF = 0;
export const ENCRYPTION_FLAG_ON = 1;
/**
 * Maximum feature map size, which limits the memory that an unauthenticated peer can use. Real maps
 * are about 300 bytes.
 */
export const MAX_FEATURE_MAP_BYTES = 64 * 1024;

/**
 * Checks that either both ends or neither end has a password.
 * @throws {ProtocolError} With code `password-only-local` or `password-only-remote`.
 */
export function assertEncryptionMatches(isLocalEncrypted: boolean, isPeerEncrypted: boolean): void {
  if (isLocalEncrypted && !isPeerEncrypted) {
    throw new ProtocolError(
      'password-only-local',
      'password specified, but peer requested an unencrypted connection (it has no password)',
    );
  }
  if (!isLocalEncrypted && isPeerEncrypted) {
    throw new ProtocolError(
      'password-only-remote',
      'no password specified, but peer requested an encrypted connection (it has a password)',
    );
  }
}

/**
 * Parses the peer's encryption flag.
 * @throws {ProtocolError} With code `encryption-flag` if the value is invalid.
 */
export function parseEncryptionFlag(flag: number | undefined): boolean {
  if (flag === ENCRYPTION_FLAG_OFF || flag === ENCRYPTION_FLAG_ON)
    return flag === ENCRYPTION_FLAG_ON;
  throw new ProtocolError('encryption-flag', `peer sent an invalid encryption flag: ${flag}`);
}

export function buildLocalFeatureMap(
  options: HandshakeOptions & { readonly connectionId: bigint },
): HandshakeFeatureMap {
  return buildHandshakeFeatureMap({
    ...options,
    extraFeatures: { ...options.extraFeatures, ...options.latestFeatures?.() },
  });
}
