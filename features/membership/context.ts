/** The router's context, as the membership services see it. */

import type { PeerName } from '../../lib/core/peer-name.ts';
import type { PolicyAuthority } from '../../mesh/members/enforced-policies.ts';
import type { NetworkMembership } from '../../mesh/members/network-membership.ts';
import type { FeatureContext } from '../../workloads/context.ts';
import type { MembershipStore } from './membership-store.ts';
import type { StoredMembershipState } from './state.ts';

export type MembershipContext = FeatureContext<
  { readonly name: PeerName | null },
  StoredMembershipState & { readonly neighbours: readonly unknown[] }
> & {
  readonly membershipStore: MembershipStore;
  readonly kubernetes: Cluster | null;
};

/** The context in a network with a password. Only such a network has members. */
export type MemberContext = MembershipContext & {
  readonly members: NetworkMembership;
  readonly authority: PolicyAuthority;
};

export const hasMembers = (context: MembershipContext): context is MemberContext =>
  context.members !== null;

interface Cluster {
  /** Returns the name of a peer's Kubernetes node, or null if the peer is not a node. */
  nodeOf(peer: string): string | null;
  /**
   * Stores a new password in the cluster's Secret, and returns a description of the Secret. The
   * rotation must not happen if this fails.
   */
  storeNewPassword(password: string, removedPeers: readonly string[]): Promise<string>;
}
