/** What a host says that has given up its peer name, see mesh/peer/duplicate-peer-name.ts. */
import { WeaveError } from '../../core/errors.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import { hostOf } from '../../core/target-address.js';
import { excerpt } from '../../core/text.js';
import type { NameHolder } from '../../mesh/peer/duplicate-peer-name.js';
import type { PeersState } from './state.js';

/** How long the status shows it. */
const SHOWN_MS = 24 * 3_600_000;

/** e.g. `"web1" (192.0.2.7)`; copies have the same host name, so the address matters. */
export function describeHolder({ nickname, address }: NameHolder): string {
  const host = hostOf(address);
  return `"${excerpt(nickname)}"${host === '' ? '' : ` (${host})`}`;
}

export function nameTaken(holder: NameHolder): WeaveError {
  return new WeaveError('name-taken', `the host ${describeHolder(holder)} has our peer name`);
}

/**
 * While the other host restarts, the name would look free.
 * @param option `--name`
 * @throws {WeaveError} `name-taken`
 */
export function expectOwnName(option: PeerName | null, lost: PeersState['lostName']): void {
  if (option === null || lost?.name !== formatPeerName(option)) return;
  throw new WeaveError(
    'name-taken',
    `the peer name ${lost.name}, which the option "name" gives this host, belongs to the host ` +
      `${lost.holder}. Remove the option, and this host chooses a name of its own. If that host is ` +
      "gone for good and this one replaces it: 'weave reset --force', then start again",
  );
}

/** For the status. */
export function lostNameText(
  { lostName, peerName }: Pick<PeersState, 'lostName' | 'peerName'>,
  wallMs: number,
): string | null {
  if (lostName === null || wallMs - lostName.atMs > SHOWN_MS) return null;
  const { name, holder, atMs } = lostName;
  return (
    `this host came with the peer name ${name} of ${holder}, as a copied disk does; since ` +
    `${new Date(atMs).toISOString().slice(0, 16).replace('T', ' ')} UTC its name is ${peerName}, ` +
    'and it has addresses of its own'
  );
}
