/** Chooses the oldest protocol version that this router accepts. */
import { isGuessablePsk } from '../../lib/core/crypto/network-password.js';
import type { RouterConfig } from '../options/router-config.js';

/**
 * Returns the value of `--min-protocol-version`, or its default.
 *
 * Weave Net 2 peers don't sign their messages, so accepting such peers also lets a compromised
 * worker host forge messages. A network that was created with a generated password cannot have been
 * upgraded from Weave Net 2, so it refuses Weave Net 2 peers by default. Kubernetes is the
 * exception, because a cluster may be upgraded from Weave Net 2 one node at a time.
 * @param psk The network's pre-shared key, or null if the network is not encrypted.
 */
export function chooseMinProtocolVersion(
  config: Pick<RouterConfig, 'minProtocolVersion' | 'maxProtocolVersion' | 'kubernetes'>,
  psk: Uint8Array | null,
): 2 | 3 {
  const isGenerated = psk !== null && !isGuessablePsk(psk);
  const refusesLegacy =
    isGenerated && config.kubernetes === null && config.maxProtocolVersion === 3;
  return config.minProtocolVersion ?? (refusesLegacy ? 3 : 2);
}
