/** The keys of the members, for the parts that sign, check or seal. */
import type { HostKey, isSignedBy } from '../../core/crypto/host-key.js';
import type { PeerName } from '../../core/peer-name.js';

export interface KeyBook {
  /** Our own. */
  readonly hostKey: HostKey;
  /** 64 bytes; null: an original, or a host whose card hasn't arrived yet. */
  keyOf(name: PeerName): Uint8Array | null;
}

/** Replaced in simulations, in which hundreds of hosts check the same signatures. */
export type SignatureCheck = typeof isSignedBy;
