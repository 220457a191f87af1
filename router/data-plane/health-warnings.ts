/** Derives health warnings from the status of the data plane. */

import type { OffloadState } from '../../fastdp/io/offload-state-tracker.ts';
import { formatMac } from '../../lib/core/mac.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { OPERATION_FAILED } from '../../lib/core/problems.ts';
import type { DataPlaneStatus } from '../../lib/core/protocol-status.ts';
import type { MeshStatus } from '../../mesh/status/mesh-status-types.ts';
import { DATA_PLANE_DEGRADED, DUPLICATE_MAC } from '../problems.ts';

/** Returns the data plane's problems. `dataPlane` is null if the data plane is not responding. */
export function findDataPlaneProblems(
  dataPlane:
    | (Pick<DataPlaneStatus, 'contestedMacs'> & { readonly offloads: readonly OffloadState[] })
    | null,
  { peers }: Pick<MeshStatus, 'peers'>,
): Problem[] {
  if (dataPlane === null)
    return [OPERATION_FAILED.create('data plane/status', 'the data plane is not responding')];
  const who = (name: PeerName): string =>
    `${formatPeerName(name)}(${peers.find((peer) => peer.name === name)?.nickname ?? ''})`;
  return [
    // An offload that the user disabled is not marked as failed.
    ...dataPlane.offloads
      .filter(({ failed }) => failed)
      .map(({ name, reason }) =>
        DATA_PLANE_DEGRADED.create(
          `data plane/${name}`,
          `the data plane is running without ${name}: ${reason}`,
        ),
      ),
    ...dataPlane.contestedMacs.map(({ mac, peers: [first, second] }) =>
      DUPLICATE_MAC.create(
        `workloads/${formatMac(mac)}`,
        `duplicate MAC address ${formatMac(mac)} on ${who(first)} and ${who(second)}: either two workloads use it, or another network also connects the bridges of these hosts`,
      ),
    ),
  ];
}
