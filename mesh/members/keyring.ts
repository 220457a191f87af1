/** Provides the members' keys to the components that sign, verify or encrypt messages. */
import type { HostKey, isSignedBy } from '../../lib/core/crypto/host-key.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';

export interface MemberKeyring {
  /** The local host's key pair. */
  readonly hostKey: HostKey;
  /**
   * Returns a peer's 64-byte public key. Returns null if the peer runs Weave Net 2, which has no
   * host keys, or if its key has not been received yet.
   */
  keyOf(name: PeerName): Uint8Array | null;
}

/**
 * Verifies a signature. Simulations substitute a faster function, because hundreds of hosts verify
 * the same signatures.
 */
export type SignatureVerifier = typeof isSignedBy;
