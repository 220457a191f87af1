/** Which of the ciphers that the user accepts this host can use. */
import { WeaveError } from '../../core/errors.js';
import type { Cipher } from '../../mesh/peer/negotiate-cipher.js';
import { loadAegis } from '../../sys/crypto/load-aead.js';

/** @throws {WeaveError} if there is none. */
export function usableCiphers(
  accepted: readonly Cipher[],
  hasAegis = loadAegis() !== null,
): readonly Cipher[] {
  const usable = accepted.filter((cipher) => cipher !== 'aegis-256' || hasAegis);
  if (usable.length > 0) return usable;
  throw new WeaveError(
    'cipher-unusable',
    'aegis-256 needs a processor with AES instructions, and the package weave-net or its image; ' +
      'add aes-256-gcm to --cipher',
  );
}
