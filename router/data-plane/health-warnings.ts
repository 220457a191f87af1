/** Derives health warnings from the status of the data plane. */

import type { OffloadState } from '../../fastdp/io/offload-state-tracker.js';
import type { DataPlaneStatus } from '../../fastdp/status.js';
import type { HealthTracker } from '../../lib/core/health-tracker.js';
import { formatMac } from '../../lib/core/mac.js';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.js';
import { createWarning } from '../../lib/core/problem.js';
import type { MeshStatus } from '../../mesh/mesh-status-types.js';

/** Updates the data plane's warnings. `dataPlane` is null if the data plane is not responding. */
export function updateDataPlaneWarnings(
  health: HealthTracker,
  dataPlane:
    | (Pick<DataPlaneStatus, 'contestedMacs'> & { readonly offloads: readonly OffloadState[] })
    | null,
  { peers }: Pick<MeshStatus, 'peers'>,
): void {
  const notResponding = createWarning(
    'data-plane-stalled',
    'data plane',
    'the data plane is not responding',
    'see the router log',
  );
  health.set('data plane', dataPlane === null ? notResponding : null);
  if (dataPlane === null) return;
  // Warn only about offloads that failed. An offload that the user disabled is not marked as
  // failed.
  const failed = dataPlane.offloads.filter(({ failed }) => failed);
  health.set(
    'offloads',
    failed.map(({ name, reason }) =>
      createWarning(
        'offload-failed',
        `data plane/${name}`,
        `the data plane is running without ${name}: ${reason}`,
      ),
    ),
  );
  const who = (name: PeerName): string =>
    `${formatPeerName(name)}(${peers.find((peer) => peer.name === name)?.nickname ?? ''})`;
  // Warn about any MAC address that is in use on two hosts, because frames for that address may be
  // delivered to either host.
  health.set(
    'hardware addresses',
    dataPlane.contestedMacs.map(({ mac, peers: [first, second] }) =>
      createWarning(
        'duplicate-mac',
        `workloads/${formatMac(mac)}`,
        `duplicate MAC address ${formatMac(mac)} on ${who(first)} and ${who(second)}: either two workloads use it, or another network also connects the bridges of these hosts`,
        "change one workload's MAC address, or detach that network from one of the bridges",
      ),
    ),
  );
}
