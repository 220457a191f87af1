/** The router's context, as the membership services see it. */

import type { PeerName } from '../../lib/core/peer-name.ts';
import type { PolicyAuthority } from '../../mesh/members/enforced-policies.ts';
import type { NetworkMembership } from '../../mesh/members/network-membership.ts';
import type { FeatureContext } from '../../workloads/context.ts';
import type { FactsContext } from '../facts.ts';
import type { MembershipStore } from './membership-store.ts';
import type { StoredMembershipState } from './state.ts';

export type MembershipContext = FeatureContext<
  { readonly name: PeerName | null },
  StoredMembershipState & { readonly neighbours: readonly unknown[] }
> &
  FactsContext & { readonly membershipStore: MembershipStore };

/** The context in a network with a password. Only such a network has members. */
export type MemberContext = MembershipContext & {
  readonly members: NetworkMembership;
  readonly authority: PolicyAuthority;
};

export const hasMembers = (context: MembershipContext): context is MemberContext =>
  context.members !== null;
