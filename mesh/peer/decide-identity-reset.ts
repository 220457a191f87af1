/**
 * Decides whether this host discards its identity: its host key, peer name and addresses. Apart
 * from `weave join` and `weave reset` on this host, nothing else may do so.
 *
 * In a network with a password, a peer's message is never enough, because an attacker with a copy
 * of this host's disk can sign anything that this host can. It takes either a revocation that an
 * admin signed, or a name conflict together with local evidence that this host caused it.
 */
import type { NetworkMembership } from '../members/network-membership.ts';

/** What this host knows about its own identity without relying on any peer. */
export interface LocalIdentityProvenance {
  /** Whether the identity was recently moved or copied here from another machine. */
  readonly isCopied: boolean;
  /** Whether the host key is new and has not yet been in use in the network. */
  readonly isKeyNew: boolean;
}

/**
 * An event that puts this host's identity in question.
 * - `records-changed`: The records that admins have signed have changed.
 * - `own-key`: Another running host has proved that it has this host's name and key.
 * - `other-key`: Another host has this host's name, and a certificate for it or the password.
 * - `unverified`: Unsigned messages suggest that another host has this host's name.
 */
export type IdentityChallenge = 'records-changed' | 'own-key' | 'other-key' | 'unverified';

/**
 * Returns what this host must discard, or null if it keeps its identity. `name` includes the host
 * key and the addresses.
 * @param members This host's membership, or null if the network has no password.
 */
export function decideIdentityChange(
  challenge: IdentityChallenge,
  members: Pick<NetworkMembership, 'identityToReplace' | 'isSelfCertified'> | null,
  evidence: LocalIdentityProvenance,
): 'key' | 'name' | null {
  if (challenge === 'records-changed') return members?.identityToReplace ?? null;
  // Without a password, nothing is authenticated and every peer is trusted.
  if (members === null) return 'name';
  const isNewcomer =
    challenge === 'other-key' ? evidence.isKeyNew && members.isSelfCertified : evidence.isCopied;
  return isNewcomer ? 'name' : null;
}
