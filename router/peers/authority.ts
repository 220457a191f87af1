/** Gives the features what they need to sign changes, and tells a worker's user where to go. */
import type { MeshContext } from '../../host/context.ts';
import { createHostLabeler } from '../../lib/api/host-labels.ts';
import { RequestError } from '../../lib/core/errors.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import { joinLabels } from '../../lib/core/untrusted-text.ts';
import type { PolicyAuthority } from '../../mesh/members/enforced-policies.ts';
import type { NetworkMembership } from '../../mesh/members/network-membership.ts';
import type { PeersState } from '../state/peers-state.ts';

const MAX_NAMED_ADMINS = 5;

export function createAuthority(
  { mesh, store }: Pick<MeshContext<unknown, PeersState>, 'mesh' | 'store'>,
  members: NetworkMembership,
): PolicyAuthority {
  const findNickname = (peer: PeerName): string =>
    members.hostNames.nameOf(peer) ||
    mesh.topology.peers.get(peer)?.nickname ||
    store.state.memberNicknames[formatPeerName(peer)] ||
    '';
  const assertAdmin = (): void => {
    if (members.isAdmin) return;
    const admins = members
      .list()
      .filter(
        ({ name, isAdmin, status }) => isAdmin && status === 'active' && name !== members.name,
      )
      .map(({ name }) => name)
      .filter((name) => !mesh.hasLeftPermanently(name))
      .sort((a, b) => Number(mesh.canReach(b)) - Number(mesh.canReach(a)));
    const hosts = [members.name, ...admins];
    const nicknames = new Map(Object.entries(store.state.memberNicknames));
    for (const name of hosts) {
      const nickname = members.hostNames.displayName(name, findNickname(name));
      if (nickname) nicknames.set(formatPeerName(name), nickname);
    }
    const label = createHostLabeler(nicknames);
    const [self, ...others] = hosts.map((name) => label(formatPeerName(name)));
    const advice =
      admins.length === 0
        ? "It knows of no admin. Launch a host with the saved network password, or if that is lost, run 'weave password rotate --force'."
        : `Run this command on an admin: ${joinLabels(others, MAX_NAMED_ADMINS)}.`;
    throw new RequestError('not-admin', `${self} is a worker. ${advice}`, 403);
  };
  return {
    members,
    assertAdmin,
    isSynced: () => mesh.isMembershipSynced(),
    nicknameOf: (peer) => findNickname(peer) || formatPeerName(peer),
  };
}
