/**
 * Changes this host's identity. A host takes a new peer name and host key after it loses a conflict
 * with another host that has the same name, which typically results from cloning a disk. The rule
 * that decides which host keeps the name is in mesh/peer/decide-identity-reset.ts. A host whose key
 * was revoked takes only a new key.
 */

import { rmSync } from 'node:fs';
import { StateFileName } from '../../lib/api/host-resource-names.ts';
import { readPendingJoin, removePendingJoin } from '../../lib/api/join/io/join-files.ts';
import { WeaveError } from '../../lib/core/errors.ts';
import {
  formatPeerName,
  type PeerName,
  toLocallyAdministeredPeerName,
} from '../../lib/core/peer-name.ts';
import { parseTargetHost } from '../../lib/core/peer-target-address.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { sh } from '../../lib/core/shell.ts';
import { truncateForErrorMessage } from '../../lib/core/untrusted-text.ts';
import type { PeerNameOwner } from '../../mesh/peer/peer-name-conflict-resolver.ts';
import type { RouterContext } from '../context.ts';
import type { PeersState } from '../state/peers-state.ts';
import { PEER_NAME_CHANGED } from './problems.ts';

/** How long `weave status` shows the warning about a changed peer name. */
const SHOWN_MS = 24 * 3_600_000;

/**
 * The reason why the router must restart with another identity.
 * - `name-lost`: Another host keeps the peer name. This host needs a new name, key and addresses.
 * - `key-revoked`: This host needs a new key, and keeps its name and addresses.
 * - `joined`: `weave join` has admitted this host with a new key, and possibly with a new name.
 */
export type IdentityChange =
  | { readonly type: 'name-lost'; readonly nameOwner: PeerNameOwner }
  | { readonly type: 'key-revoked' }
  | { readonly type: 'joined'; readonly isRenamed: boolean };

/**
 * Replaces the peer name with a random one and deletes the state tied to the old name. The router
 * must be stopped.
 */
export async function replacePeerIdentity(
  previousName: PeerName,
  nameOwner: PeerNameOwner,
  { config, store, env }: Pick<RouterContext, 'config' | 'store' | 'env'>,
): Promise<void> {
  const { dbPrefix } = config;
  const { clock, random, log } = env;
  const former = formatPeerName(previousName);
  const peerName = formatPeerName(toLocallyAdministeredPeerName(random.bytes(6)));
  const described = describePeerNameOwner(nameOwner);
  // Delete the old state before storing the new name. If the process dies in between, the next
  // start still has the old name, detects the conflict again and repeats these steps.
  discardAddresses(dbPrefix);
  discardHostKey(dbPrefix);
  store.update({
    peerName,
    exposures: null,
    nameConflict: { name: former, ownerDescription: described, atMs: clock.wallMs() },
  });
  await store.flush();
  // With `--name`, the next start fails instead, and explains how to fix the conflict.
  if (config.name !== null) return;
  log.warn(
    'duplicate peer name, probably from a cloned disk; switching to a new peer name and new addresses',
    {
      original: described,
      former,
      peer: peerName,
    },
  );
}

/**
 * Takes the peer name under which `weave join` has admitted this host, if that join has not been
 * applied yet. Call this before the addresses are loaded.
 */
export async function adoptJoinedPeerName(
  dbPrefix: string,
  store: RouterContext['store'],
): Promise<void> {
  const join = readPendingJoin(dbPrefix);
  if (join === null || join.name === store.state.peerName) return;
  if (join.isRenamed) discardAddresses(dbPrefix);
  store.update({
    peerName: join.name,
    nameConflict: null,
    ...(join.isRenamed && { exposures: null }),
  });
  await store.flush();
}

/**
 * Deletes the host key and everything that is valid only for that key, so that the next start
 * generates a new one. The membership state is kept, so that the host can rejoin its network. The
 * router must be stopped.
 */
export function discardHostKey(dbPrefix: string): void {
  removePendingJoin(dbPrefix);
  removeFiles(dbPrefix, [StateFileName.joinTokens, StateFileName.hostKey]);
}

/** Deletes the IPAM data, which belongs to the former peer name. */
function discardAddresses(dbPrefix: string): void {
  removeFiles(dbPrefix, [StateFileName.addresses, StateFileName.addressJournal]);
}

function removeFiles(dbPrefix: string, names: readonly string[]): void {
  for (const name of names) rmSync(`${dbPrefix}${name}`, { force: true });
}

/**
 * Describes the other host that has the same peer name, for example `"web1" (192.0.2.7)`. The IP
 * address is included because cloned hosts usually have the same hostname too.
 */
function describePeerNameOwner({ nickname, address }: PeerNameOwner): string {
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
    `the peer name ${lost.name}, set by the "name" option, belongs to the host ${lost.ownerDescription}. Remove the option to let this host choose its own name. If this host is a permanent replacement for the other one, run '${resetCommand}' and start again, or in a network with a password, join with a token from '${sh`weave join-token --replace ${lost.name}`}'`,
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
