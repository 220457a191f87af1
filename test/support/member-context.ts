/** Builds the context of the membership services. */
import type { MembershipContext } from '../../features/membership/context.ts';
import { JoinAdmission } from '../../features/membership/join-admission.ts';
import { JoinListener } from '../../features/membership/join-listener.ts';
import { JoinTokenService } from '../../features/membership/join-token-service.ts';
import type { NetworkMembership } from '../../mesh/members/network-membership.ts';
import { createAuthority } from '../../router/peers/authority.ts';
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

/** Starts the services with which a host issues tokens and answers joins. */
export function startJoinServices(context: MembershipContext) {
  const tokens = new JoinTokenService(context);
  const listener = new JoinListener(context, new JoinAdmission(context, tokens, {}));
  return { tokens, listener, scheduler: context.env.scheduler };
}
