/** Builds the context of the membership services. */
import { createAuthority } from '../../features/membership/member-directory.ts';
import type { NetworkMembership } from '../../mesh/members/network-membership.ts';
import { type Fake, type FullContext, testContext } from './context.ts';

/** Returns the context of a member. By default, it has no peers and saves nothing. */
export function memberContext(members: NetworkMembership, given: Fake<FullContext> = {}) {
  const context = testContext({
    localPeer: members.name,
    mesh: { canReach: () => false },
    runner: { status: () => ({ peers: [], connections: [] }) },
    membershipStore: { saveSync: () => {}, handleMembershipChanged: () => {} },
    ...given,
  });
  return { ...context, members, authority: createAuthority(context, members) };
}
