/** The warnings that follow from the state of the data plane. */
import type { Health } from '../../core/health.js';
import { formatMac } from '../../core/mac.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import type { OffloadState } from '../../fastdp/io/offloads.js';
import type { DataPlaneStatus } from '../../fastdp/status.js';
import type { MeshStatus } from '../../mesh/status.js';

/** @param dataPlane null: it does not respond. */
export function reviewDataPlane(
  board: Health,
  dataPlane:
    | (Pick<DataPlaneStatus, 'contestedMacs'> & { readonly offloads: readonly OffloadState[] })
    | null,
  { peers }: Pick<MeshStatus, 'peers'>,
): void {
  const silence = 'the data plane does not respond; see the log';
  board.set('data plane', dataPlane === null ? silence : null);
  if (dataPlane === null) return;
  // Not those that the user has disabled.
  const failed = dataPlane.offloads.filter(({ failed }) => failed);
  board.set(
    'offloads',
    failed.map(({ name, reason }) => `the data plane is working without ${name}: ${reason}`),
  );
  const who = (name: PeerName): string =>
    `${formatPeerName(name)}(${peers.find((peer) => peer.name === name)?.nickname ?? ''})`;
  // Frames for such an address reach one of the two by chance.
  board.set(
    'hardware addresses',
    dataPlane.contestedMacs.map(
      ({ mac, peers: [first, second] }) =>
        `the hardware address ${formatMac(mac)} is in use on ${who(first)} and on ${who(second)}: two ` +
        'workloads have it, or another network also connects the bridges of these hosts; change one of ' +
        'the two, or take that network off one bridge',
    ),
  );
}
