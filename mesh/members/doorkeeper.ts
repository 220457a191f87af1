/**
 * What the handshake needs to know of a network with a password. It only proves the door, which
 * removed hosts know as well, and the key of each host. Who is a member is decided afterwards.
 */
import type { HostKey } from '../../core/crypto/host-key.js';
import type { NetworkPassword } from '../../core/crypto/network-password.js';

export interface HandshakeCredentials {
  readonly hostKey: HostKey;
  /** 16 bytes. Secret. */
  readonly door: Uint8Array;
  /** The newest password as text: originals know no door. Secret. */
  passwordForOriginals(): Uint8Array;
}

/** For calls that only need to know the password, whoever is a member. */
export const handshakeCredentialsFor = (
  hostKey: HostKey,
  { psk: door, text }: NetworkPassword,
): HandshakeCredentials => ({
  hostKey,
  door,
  passwordForOriginals: () => text,
});
