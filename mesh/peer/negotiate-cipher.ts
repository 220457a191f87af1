/**
 * Negotiates the cipher for the datagrams of a connection. Each router announces the ciphers that
 * it accepts in a feature of our own. Routers without it, including the original, use NaCl. Both
 * ends choose the best cipher that both accept by the same ranking, and so agree without another
 * message.
 *
 * With protocols 2 and 3 the feature is encrypted, so an attacker between the routers cannot remove
 * a cipher. Protocol 1 sends features in plaintext and omits ours, so it always uses NaCl.
 */
import { excerpt } from '../../core/text.js';
import type { DataCipher } from '../overlay.js';

export type Cipher = Exclude<DataCipher, 'none'>;

/** All supported ciphers, best first. */
export const CIPHERS: readonly Cipher[] = ['aegis-256', 'aes-256-gcm', 'nacl'];
/** Key in the feature map; the value is a list of names separated by spaces, best first. */
export const CIPHERS_FEATURE = 'Ciphers';

const OF_THE_ORIGINAL: readonly string[] = ['nacl'];

/** @returns null if there is nothing to announce. */
export function announceCiphers(ciphers: readonly Cipher[]): string | null {
  const text = ciphers.join(' ');
  return text === OF_THE_ORIGINAL.join(' ') ? null : text;
}

/** @returns null if the peer announces nothing. Includes names that we do not know. */
export function parseCiphers(feature: string | undefined): readonly string[] | null {
  return feature?.split(' ').filter((name) => name !== '') ?? null;
}

/**
 * The best cipher that both ends accept, or null.
 * @param theirs null for a peer that announces nothing.
 */
export function commonCipher(
  ours: readonly Cipher[],
  theirs: readonly string[] | null,
): Cipher | null {
  const accepted = theirs ?? OF_THE_ORIGINAL;
  return CIPHERS.find((name) => ours.includes(name) && accepted.includes(name)) ?? null;
}

/** The error message if there is no common cipher. */
export function noCommonCipherText(
  ours: readonly Cipher[],
  theirs: readonly string[] | null,
): string {
  const accepted = excerpt((theirs ?? OF_THE_ORIGINAL).join(' ')) || 'none';
  return `no cipher in common with peer (theirs: ${accepted}; ours: ${ours.join(' ')})`;
}
