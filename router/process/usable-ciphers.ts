/** Determines which of the configured ciphers this host supports. */
import { WeaveError } from '../../core/errors.js';
import type { Cipher } from '../../mesh/peer/negotiate-cipher.js';
import { loadAegis } from '../../sys/crypto/load-aead.js';

/**
 * Returns the supported ciphers from `accepted`.
 * @throws {WeaveError} If none is supported.
 */
export function filterSupportedCiphers(
  accepted: readonly Cipher[],
  hasAegis = loadAegis() !== null,
): readonly Cipher[] {
  const usable = accepted.filter((cipher) => cipher !== 'aegis-256' || hasAegis);
  if (usable.length > 0) return usable;
  throw new WeaveError(
    'cipher-unusable',
    'aegis-256 requires a CPU with AES instructions, and the weave-net package or container image; add aes-256-gcm to --cipher',
  );
}
