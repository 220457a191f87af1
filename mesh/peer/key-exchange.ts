/**
 * What a handshake needs and what it yields. After the protocol header, one of two exchanges takes
 * over: `key-exchange-ours.ts` (protocol 3) or `legacy/key-exchange.ts` (protocols 1 and 2).
 */
import { ProtocolError } from '../../core/errors.js';
import type { Random } from '../../core/random.js';
import type { Doorkeeper } from '../members/doorkeeper.js';
import {
  buildFeatures,
  type FeatureMap,
  type FeatureOptions,
  type ParsedFeatures,
} from './features.js';
import type { MessageCodec } from './framing.js';
import type { InputBuffer } from './input-buffer.js';

export type ProtocolVersion = 1 | 2 | 3;

export interface HandshakeOptions extends Omit<FeatureOptions, 'connectionId' | 'digests'> {
  readonly outbound: boolean;
  /** null: the network has no password. */
  readonly doorkeeper: Doorkeeper | null;
  readonly minVersion: ProtocolVersion;
  readonly maxVersion: ProtocolVersion;
  /** Further features, as they are when they are sent. The other end has begun its session then. */
  readonly latestFeatures?: () => Readonly<Record<string, string>>;
  /** Only finds out whether a session would begin. */
  readonly isTrial?: boolean;
}

/** The peer's description of itself, and what both ends agreed on. */
export interface Introduction extends Omit<ParsedFeatures, 'connectionId'> {
  /** As received, including keys that we do not know. */
  readonly features: FeatureMap;
  readonly version: ProtocolVersion;
  /** The same number on both ends. */
  readonly connectionUid: bigint;
  /** 32 bytes if both ends have the password. Secret. */
  readonly sessionKey: Uint8Array | null;
  /** The peer has proved that it has this key, 64 bytes; null: an original. */
  readonly hostKey: Uint8Array | null;
  /** Hash of the handshake, which no other session has. Not secret. null: an original. */
  readonly binding: Uint8Array | null;
}

export interface HandshakeResult {
  readonly introduction: Introduction;
  /** For all later messages. */
  readonly codec: MessageCodec;
}

/** Unusable after an error. */
export interface Exchange {
  /** The peer has to prove its password before we send anything encrypted. */
  readonly awaitsProof: boolean;
  start(): void;
  /**
   * Takes what it can use from the input.
   * @returns the result, or null if more input is needed
   * @throws {DecodeError | ProtocolError} the session must end
   */
  handleInput(input: InputBuffer): HandshakeResult | null;
  /** Wipes its secrets, except the session key of a result. */
  dispose(): void;
}

export interface ExchangeModules {
  readonly random: Random;
  readonly write: (bytes: Uint8Array) => void;
}

export const FLAG_PLAIN = 0;
export const FLAG_ENCRYPTED = 1;
/**
 * Limits the memory that an unauthenticated peer can use; real feature maps take some 300 bytes.
 */
export const MAX_FEATURES_BYTES = 64 * 1024;

/** @throws {ProtocolError} `password-only-ours`, `password-only-theirs` */
export function checkBothEncrypt(weEncrypt: boolean, theyEncrypt: boolean): void {
  if (weEncrypt && !theyEncrypt) {
    throw new ProtocolError(
      'password-only-ours',
      'password specified, but peer requested an unencrypted connection (it has no password)',
    );
  }
  if (!weEncrypt && theyEncrypt) {
    throw new ProtocolError(
      'password-only-theirs',
      'no password specified, but peer requested an encrypted connection (it has a password)',
    );
  }
}

/** @throws {ProtocolError} `encryption-flag` */
export function parseFlag(flag: number | undefined): boolean {
  if (flag === FLAG_PLAIN || flag === FLAG_ENCRYPTED) return flag === FLAG_ENCRYPTED;
  throw new ProtocolError('encryption-flag', `remote sent the encryption flag ${flag}`);
}

export function ownFeatures(options: HandshakeOptions, connectionId: bigint): FeatureMap {
  return buildFeatures({
    ...options,
    digests: options.maxVersion >= 3,
    connectionId,
    extraFeatures: { ...options.extraFeatures, ...options.latestFeatures?.() },
  });
}
