/** Chooses the oldest protocol version that this router accepts. */
import { isGuessablePsk } from '../../core/crypto/network-password.js';
import type { RouterConfig } from '../options/router-config.js';

/**
 * Returns the value of `--min-protocol-version`, or its default.
 *
 * Weave Net 2 peers don't sign their messages, so a network that accepts them also accepts unsigned
 * messages that a compromised worker invents. A network that was founded with a generated password
 * did not start out on Weave Net 2, and therefore refuses such peers by default. Kubernetes is the
 * exception, because a cluster may be upgraded from Weave Net 2 one node at a time.
 * @param psk The network's pre-shared key, or null if the network is not encrypted.
 */
export function chooseMinProtocolVersion(
  config: Pick<RouterConfig, 'minProtocolVersion' | 'maxProtocolVersion' | 'kubernetes'>,
  psk: Uint8Array | null,
): 1 | 2 | 3 {
  const isGenerated = psk !== null && !isGuessablePsk(psk);
  const refusesLegacy =
    isGenerated && config.kubernetes === null && config.maxProtocolVersion === 3;
  return config.minProtocolVersion ?? (refusesLegacy ? 3 : 1);
}
