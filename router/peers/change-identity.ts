/**
 * Gives a host a new identity after another one has kept its peer name, as when its disk is a copy.
 * See mesh/peer/duplicate-peer-name.ts.
 */
import { rmSync } from 'node:fs';
import { StateFile } from '../../api/host-resources.js';
import type { Env } from '../../core/env.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import type { StoredState } from '../../core/stored-state.js';
import type { NameHolder } from '../../mesh/peer/duplicate-peer-name.js';
import { localPeerName } from './derive-peer-name.js';
import { describeHolder } from './name-taken.js';
import type { PeersState } from './state.js';

export interface LeaveNameOptions {
  readonly dbPrefix: string;
  /** null: this host has none yet. */
  readonly former: PeerName | null;
  /** `--name` gave it; the next start with it fails, and says what to do. */
  readonly isOption: boolean;
  readonly holder: NameHolder;
}

export interface LeaveNameDeps {
  readonly env: Env;
  readonly store: Pick<StoredState<PeersState & { exposures: null }>, 'update' | 'flush'>;
}

/** While no part of the router runs. */
export async function leaveName(
  { dbPrefix, former: name, isOption, holder }: LeaveNameOptions,
  { store, env: { clock, random, log } }: LeaveNameDeps,
): Promise<void> {
  const former = name === null ? '' : formatPeerName(name);
  const peerName = formatPeerName(localPeerName(random.bytes(6)));
  const described = describeHolder(holder);
  // Last comes the new name: if this is interrupted, the next start finds the other host again.
  forgetPeer(dbPrefix);
  store.update({
    peerName,
    exposures: null,
    lostName: { name: former, holder: described, atMs: clock.wallMs() },
  });
  await store.flush();
  if (isOption) return;
  log.warn('this host is a copy of another one; it takes a new peer name and new addresses', {
    original: described,
    former,
    peer: peerName,
  });
}

/**
 * Deletes what belongs to the lost name: ranges and addresses, join tokens, the key. Names of
 * workloads are stored with it and go by themselves. What a host needs to come back into its
 * network stays. Not while a router uses the state.
 */
function forgetPeer(dbPrefix: string): void {
  const { addresses, addressJournal, joinTokens, hostKey, members } = StateFile;
  for (const file of [addresses, addressJournal, joinTokens, hostKey, members]) {
    rmSync(`${dbPrefix}${file}`, { force: true });
  }
}
