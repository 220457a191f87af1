/**
 * Negotiates a connection's data plane cipher. Each router announces the ciphers that it accepts in
 * the `Ciphers` feature. Routers that omit the feature, including Weave Net 2, use NaCl. Both ends
 * apply the same symmetric rule to the two lists, so they agree without another message.
 *
 * The feature map is encrypted, which prevents cipher downgrade attacks.
 */
import { truncateForErrorMessage } from '../../lib/core/untrusted-text.ts';
import type { DataCipher } from '../transport/overlay-transport.ts';

export type Cipher = Exclude<DataCipher, 'none'>;

/** The cipher that is fastest on a CPU without AES instructions. */
export const CHACHA = 'chacha20-poly1305';
/** All supported ciphers, in order of preference on a CPU with AES instructions. */
export const CIPHERS: readonly Cipher[] = ['aegis-256', 'aes-256-gcm', CHACHA, 'nacl'];
/** Feature map key whose value is a space-separated list of ciphers in order of preference. */
export const CIPHERS_FEATURE_KEY = 'Ciphers';

const LEGACY_CIPHERS: readonly string[] = ['nacl'];

/**
 * Returns the best cipher that both ends accept, or null if there is none. ChaCha20-Poly1305 is the
 * best if either end lists it first, because the end without AES instructions limits the link.
 * @param peerCiphers The peer's ciphers, or null if it announced none.
 */
export function selectCommonCipher(
  localCiphers: readonly Cipher[],
  peerCiphers: readonly string[] | null,
): Cipher | null {
  const accepted = peerCiphers ?? LEGACY_CIPHERS;
  const ranking: readonly Cipher[] =
    localCiphers[0] === CHACHA || accepted[0] === CHACHA ? [CHACHA, ...CIPHERS] : CIPHERS;
  return ranking.find((name) => localCiphers.includes(name) && accepted.includes(name)) ?? null;
}

/** Returns the error message for peers that have no cipher in common. */
export function describeCipherMismatch(
  localCiphers: readonly Cipher[],
  peerCiphers: readonly string[] | null,
): string {
  const accepted = truncateForErrorMessage((peerCiphers ?? LEGACY_CIPHERS).join()) || 'none';
  return `no cipher in common with peer (theirs: ${accepted}; ours: ${localCiphers.join()})`;
}
