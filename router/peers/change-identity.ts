/**
 * Gives this host a new peer name and host key after it loses a conflict with another host that has
 * the same peer name. Such conflicts typically result from cloning a disk. The rule that decides
 * which host keeps the name is in mesh/peer/duplicate-peer-name.ts.
 */
import { rmSync } from 'node:fs';
import { StateFileName } from '../../api/host-resources.js';
import type { Env } from '../../core/env.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import type { StoredState } from '../../core/stored-state.js';
import type { PeerNameOwner } from '../../mesh/peer/duplicate-peer-name.js';
import { toLocallyAdministeredPeerName } from './derive-peer-name.js';
import { describePeerNameOwner } from './name-taken.js';
import type { PeersState } from './state.js';

export interface ReplaceIdentityOptions {
  readonly dbPrefix: string;
  /** The peer name that this host must stop using, or null if it had not chosen a name yet. */
  readonly former: PeerName | null;
  /**
   * Whether the duplicate peer name was set explicitly with `--name`. In that case the router
   * refuses to start with the same name again, and tells the user how to fix the conflict.
   */
  readonly isOption: boolean;
  readonly holder: PeerNameOwner;
}

export interface ReplaceIdentityDeps {
  readonly env: Env;
  readonly store: Pick<StoredState<PeersState & { exposures: null }>, 'update' | 'flush'>;
}

/**
 * Replaces the peer name with a random one and deletes the state tied to the old name. The router
 * must be stopped.
 */
export async function replacePeerIdentity(
  { dbPrefix, former: name, isOption, holder }: ReplaceIdentityOptions,
  { store, env: { clock, random, log } }: ReplaceIdentityDeps,
): Promise<void> {
  const former = name === null ? '' : formatPeerName(name);
  const peerName = formatPeerName(toLocallyAdministeredPeerName(random.bytes(6)));
  const described = describePeerNameOwner(holder);
  // Delete the old state before storing the new name. If the process dies in between, the next
  // start still has the old name, detects the conflict again and repeats these steps.
  forgetPeer(dbPrefix);
  store.update({
    peerName,
    exposures: null,
    nameConflict: { name: former, holder: described, atMs: clock.wallMs() },
  });
  await store.flush();
  if (isOption) return;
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
 * Deletes the state tied to the old peer name: IPAM data, join tokens, the host key and the member
 * list. The password and the connection targets are kept, so that the host can rejoin its network.
 * The router must be stopped.
 */
function forgetPeer(dbPrefix: string): void {
  const { addresses, addressJournal, joinTokens, hostKey, members } = StateFileName;
  for (const file of [addresses, addressJournal, joinTokens, hostKey, members]) {
    rmSync(`${dbPrefix}${file}`, { force: true });
  }
}
