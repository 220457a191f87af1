/**
 * Parses and generates network passwords. A password yields two values:
 *
 * - A 16-byte pre-shared key (PSK), which keeps outsiders from completing a handshake. Every member
 *   has it, and it never changes, so removed hosts still know it.
 * - A 32-byte seed for the private key of the network's certificate authority (CA). Only admins
 *   have it, and it changes when the password is rotated. It cannot be computed from the PSK.
 *
 * A generated password is "weave3-" followed by both values in base64url. Any other string is
 * treated as a password chosen by a user, and both values are derived from it with scrypt. The
 * first bit of such a PSK is set, to mark that the password may be guessable.
 */
import { scryptSync } from 'node:crypto';
import { concatBytes, decodeUtf8, encodeUtf8 } from '../bytes.ts';
import { unwrapSecret } from '../pasted-text.ts';
import type { Random } from '../random.ts';

const PSK_BYTES = 16;
export const CA_SEED_BYTES = 32;

export interface NetworkPassword {
  /** The password as the user entered it, in UTF-8. It must be kept secret. */
  readonly text: Uint8Array;
  /** The 16-byte pre-shared key. It stays the same when the network's password is rotated. */
  readonly psk: Uint8Array;
  /** The 32-byte seed of the CA key. It must be kept secret. */
  readonly caSeed: Uint8Array;
}

const GUESSABLE_BIT = 0x80;
const GENERATED_PASSWORD = /^weave3-([\w-]{64})$/;
const SCRYPT_SALT = encodeUtf8('weave-net 3 password');
/** scrypt parameters that cost an attacker 16 MiB and about 50 ms per guess. */
const SCRYPT_COST = { N: 2 ** 14, r: 8, p: 1 } as const;

/**
 * Parses a network password. A user-chosen password takes about 50 ms to hash, so call this once at
 * startup.
 */
export function parseNetworkPassword(text: Uint8Array): NetworkPassword {
  const [, encoded] = GENERATED_PASSWORD.exec(decodeUtf8(text)) ?? [];
  const bytes = new Uint8Array(
    encoded === undefined
      ? scryptSync(text, SCRYPT_SALT, PSK_BYTES + CA_SEED_BYTES, SCRYPT_COST)
      : Buffer.from(encoded, 'base64url'),
  );
  if (encoded === undefined) bytes[0] = (bytes[0] as number) | GUESSABLE_BIT;
  return { text, psk: bytes.slice(0, PSK_BYTES), caSeed: bytes.slice(PSK_BYTES) };
}

/** Generates a random network password. */
export function generateNetworkPassword(random: Pick<Random, 'bytes'>): string {
  const psk = random.bytes(PSK_BYTES);
  psk[0] = (psk[0] as number) & ~GUESSABLE_BIT;
  return formatNetworkPassword(psk, random.bytes(CA_SEED_BYTES));
}

export const isGeneratedPassword = (text: string): boolean => GENERATED_PASSWORD.test(text);

/** Returns the generated password that was pasted as `text`. Any other text is left unchanged. */
export function unwrapGeneratedPassword(text: string): string {
  const unwrapped = unwrapSecret(text);
  return isGeneratedPassword(unwrapped) ? unwrapped : text;
}

export const isGuessablePsk = ([first = 0]: Uint8Array): boolean => (first & GUESSABLE_BIT) !== 0;

/** Encodes a 16-byte PSK and a 32-byte CA seed as a network password. */
export function formatNetworkPassword(psk: Uint8Array, caSeed: Uint8Array): string {
  return `weave3-${Buffer.from(concatBytes(psk, caSeed)).toString('base64url')}`;
}
