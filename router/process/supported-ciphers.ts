/** Determines which of the configured ciphers this host supports. */
import { WeaveError } from '../../core/errors.js';
import type { Cipher } from '../../mesh/peer/negotiate-cipher.js';
import { loadAndTestAegisBackend } from '../../sys/crypto/load-aead.js';

/**
 * Returns the configured ciphers that this host can use. Only AEGIS-256 can be unavailable,
 * because it needs a native library and AES instructions.
 * @throws {WeaveError} If none of the ciphers can be used.
 */
export function filterSupportedCiphers(
  configuredCiphers: readonly Cipher[],
  hasAegis = loadAndTestAegisBackend() !== null,
): readonly Cipher[] {
  const usable = configuredCiphers.filter((cipher) => cipher !== 'aegis-256' || hasAegis);
  if (usable.length > 0) return usable;
  throw new WeaveError(
    'cipher-unusable',
    'the aegis-256 cipher is unavailable: it needs a CPU with AES instructions and a native library that ships with the weave-net package and container image; add aes-256-gcm to --cipher',
  );
}
