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
  readonly psk: Uint8Array;
  /**
   * Returns the current network password, which legacy peers use instead of the PSK. It must be
   * kept secret. Returns null on a worker, which therefore cannot connect to legacy peers.
   */
  passwordForLegacyPeers(): Uint8Array | null;
}

/**
 * Builds credentials for connections that only run the handshake and skip the membership check. A
 * worker passes null as `text`.
 */
export const createHandshakeCredentials = (
  hostKey: HostKey,
  { psk, text }: Pick<NetworkPassword, 'psk'> & { readonly text: Uint8Array | null },
): HandshakeCredentials => ({
  hostKey,
  psk,
  passwordForLegacyPeers: () => text,
});
