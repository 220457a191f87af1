/** Gives the allocator its view of the trust store. */
import type { IpamMembershipView } from '../../ipam/allocator-types.js';
import type { NetworkMembership } from '../../mesh/members/network-membership.js';
import type { Mesh } from '../../mesh/mesh.js';

export function createIpamMembershipView(
  members: Pick<NetworkMembership, 'isRevoked' | 'list' | 'store'>,
  mesh: Pick<Mesh, 'hasLeftPermanently' | 'peerState'>,
): IpamMembershipView {
  return {
    isRevoked: (peer) => members.isRevoked(peer),
    admins: () =>
      members
        .list()
        .filter(({ isAdmin, status }) => isAdmin && status === 'active')
        .map(({ name }) => name)
        .filter((name) => !mesh.hasLeftPermanently(name) && mesh.peerState(name) !== 'removed'),
    admitterOf: (peer) => members.store.certificates.get(peer)?.[0]?.author ?? null,
  };
}
