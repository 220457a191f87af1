/**
 * Decides which password the user means by a text that was pasted or saved. Every text yields some
 * key, and a host that starts with another key leaves its network, so a damaged copy must never be
 * taken for a new password.
 */
import type { KnownPasswords } from '../../lib/api/join/io/join-files.ts';
import { encodeUtf8 } from '../../lib/core/bytes.ts';
import { SigningKey } from '../../lib/core/crypto/host-key.ts';
import {
  isGeneratedPassword,
  parseNetworkPassword,
} from '../../lib/core/crypto/network-password.ts';
import { toVisibleText, unwrapSecret } from '../../lib/core/pasted-text.ts';

export type ResolvedPassword =
  | { readonly kind: 'password'; readonly text: string }
  /** A generated password with missing, added or changed characters. */
  | { readonly kind: 'damaged' }
  /** A chosen password with quotes or invisible characters, which may or may not be part of it. */
  | { readonly kind: 'ambiguous' };

/** Matches the start of a generated password, or one that lacks a part of its prefix. */
const RESEMBLES_GENERATED = /weave3\W?[\w-]{24}|^(e?a?v?e)?3-[\w-]{64}$/i;
/** A generated password's last 42 characters encode only the CA key, which a rotation changes. */
const CA_KEY_PIECES = /(.{14})(.{14})(.{14})$/;

function toMeantText(text: string): string {
  const unwrapped = unwrapSecret(text);
  return isGeneratedPassword(unwrapped) ? unwrapped : toVisibleText(text);
}

/** A generated password has no checksum, so only a comparison with the stored one finds a typo. */
function isPartialCopy(text: string, stored: string | null): boolean {
  if (stored === null || !isGeneratedPassword(stored)) return false;
  const [, ...pieces] = CA_KEY_PIECES.exec(stored) ?? [];
  return pieces.some((piece) => text.includes(piece));
}

/** A known CA key with another PSK can only come from a typo in a generated password. */
function compareKeys(text: string, known: KnownPasswords): 'known' | 'mistyped' | 'new' {
  if (known.caKeys.length === 0) return 'new';
  const { caSeed, psk } = parseNetworkPassword(encodeUtf8(text));
  if (!known.caKeys.includes(new SigningKey(caSeed).publicKey.toHex())) return 'new';
  return psk.toHex() === known.psk ? 'known' : 'mistyped';
}

/** Resolves a password. One that this host already uses keeps its key, whatever it contains. */
export function resolvePassword(given: string, known: KnownPasswords): ResolvedPassword {
  const accept = (text: string): ResolvedPassword => ({ kind: 'password', text });
  const meant = toMeantText(given);
  if (known.text !== null && toMeantText(known.text) === meant) return accept(known.text);
  const unwrapped = unwrapSecret(given);
  const isGenerated = isGeneratedPassword(meant);
  const isDamaged =
    isPartialCopy(unwrapped, known.text) ||
    (isGenerated ? compareKeys(meant, known) === 'mistyped' : RESEMBLES_GENERATED.test(unwrapped));
  if (meant === given && !isDamaged) return accept(given);
  if (compareKeys(given, known) === 'known') return accept(given);
  if (isDamaged) return { kind: 'damaged' };
  return isGenerated || compareKeys(meant, known) === 'known'
    ? accept(meant)
    : { kind: 'ambiguous' };
}
