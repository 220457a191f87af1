/**
 * Derives health warnings from the status of the mesh and from the trust store. Each warning gives
 * the cause and the fix.
 */

import {
  adviseMergingSides,
  explainLocalMemberStatus,
  explainNetworkRejection,
} from '../../api/connection-problems.js';
import { joinLabels } from '../../api/host-labels.js';
import type { HealthTracker } from '../../core/health.js';
import { type Cidr, formatCidr, isIpv6, parseEndpointIp } from '../../core/ip.js';
import { MAX_PEERS } from '../../core/limits.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import { createWarning, type Problem } from '../../core/problem.js';
import { parseTargetHost } from '../../core/target-address.js';
import { escapeUnprintable } from '../../core/text.js';
import type { HostNetwork } from '../../host/index.js';
import { BRIDGE_LOOP_MAX_FRAMES_PER_SECOND } from '../../host/index.js';
import type { NetworkMembership } from '../../mesh/members/members.js';
import type { MeshStatus } from '../../mesh/status.js';
import type { MemberDirectory } from './member-directory.js';
import type { RouterInfo } from './router-info.js';

/** Maximum number of hosts named in one warning. */
const MAX_NAMED = 3;
/** The number of members above which the router warns that MAX_PEERS is near. */
const MANY_MEMBERS = 9_000;

/**
 * Warns if a connected peer uses a different IPv6 range. `localRange` is null if IPv6 is disabled
 * on this host.
 */
export function updateIpv6RangeWarning(
  health: HealthTracker,
  localRange: Cidr | null,
  { connections }: Pick<MeshStatus, 'connections'>,
): void {
  const range = localRange && formatCidr(localRange);
  const others = connections.flatMap(({ peer, ipv6Range }) =>
    peer === null || ipv6Range === null || ipv6Range === range
      ? []
      : `${escapeUnprintable(peer.nickname)} has ${ipv6Range}`,
  );
  const more = others.length > MAX_NAMED ? ` and ${others.length - MAX_NAMED} others differ` : '';
  const problem = createWarning(
    'ipv6-ranges-differ',
    'addresses',
    `IPv6 range mismatch: this host uses ${range}, but ${others.slice(0, MAX_NAMED).join(', ')}${more}, so their workloads cannot reach each other over IPv6`,
    'use the same --ipalloc-range and --ipalloc-range6 on all hosts',
  );
  health.set('IPv6 range', range === null || others.length === 0 ? null : problem);
}

/**
 * Raises a health warning about forwarding loops. The warning is only raised on hosts that have a
 * looped bridge port, because the suggested command detaches a local port.
 */
export function updateForwardingLoopWarning(
  health: HealthTracker,
  routerInfo: ReadonlyMap<PeerName, RouterInfo>,
  { name: self, peers }: Pick<MeshStatus, 'name' | 'peers'>,
): void {
  const localPorts = routerInfo.get(self)?.loopedPorts ?? [];
  const others = peers.flatMap(({ name, nickname }) => {
    const ports = name === self ? [] : (routerInfo.get(name)?.loopedPorts ?? []);
    return ports.map((port) => `${port} on ${escapeUnprintable(nickname)}`);
  });
  const ports = [
    ...localPorts.map((port) => `${port} on this host`),
    ...others.slice(0, MAX_NAMED),
  ];
  const problem = createWarning(
    'forwarding-loop',
    'bridge',
    `forwarding loop through ${ports.join(' and ')}: the same network is attached to the overlay twice, and is limited to ${BRIDGE_LOOP_MAX_FRAMES_PER_SECOND} frames per second`,
    `unless you are logged in through that port, detach it with 'ip link set ${localPorts[0]} nomaster'`,
  );
  health.set('loop', localPorts.length === 0 ? null : problem);
}

/**
 * Detects peers that cannot be reached because their underlay address falls inside the overlay's
 * address range. Returns a warning about the first such peer, or null if there is none.
 */
export function findUnderlayOverlapWarning(
  { connections }: MeshStatus,
  host: Pick<HostNetwork, 'routes'>,
): Problem | null {
  const failing = connections.filter(({ outbound, state }) => outbound && state !== 'established');
  const addresses = new Set(failing.map(({ address }) => parseEndpointIp(address)));
  for (const address of addresses) {
    if (address === null || isIpv6(address)) continue;
    const network = host.routes.overlayNetworkOf(address);
    if (network === null) continue;
    const shown = formatCidr(network);
    return createWarning(
      'underlay-overlap',
      'addresses',
      `cannot connect to ${address} because that address is routed to the overlay network ${shown}`,
      "connect to the peer's underlay address instead, or set an --ipalloc-range on all hosts that does not overlap their underlay addresses",
    );
  }
  return null;
}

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
  return createWarning(
    'password-forked',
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
  members: Pick<NetworkMembership, 'name' | 'isAdmin' | 'status' | 'isPasswordExposed'>,
  { keys, labelOf }: Pick<MemberDirectory, 'keys' | 'labelOf'>,
  hasNewName = false,
): Problem[] {
  const former = {
    Peer: formatPeerName(members.name),
    Role: members.isAdmin ? 'admin' : 'worker',
  } as const;
  const localProblem = explainLocalMemberStatus(members.status, hasNewName ? undefined : former);
  if (localProblem !== null) return [localProblem];
  const warnings: Problem[] = [];
  const denied = keys.filter(({ status }) => status === 'denied').map(({ name }) => name);
  if (denied.length > 0) {
    const hosts = joinLabels(denied.map(labelOf), MAX_NAMED);
    const peers = denied.slice(0, MAX_NAMED).map(formatPeerName).join(' ');
    warnings.push(
      createWarning(
        'removal-missed',
        'membership',
        `the admin that last changed the password had missed the removal of ${hosts}, so other hosts may still accept that key`,
        `run 'weave remove ${peers}' on an admin`,
      ),
    );
  }
  const unsupported = keys.filter(({ status }) => status === 'unsupported');
  if (unsupported.length > 0) {
    const labels = unsupported.map(({ name }) => labelOf(name));
    warnings.push(
      createWarning(
        'certificate-unsupported',
        'membership',
        `refusing ${joinLabels(labels, MAX_NAMED)} because of a certificate restriction that this version cannot enforce`,
        'upgrade Weave Net on this host',
      ),
    );
  }
  if (members.isPasswordExposed) {
    warnings.push(
      createWarning(
        'password-exposed',
        'membership',
        'a host that was removed as a worker knows the network password and can rejoin',
        "run 'weave password rotate' on an admin",
      ),
    );
  }
  if (keys.length > MANY_MEMBERS) {
    warnings.push(
      createWarning(
        'many-members',
        'membership',
        `the network has over ${MANY_MEMBERS} members, and the limit is ${MAX_PEERS}`,
        "on an admin, remove hosts that no longer exist with 'weave remove HOST...'",
      ),
    );
  }
  return warnings;
}
