/** Derives warnings about membership from the trust store and from refused connections. */

import { MAX_PEERS } from '../../lib/core/limits.js';
import { formatPeerName } from '../../lib/core/peer-name.js';
import { parseTargetHost } from '../../lib/core/peer-target-address.js';
import type { Problem } from '../../lib/core/problem.js';
import { joinLabels } from '../../lib/core/truncate-and-escape.js';
import {
  adviseMergingSides,
  explainLocalMemberStatus,
  explainNetworkRejection,
} from '../../lib/health/connection-problems.js';
import type { NetworkMembership } from '../../mesh/members/network-membership.js';
import type { MeshStatus } from '../../mesh/mesh-status-types.js';
import type { MemberDirectory } from './member-directory.js';
import {
  CERTIFICATE_UNSUPPORTED,
  MANY_MEMBERS,
  PASSWORD_FORKED,
  REMOVAL_INCOMPLETE,
} from './problems.js';

/** Maximum number of hosts named in one warning. */
const MAX_NAMED = 3;
/** The number of members above which the router warns that MAX_PEERS is near. */
const MEMBER_WARNING_COUNT = 9_000;

/**
 * Returns the reason why the other hosts refuse connections from this host. Returns null if this
 * host is connected to any peer, or if no peer has refused it. A removed host can forge such a
 * refusal, so the result may be shown but must not block a command.
 */
export const findNetworkRejectionReason = ({ connections }: Pick<MeshStatus, 'connections'>) =>
  explainNetworkRejection(
    connections.map(({ state, lastError }) => ({ state, code: lastError?.code ?? null })),
  );

/**
 * Warns about peers that trust another CA key, as after concurrent rotations. Any host that has the
 * pre-shared key can cause this warning, so it names addresses, and its advice is conditional.
 */
export function findForkWarning({ connections }: Pick<MeshStatus, 'connections'>): Problem | null {
  const addresses = connections
    .filter(({ state, lastError }) => state !== 'established' && lastError?.code === 'other-ca')
    .map(({ address }) => parseTargetHost(address));
  if (addresses.length === 0) return null;
  const hosts = joinLabels(addresses.sort(), MAX_NAMED);
  return PASSWORD_FORKED.create(
    'membership',
    `another network password is in use at ${hosts}, for example because two admins changed it at the same time`,
    adviseMergingSides(hosts),
  );
}

/**
 * Returns the warnings that follow from the signed records. A peer cannot forge these.
 * @param hasNewName Whether this host has given up its peer name to another host.
 */
export function listMembershipWarnings(
  members: Pick<
    NetworkMembership,
    'name' | 'isAdmin' | 'status' | 'isEphemeral' | 'isPasswordExposed'
  >,
  { certifiedKeys, displayNameOf }: Pick<MemberDirectory, 'certifiedKeys' | 'displayNameOf'>,
  hasNewName = false,
): Problem[] {
  const former = {
    peer: formatPeerName(members.name),
    role: members.isAdmin ? 'admin' : 'worker',
  } as const;
  const localProblem = explainLocalMemberStatus(members, hasNewName ? undefined : former);
  if (localProblem !== null) return [localProblem];
  const warnings: Problem[] = [];
  const denied = certifiedKeys.filter(({ status }) => status === 'denied').map(({ name }) => name);
  if (denied.length > 0) {
    const hosts = joinLabels(denied.map(displayNameOf), MAX_NAMED);
    const peers = denied.slice(0, MAX_NAMED).map(formatPeerName).join(' ');
    warnings.push(
      REMOVAL_INCOMPLETE.create(
        'membership/keys',
        `the admin that last changed the password had missed the removal of ${hosts}, so other hosts may still accept that key`,
        `run 'weave remove ${peers}' on an admin`,
      ),
    );
  }
  const unsupported = certifiedKeys.filter(({ status }) => status === 'unsupported');
  if (unsupported.length > 0) {
    const labels = unsupported.map(({ name }) => displayNameOf(name));
    warnings.push(
      CERTIFICATE_UNSUPPORTED.create(
        'membership',
        `refusing ${joinLabels(labels, MAX_NAMED)} because of a certificate restriction that this version cannot enforce`,
      ),
    );
  }
  if (members.isPasswordExposed) {
    warnings.push(
      REMOVAL_INCOMPLETE.create(
        'membership',
        'a host that was removed as a worker knows the network password and can rejoin',
      ),
    );
  }
  if (certifiedKeys.length > MEMBER_WARNING_COUNT) {
    warnings.push(
      MANY_MEMBERS.create(
        'membership',
        `the network has over ${MEMBER_WARNING_COUNT} members, and the limit is ${MAX_PEERS}`,
      ),
    );
  }
  return warnings;
}
