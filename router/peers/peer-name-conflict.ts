/**
 * Builds the errors and warnings for a host that had to give up its peer name because another host
 * has the same name. The conflict is detected in mesh/peer/peer-name-conflict-resolver.ts.
 */

import { WeaveError } from '../../lib/core/errors.js';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.js';
import { parseTargetHost } from '../../lib/core/peer-target-address.js';
import type { Problem } from '../../lib/core/problem.js';
import { truncateForErrorMessage } from '../../lib/core/truncate-and-escape.js';
import type { PeerNameOwner } from '../../mesh/peer/peer-name-conflict-resolver.js';
import type { PeersState } from '../state/peers-state.js';
import { PEER_NAME_CHANGED } from './problems.js';

/** How long `weave status` shows the warning about a changed peer name. */
const SHOWN_MS = 24 * 3_600_000;

/**
 * Describes the other host that has the same peer name, for example `"web1" (192.0.2.7)`. The IP
 * address is included because cloned hosts usually have the same hostname too.
 */
export function describePeerNameOwner({ nickname, address }: PeerNameOwner): string {
  const host = parseTargetHost(address);
  return `"${truncateForErrorMessage(nickname)}"${host === '' ? '' : ` (${host})`}`;
}

export function createPeerNameConflictError(nameOwner: PeerNameOwner): WeaveError {
  return new WeaveError(
    'name-taken',
    `the host ${describePeerNameOwner(nameOwner)} has the same peer name as this host`,
  );
}

/**
 * Throws if `--name` is set to a peer name that this host previously gave up because another host
 * uses it. Without this check, this host could take the name back while the other host is
 * restarting.
 * @param resetCommand The shell command that discards this host's state.
 * @throws {WeaveError} With code `name-taken`.
 */
export function assertNoPeerNameConflict(
  configuredName: PeerName | null,
  lost: PeersState['nameConflict'],
  resetCommand: string,
): void {
  if (configuredName === null || lost?.name !== formatPeerName(configuredName)) return;
  throw new WeaveError(
    'name-taken',
    `the peer name ${lost.name}, set by the "name" option, belongs to the host ${lost.ownerDescription}. Remove the option to let this host choose its own name. If this host is a permanent replacement for the other one, run '${resetCommand}' and start again, or in a network with a password, join with a token from 'weave join-token --replace ${lost.name}'`,
  );
}

/** Returns the status warning about a recent peer name change, or null if there was none. */
export function findPeerNameChangeWarning(
  { nameConflict, peerName }: Pick<PeersState, 'nameConflict' | 'peerName'>,
  wallMs: number,
): Problem | null {
  if (nameConflict === null || wallMs - nameConflict.atMs > SHOWN_MS) return null;
  const { name, ownerDescription, atMs } = nameConflict;
  return PEER_NAME_CHANGED.create(
    'membership',
    `this host had the same peer name (${name}) as ${ownerDescription}, probably because its disk was cloned or reinstalled. It switched to the peer name ${peerName} and to new IP addresses at ${new Date(atMs).toISOString().slice(0, 16).replace('T', ' ')} UTC`,
  );
}
