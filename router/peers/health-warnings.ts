/**
 * Derives health warnings from the status of the mesh. Each warning gives the cause and the fix.
 */

import type { HostNetwork } from '../../host/index.js';
import { BRIDGE_LOOP_MAX_FRAMES_PER_SECOND } from '../../host/index.js';
import type { HealthTracker } from '../../lib/core/health-tracker.js';
import { type Cidr, formatCidr, isIpv6, parseEndpointIp } from '../../lib/core/ip.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import { createWarning, type Problem } from '../../lib/core/problem.js';
import { escapeUnprintable } from '../../lib/core/truncate-and-escape.js';
import type { MeshStatus } from '../../mesh/mesh-status-types.js';
import type { RouterInfo } from './router-info-exchange.js';

/** Maximum number of hosts named in one warning. */
const MAX_NAMED = 3;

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
