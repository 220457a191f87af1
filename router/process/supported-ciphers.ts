/** Determines which of the configured ciphers this host supports, and which it prefers. */
import { WeaveError } from '../../lib/core/errors.ts';
import { hasAesGcmInstructions } from '../../lib/sys/crypto/cpu-features.ts';
import { loadAndTestAegisBackend } from '../../lib/sys/crypto/load-aead.ts';
import { CHACHA, type Cipher } from '../../mesh/peer/negotiate-cipher.ts';

/**
 * Returns the configured ciphers that this host can use, in order of preference. Only AEGIS-256 can
 * be unavailable, because it needs a native library and AES instructions. Without AES instructions,
 * ChaCha20-Poly1305 comes first.
 * @throws {WeaveError} If none of the ciphers can be used.
 */
export function rankSupportedCiphers(
  configuredCiphers: readonly Cipher[],
  hasAegis = loadAndTestAegisBackend() !== null,
  hasFastAes = hasAesGcmInstructions(),
): readonly Cipher[] {
  const usable = configuredCiphers.filter((cipher) => cipher !== 'aegis-256' || hasAegis);
  if (!hasFastAes) usable.sort((a, b) => Number(b === CHACHA) - Number(a === CHACHA));
  if (usable.length > 0) return usable;
  throw new WeaveError(
    'cipher-unusable',
    'the aegis-256 cipher is unavailable: it needs a CPU with AES instructions and a native library that ships with the weave-net package and container image; add aes-256-gcm or chacha20-poly1305 to --cipher',
  );
}
