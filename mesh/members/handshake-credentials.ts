/**
 * The credentials that the handshake uses in a network with a password. The handshake only proves
 * each host's key and knowledge of the pre-shared key (PSK), which removed hosts still have.
 * Membership is checked after the handshake.
 */
import type { HostKey } from '../../core/crypto/host-key.js';
import type { NetworkPassword } from '../../core/crypto/network-password.js';

export interface HandshakeCredentials {
  readonly hostKey: HostKey;
  /** The 16-byte pre-shared key. It must be kept secret. */
  readonly door: Uint8Array;
  /**
   * Returns the current network password as text, for legacy peers, which do not use the PSK. It
   * must be kept secret.
   */
  passwordForLegacyPeers(): Uint8Array;
}

/**
 * Builds credentials for connections that only prove the network password and skip the membership
 * check.
 */
export const createHandshakeCredentials = (
  hostKey: HostKey,
  { psk: door, text }: NetworkPassword,
): HandshakeCredentials => ({
  hostKey,
  door,
  passwordForLegacyPeers: () => text,
});
