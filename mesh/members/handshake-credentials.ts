/**
 * The credentials for the connection handshake in a password-protected network. The handshake
 * proves only that each host has its private host key and knows the pre-shared key (PSK). A host
 * that was removed from the network still has both, so membership is checked separately after the
 * handshake.
 */
import type { HostKey } from '../../lib/core/crypto/host-key.ts';
import type { NetworkPassword } from '../../lib/core/crypto/network-password.ts';

export interface HandshakeCredentials {
  readonly hostKey: HostKey;
  /** The 16-byte pre-shared key. It must be kept secret. */
  readonly psk: Uint8Array;
  /**
   * Returns the current network password, which Weave Net 2 peers use instead of the pre-shared
   * key. The password must be kept secret. Returns null on a worker host: workers do not have the
   * password, so they cannot connect to Weave Net 2 peers.
   */
  passwordForLegacyPeers(): Uint8Array | null;
}

/**
 * Builds credentials for connections that only run the handshake and skip the membership check.
 * `text` is the network password, or null on a worker host, which does not have the password.
 */
export const createHandshakeCredentials = (
  hostKey: HostKey,
  { psk, text }: Pick<NetworkPassword, 'psk'> & { readonly text: Uint8Array | null },
): HandshakeCredentials => ({
  hostKey,
  psk,
  passwordForLegacyPeers: () => text,
});
