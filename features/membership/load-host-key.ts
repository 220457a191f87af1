/** Loads this host's key, or generates and stores one on first start. */
import { readHostKey, storeHostKey } from '../../lib/api/join/io/host-key-file.js';
import { HOST_KEY_SEED_BYTES, HostKey } from '../../lib/core/crypto/host-key.js';
import { errorText } from '../../lib/core/errors.js';
import type { Logger } from '../../lib/core/log.js';
import type { Random } from '../../lib/core/random.js';

export function loadOrCreateHostKey(
  dbPrefix: string,
  { random, log }: { readonly random: Random; readonly log: Logger },
): HostKey {
  const fresh = random.bytes(HOST_KEY_SEED_BYTES);
  try {
    const stored = readHostKey(dbPrefix);
    if (stored !== null) return new HostKey(stored);
    storeHostKey(dbPrefix, fresh);
  } catch (error) {
    // Continue with a key that exists only in memory. The router still works, but it will have a
    // different key after each restart, so other hosts will see it as a new member.
    log.warn('cannot store the host key; using a temporary key until the router restarts', {
      error: errorText(error),
    });
  }
  return new HostKey(fresh);
}
