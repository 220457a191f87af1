/** Builds the membership state and the `state.json` sections that rules and routes depend on. */

import { selectPublications } from '../../features/publications/publication.ts';
import { encodeUtf8 } from '../../lib/core/bytes.ts';
import { RequestError } from '../../lib/core/errors.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { TrackedState } from '../../lib/core/stored-state.ts';
import type { PolicyAuthority } from '../../mesh/members/enforced-policies.ts';
import type { NetworkMembership } from '../../mesh/members/network-membership.ts';
import { membersOf } from './members.ts';

export const POLICY_PASSWORD = encodeUtf8('the password of the policy tests');

/** Returns an admin that has no records other than its own certificate. */
export const createAdmin = (number: number, password = POLICY_PASSWORD): NetworkMembership =>
  membersOf(number as PeerName, password, `host${number}`) as NetworkMembership;

/** Gives every host the records of all the others, as gossip would. */
export function shareRecords(...hosts: readonly NetworkMembership[]): void {
  for (const from of hosts) {
    for (const to of hosts) to.receive([...from.store.records.values()], 'gossip');
  }
}

/** Creates a `PolicyAuthority` in which host N has the nickname `hostN`. */
export const authorityOf = (
  members: NetworkMembership,
  isSynced = () => true,
): PolicyAuthority => ({
  members,
  isSynced,
  assertAdmin: () => {
    if (!members.isAdmin) throw new RequestError('not-admin', 'this host is a worker', 403);
  },
  nicknameOf: (name) => `host${name}`,
});

/** An in-memory replacement for the router's `state.json`. */
export class MemoryState<State extends object> extends TrackedState<State> {}

/** Returns the signed publications that are in force. */
export const listPublications = (members: NetworkMembership) =>
  selectPublications(
    members.policies('publication').filter(({ isActive }) => isActive),
    members,
  );
